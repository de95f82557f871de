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
        parsed = typed_value(InputSpec(flag, kind), unquoted(text), now="", allow_lab_names=True)
    except MistypedInput as error:
        raise InputError(f"{flag}: {error}", hint="drengine init --help   # has examples") from None
    return str(parsed).rstrip("/")


def _path_for_config(request: InitRequest, text: str) -> str:
    """Return a typed path as `drengine.yaml` must have it: relative to that file, or absolute."""
    return text if text.startswith(("/", "~")) else os.path.relpath(text, request.path.parent)


def notify_addresses(request: InitRequest, text: str) -> list[dict[str, Any]]:
    """Return the addresses that a value of `--notify` stands for: a reference, or a file of them.

    Raises:
        InputError: an address is invalid or ambiguous.
    """
    hint = "drengine explain notifications   # has examples"
    try:
        addresses, ambiguities = expand_short_form(text) if text else ([], [])
    except InputError as error:
        error.message = f"--notify: {error.message}"
        raise
    refuse_ambiguities(ambiguities)
    for address in addresses:
        if why := address_problem(address):
            raise InputError(f"--notify: an address {why}", hint=hint)
        for name, setting in address.items():
            if isinstance(setting, str) and setting.startswith("file:"):
                address[name] = f"file:{_path_for_config(request, setting.removeprefix('file:'))}"
    return addresses


def with_options(config: Config, request: InitRequest) -> Config:
    """Return the configuration with the settings from the command's options."""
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
        config = replace(
            config, runbooks={**config.runbooks, name: _path_for_config(request, file)}
        )
    return config


def find_domain(folder: Path, hsm: str, sha256: str = "") -> Path | None:
    """Return the security domain file in a folder, if there is exactly one; otherwise None.

    With `sha256`, return the file that has this digest. Copies of one domain count as one file.
    """
    path_by_digest = {}
    for path in sorted((*folder.glob("*.tfstate"), *folder.glob("*.json"))):
        with suppress(DrError):
            path_by_digest[parse_security_domain(read_domain_file(path, hsm=hsm)).sha256] = path
    if sha256:
        return path_by_digest.get(sha256)
    if len(path_by_digest) != 1:
        return None
    return next(iter(path_by_digest.values()))


def with_domain(setup: Setup, content: Content, kit: Kit | None) -> tuple[Content, bytes | None]:
    """Return the content with the security domain's description, and the file for the kit.

    The file is None if the kit isn't to store it, or if it can't be found.

    Raises:
        UsageError: `--store-domain` was given, and the file can't be found.
    """
    request = setup.request
    hsm = content.config.hsm_name
    sha256 = content.domain.get("sha256", "")
    stores_file = content.has_domain_file if request.store_domain is None else request.store_domain
    data = read_domain_file(request.sd_file, hsm=hsm) if request.sd_file else None
    if stores_file and data is None:
        if kit and content.has_domain_file:
            data = kit.get_object(sha256)
        if data is None:
            path = find_domain(request.path.parent, hsm, sha256)
            if path:
                data = read_domain_file(path, hsm=hsm)
        if data is None and request.store_domain:
            raise UsageError("--store-domain needs the file", hint="Add --sd-file FILE.")
    if stores_file and data:
        parse_security_domain(data)  # raises if the file is only a description
    domain = content.domain if data is None else describe_domain(data)
    file_to_store = data if stores_file else None
    return replace(content, domain=domain, has_domain_file=stores_file), file_to_store


def _walk_runbooks(
    name: str, document: Document, library: Library
) -> Iterator[tuple[str, Document]]:
    """Yield a valid runbook and its children at every depth, each with its name."""
    folder = Path(document.file).parent
    pending = [(name, document)]
    while pending:
        name, document = pending.pop()
        yield name, document
        pending += [
            (step.runbook, library.find_child(step.runbook, folder))
            for step in library.load(document).steps
            if step.runbook
        ]


def own_runbooks(setup: Setup, config: Config, kit: Kit | None) -> Mapping[str, str]:
    """Return the company's runbooks and their children, validated, as file name -> text."""
    own_files: dict[str, str] = {}
    text_by_name: dict[str, str] = {}
    for replaced, written in config.runbooks.items():
        find_shipped(replaced)  # raises if no shipped runbook has this name
        path = (setup.request.path.parent / typed_path(written)).absolute()
        if kit and kit.content.config.runbooks.get(replaced) == written and not path.exists():
            path = signed_runbooks(kit) / f"{replaced}.yaml"  # a machine needs no checkout
        if errors := validate(setup.home, str(path))[1]:
            raise errors[0]
        root = find_document(str(path))
        library = Library(catalogue())
        base = library.load(root).extends or replaced
        if base != replaced:
            hint = f"Under 'runbooks' in drengine.yaml, write: {base}: {written}"
            raise InputError(f"{written} extends {base}, so it can't replace {replaced}", hint=hint)

        for name, document in _walk_runbooks(replaced, root, library):
            if document is not root and document.is_shipped and name in config.runbooks:
                continue  # the company's file for that name is signed under its own key
            text = utf8_bytes(document.text).decode().replace("\r\n", "\n")
            if text_by_name.setdefault(name, text) != text:  # the kit has them all in one folder
                raise InputError(
                    f"{written} uses {document.file} as '{name}', but another runbook has that"
                    " name",
                    hint="Keep your runbooks in one folder, each in a file NAME.yaml.",
                )
            if name == replaced or not document.is_shipped:
                own_files[f"{name}.yaml"] = text
    return own_files
