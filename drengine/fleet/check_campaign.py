"""Check a campaign before it starts, for anything that would keep its drills from beginning."""

import json
from pathlib import Path
from typing import Any, Final

from drengine.ceremony.domain_file import read_input_file
from drengine.common.canonical_json import JsonObject, canonical, sha256_hex
from drengine.common.errors import InputError
from drengine.common.times import utc_text
from drengine.engine.trust.trust_folder import read_trust
from drengine.fleet.schedule import Campaign, read_campaign
from drengine.host.notifications.addresses import read_addresses
from drengine.host.runbooks.library import Library, catalogue, find_document, shipped_runbook_names
from drengine.runbook.inputs import resolve_inputs, with_own_names
from drengine.runbook.planning.production_changes import listed_changes, production_changes
from drengine.runbook.types.runbook import Runbook, RunClass
from drengine.runbook.yaml import parse_yaml
from drengine.runs.plans.inputs_file import locate, refuse_ambiguous, with_paths
from drengine.runs.plans.routine import check_class

_MAX_INPUT_BYTES: Final = 256 * 1024 * 1024


def with_absolute_paths(text: str, file: Path) -> str:
    """Return a campaign's text with absolute paths: workers don't know where its file was.

    Raises:
        DrError: the campaign or its runbook is invalid, or a path is ambiguous.
    """
    campaign = read_campaign(text, str(file))
    tree = parse_yaml(text, str(file))
    doc: Any = tree.value
    before = canonical(doc)
    if campaign.runbook not in shipped_runbook_names():
        doc["runbook"] = locate(campaign.runbook, file, may_be_absent=True)
    doc |= {key: locate(doc[key], file) for key in ("approvers", "notify") if key in doc}
    runbook = Library(catalogue()).load(find_document(doc["runbook"]))
    parts: list[tuple[tuple[str | int, ...], Any]] = [((), doc)]
    parts += [(("hsms", index), hsm) for index, hsm in enumerate(doc["hsms"])]
    for position, part in parts:
        if "inputs" in part:
            refuse_ambiguous(part["inputs"], runbook, tree, *position, "inputs")
            part["inputs"] = with_paths(part["inputs"], file, runbook, for_workers=True)
    return text if canonical(doc) == before else json.dumps(doc, indent=2, ensure_ascii=False)


def check_campaign(campaign: Campaign, now_ms: int, *, lab: bool = False) -> None:
    """Check runbook, inputs and files of a campaign, as this host has them.

    Parameters:
        lab: accept HSM names that only a lab allows.

    Raises:
        InputError: names the first problem. The campaign may have ended, have a class that doesn't
            fit its runbook, or change production. A file or input may be invalid or have a relative
            path, or two HSMs may have the same inputs.
    """
    if campaign.until_ms <= now_ms:
        raise InputError(f"the campaign ended {utc_text(campaign.until_ms)}; nothing was started")
    document = find_document(campaign.runbook)
    library = Library(catalogue(), Path(document.file).parent)
    runbook = library.load(document)
    if campaign.runbook not in shipped_runbook_names():
        _require_absolute(campaign.runbook)
    check_class(campaign.run_class, runbook, library.by_name)
    if campaign.run_class is not RunClass.TABLETOP:
        _refuse_changes(library, runbook)
    if campaign.approvers:
        read_trust(_require_absolute(campaign.approvers))
    if campaign.notify:
        read_addresses(_require_absolute(campaign.notify))
    hsm_by_inputs: dict[bytes, str] = {}
    for member in campaign.members:
        try:
            inputs = resolve_inputs(
                runbook,
                with_own_names(runbook, {**campaign.inputs, **member.inputs}),
                read_file=_describe_file,
                now=utc_text(now_ms),
                allow_lab_names=lab,
            )
        except InputError as error:
            raise InputError(
                f"HSM {member.name} of the campaign: {error.message}",
                hint="Correct its inputs in the campaign's file; nothing was started.",
            ) from None
        other = hsm_by_inputs.setdefault(canonical(inputs), member.name)
        if other != member.name:
            raise InputError(
                f"{other} and {member.name} have the same inputs, so one HSM would be tested twice",
                hint="Give each the input that names its HSM; nothing was started.",
            )


def _refuse_changes(library: Library, runbook: Runbook) -> None:
    """Raise InputError if a runbook can change production.

    No one reads the plan of a campaign's drill before it starts.
    """
    if changes := production_changes(runbook, catalogue(), library.by_name):
        harmless = [
            name
            for name in shipped_runbook_names()
            if not production_changes(library.by_name(name), catalogue(), library.by_name)
        ]
        raise InputError(
            f"a campaign does not start {runbook.name} as a drill or routine run, because it"
            f" changes production: {listed_changes(changes)}",
            hint=f"Use class: tabletop, or a runbook such as {', '.join(harmless)}.",
        )


def _describe_file(path: str) -> JsonObject:
    """Return an input file's path, SHA-256 and size, as a plan records them.

    Raises:
        InputError: the path is relative, or the file can't be read.
    """
    data = read_input_file(_require_absolute(path), "input file", max_bytes=_MAX_INPUT_BYTES)
    return {"path": path, "sha256": sha256_hex(data), "size": len(data)}


def _require_absolute(text: str) -> Path:
    """Return a path; raise InputError if it is relative, since workers read it on other hosts."""
    path = Path(text)
    if not path.is_absolute():
        raise InputError(
            f"workers read {text} on their own hosts: write its whole path, such as"
            f" {path.absolute()}"
        )
    return path
