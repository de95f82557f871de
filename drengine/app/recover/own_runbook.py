"""Use the company's runbook for a way, and offer the shipped one if that doesn't load."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from drengine.app.kit.runbooks import InUse, Runbooks, stands_for
from drengine.app.library import find_document, is_path
from drengine.app.recover.fill import Proposal
from drengine.app.recover.find_ways import RecoverRequest
from drengine.app.recover.questions import Questions, retry_command
from drengine.app.recover.ways import WAYS
from drengine.app.reporter import Reporter
from drengine.errors import DrError, InputError
from drengine.model.canonical import JsonObject
from drengine.model.ids import region_key

_STORAGE_INPUTS: Final = ("storage_identity", "storage_sas")
_ASSUMED_INPUTS: Final = (
    *("target_hsm", "resource_group", "location", "target_container_url"),
    *("public_access", "operator_addresses"),
)
"""The inputs of a rebuild that are choices, and not facts of the loss."""


def with_way_file(
    request: RecoverRequest, questions: Questions, reporter: Reporter
) -> RecoverRequest:
    """If `--way` names a file, return the request for the recovery option that the file replaces.

    Raises:
        DrError: the file can't be used, and the user doesn't want to continue without it.
    """
    if request.way in WAYS or not is_path(request.way):
        return request
    try:
        document = find_document(request.way)
        replaced = stands_for(Runbooks().library.load(document), WAYS)
        if not replaced:
            raise InputError(
                f"{request.way} doesn't extend, copy or run one of the ways to recover an HSM",
                hint=f"The ways: {', '.join(WAYS)}. 'drengine plan' takes any runbook.",
            )
    except DrError as error:
        _offer_shipped(error, questions, reporter, request.hsm)
        return replace(request, way="", use_shipped=True)
    return replace(request, way=replaced, way_file={replaced: document})


def choose_runbook(
    runbooks: Runbooks, name: str, hsm: str, questions: Questions, reporter: Reporter
) -> InUse:
    """Return the runbook to plan: the company's own if there is one, else the shipped one.

    Raises:
        DrError: the company's runbook doesn't load, and the user doesn't accept the shipped one.
    """
    try:
        return runbooks.choose(name, reporter)
    except DrError as error:
        arguments = ["--way", name] if name in WAYS else []
        _offer_shipped(error, questions, reporter, hsm, *arguments)
        return Runbooks().find(name)


def _offer_shipped(
    error: DrError, questions: Questions, reporter: Reporter, hsm: str, *arguments: str
) -> None:
    """Ask whether to use the shipped runbook. If not, raise the error, with a hint on how to."""
    if questions.accepts_shipped(error.message):
        return
    typed = reporter.command_line()
    retry = retry_command(typed, hsm, *arguments, "--shipped-runbook", without=["--way"])
    error.hint = f"{error.hint}\nWithout your own steps, roles and defaults: {retry}".strip()
    raise error


def prefer_defaults(proposal: Proposal, defaults: JsonObject, *, rebuilds: bool) -> None:
    """Set the company's defaults for the inputs that `recover` would otherwise only assume."""
    names: set[str] = set()
    if rebuilds:
        names.update(_ASSUMED_INPUTS)
    if not any(proposal.has(name) for name in _STORAGE_INPUTS):
        names.update(_STORAGE_INPUTS)
    live = proposal.lost.live
    if live and region_key(str(defaults.get("location"))) == region_key(live.location):
        names.discard("location")  # that region is lost
    for name, value in defaults.items():
        if name in names and not (proposal.has(name) or proposal.has("adopt")):
            proposal.found[name] = value
            proposal.sources[name] = "your runbook's default"
