"""Read and validate what `init` is given: settings, the security domain and runbooks."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from drengine.app.ambiguous_yaml import refuse_ambiguities
from drengine.app.init.request import InitRequest, Setup
from drengine.app.kit.kit import Kit
from drengine.app.kit.unpack import signed_runbooks
from drengine.app.library import Document, Library, catalogue, find_document, find_shipped
from drengine.app.notify.addresses import address_problem, expand_short_form
from drengine.app.runbooks.validate import validate
from drengine.ceremony.documents.domain import describe_domain, parse_security_domain
from drengine.ceremony.domain_file import read_domain_file
from drengine.errors import DrError, InputError, UsageError
from drengine.files import typed_path
from drengine.kit.config import Config
from drengine.kit.version import Content
from drengine.model.runbook import InputSpec, InputType
from drengine.runbook.input_types import MistypedInput, typed_value
from drengine.text import unquoted, utf8_bytes


def typed(flag: str, kind: InputType, text: str) -> str:
    """Return the normalized value of an option, or raise `InputError`."""
    try:
        value = typed_value(InputSpec(flag, kind), unquoted(text), now="", allow_lab_names=True)
    except MistypedInput as error:
        raise InputError(f"{flag}: {error}", hint="drengine init --help   # has examples") from None
    return str(value).rstrip("/")


def _from_file(request: InitRequest, text: str) -> str:
    """Return a typed path as `drengine.yaml` must have it."""
    return text if text.startswith(("/", "~")) else os.path.relpath(text, request.path.parent)


def notify_addresses(request: InitRequest, text: str) -> list[dict[str, Any]]:
    """Return the addresses in a file of `run --notify`, or the one that a reference stands for."""
    hint = "drengine explain notifications   # has examples"
    try:
        found, ambiguities = expand_short_form(text) if text else ([], [])
    except InputError as error:
        error.message = f"--notify: {error.message}"
        raise
    refuse_ambiguities(ambiguities)
    for one in found:
        if why := address_problem(one):
            raise InputError(f"--notify: an address {why}", hint=hint)
        for name, value in one.items():
            if isinstance(value, str) and value.startswith("file:"):
                one[name] = f"file:{_from_file(request, value.removeprefix('file:'))}"
    return found


def with_options(config: Config, request: InitRequest) -> Config:
    """Return a configuration with the settings that options give."""
    if url := request.container_url:
        config = replace(config, container_url=typed("--container-url", InputType.URL, url))
    if request.storage_identity:
        identity = typed("--storage-identity", InputType.RESOURCE_ID, request.storage_identity)
        config = replace(config, storage_identity=identity, storage_sas="")
    if request.ceremony:
        config = replace(config, ceremony=request.ceremony)
    if request.notify is not None:
        config = replace(config, notify=notify_addresses(request, request.notify.strip()))
    for pair in request.runbook:
        name, _, file = map(str.strip, pair.partition("="))
        if not file:
            raise UsageError(f"--runbook: {pair!r} is not NAME=FILE", hint="drengine init --help")
        config = replace(config, runbooks={**config.runbooks, name: _from_file(request, file)})
    return config


def find_domain(folder: Path, hsm: str, sha256: str = "") -> Path | None:
    """Return the security domain file in a folder; None unless there is exactly one."""
    found = {}
    for path in sorted((*folder.glob("*.tfstate"), *folder.glob("*.json"))):
        with suppress(DrError):
            found[parse_security_domain(read_domain_file(path, hsm=hsm)).sha256] = path
    return found.get(sha256) if sha256 or len(found) != 1 else found.popitem()[1]


def with_domain(setup: Setup, content: Content, kit: Kit | None) -> tuple[Content, bytes | None]:
    """Return the content with the security domain, and its file if the kit is to have that."""
    request, hsm, sha256 = setup.request, content.config.hsm_name, content.domain.get("sha256", "")
    stores = content.has_domain_file if request.store_domain is None else request.store_domain
    data = read_domain_file(request.sd_file, hsm=hsm) if request.sd_file else None
    if stores and data is None:
        data = kit.get_object(sha256) if kit and content.has_domain_file else None
        if data is None and (path := find_domain(request.path.parent, hsm, sha256)):
            data = read_domain_file(path, hsm=hsm)
        if data is None and request.store_domain:
            raise UsageError("--store-domain needs the file", hint="Add --sd-file FILE.")
    if stores and data:
        parse_security_domain(data)  # a description isn't enough
    domain = content.domain if data is None else describe_domain(data)
    return replace(content, domain=domain, has_domain_file=stores), data if stores else None


def with_children(
    name: str, document: Document, library: Library
) -> Iterator[tuple[str, Document]]:
    """Yield a valid runbook and all that it starts, each with its name."""
    pending, beside = [(name, document)], Path(document.file).parent
    while pending:
        yield (found := pending.pop())
        steps = library.load(found[1]).steps
        pending += [(s.runbook, library.find_child(s.runbook, beside)) for s in steps if s.runbook]


def own_runbooks(setup: Setup, config: Config, kit: Kit | None) -> Mapping[str, str]:
    """Return the company's runbooks and their children, validated, as file name -> text."""
    own: dict[str, str] = {}
    seen: dict[str, str] = {}
    for key, written in config.runbooks.items():
        find_shipped(key)
        path = (setup.request.path.parent / typed_path(written)).absolute()
        if kit and kit.content.config.runbooks.get(key) == written and not path.exists():
            path = signed_runbooks(kit) / f"{key}.yaml"  # a machine needs no checkout
        if errors := validate(setup.home, str(path))[1]:
            raise errors[0]
        root, library = find_document(str(path)), Library(catalogue())
        if (base := library.load(root).extends or key) != key:
            hint = f"Under 'runbooks' in drengine.yaml, write: {base}: {written}"
            raise InputError(f"{written} extends {base}, so it can't replace {key}", hint=hint)
        for name, one in with_children(key, root, library):
            if one is not root and one.is_shipped and name in config.runbooks:
                continue  # the company's file for that name is signed under its own key
            text = utf8_bytes(one.text).decode().replace("\r\n", "\n")
            if seen.setdefault(name, text) != text:  # the kit has them all in one folder
                raise InputError(
                    f"{written} uses {one.file} as '{name}', but another runbook has that name",
                    hint="Keep your runbooks in one folder, each in a file NAME.yaml.",
                )
            if name == key or not one.is_shipped:
                own[f"{name}.yaml"] = text
    return own
