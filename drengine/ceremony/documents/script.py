"""Make the printed script of a ceremony from the run's runbook.

The steps around the delivery come from the runbook, so that the paper and the engine name the
same steps.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from drengine.ceremony.documents.request import CeremonyRequest
from drengine.common.errors import InputError
from drengine.runbook.types.runbook import Runbook, Step, StepKind

BLOB_KIND: Final = "restore_blob"
EXCEPTION_FORMS: Final = 6
_BLANK: Final = "______________________"


@dataclass(frozen=True, slots=True)
class ScriptStep:
    """One numbered line of the script; `command` may be empty."""

    number: int
    part: str
    who: str
    text: str
    command: str = ""


@dataclass(frozen=True, slots=True)
class Role:
    """A participant of the ceremony, on site or remote."""

    part: str
    name: str
    detail: str = ""


@dataclass(frozen=True, slots=True)
class Script:
    """Everything that the templates print."""

    title: str
    run_class: str
    runbook: str
    runbook_sha256: str
    ceremony: str
    target: str
    exchange: str
    domain: str
    code: str
    words: str
    quorum: str
    roles: tuple[Role, ...]
    steps: tuple[ScriptStep, ...]
    exceptions: int = EXCEPTION_FORMS


def make_script(
    runbook: Runbook,
    *,
    run_class: str,
    required: int,
    custodians: int,
    names: Sequence[str] = (),
    request: CeremonyRequest | None = None,
) -> Script:
    """Return the script of a ceremony.

    Parameters:
        names: the custodians' names, if a register has them.
        request: the request of an open ceremony, whose values are filled in. Without a request,
            the script has blank lines to write on.

    Raises:
        InputError: the runbook has no step that waits for a restore blob.
    """
    delivery = _find_blob_delivery(runbook)
    lines = list(_script_lines(runbook, delivery, required, run_class))
    steps = tuple(
        ScriptStep(number, part, who, text, command)
        for number, (part, who, text, command) in enumerate(lines, start=1)
    )
    script = Script(
        title=runbook.title,
        run_class=run_class,
        runbook=runbook.name,
        runbook_sha256=runbook.sha256,
        ceremony=_BLANK,
        target=_BLANK,
        exchange=_BLANK,
        domain=_BLANK,
        code=_BLANK,
        words=_BLANK,
        quorum=f"{required} of {custodians}",
        roles=tuple(_roles(names, custodians, request, run_class)),
        steps=steps,
    )
    if request is None:
        return script
    return replace(
        script,
        ceremony=request.ceremony,
        target=request.target,
        exchange=request.exchange_x5t_256,
        domain=request.domain_sha256,
        code=request.code,
        words=request.words,
    )


def _find_blob_delivery(runbook: Runbook) -> Step:
    for step in runbook.steps:
        if step.delivery is not None and step.delivery.kind == BLOB_KIND:
            return step
    raise InputError(f"runbook {runbook.name} has no step that waits for a restore blob")


def _roles(
    names: Sequence[str], custodians: int, request: CeremonyRequest | None, run_class: str
) -> Iterator[Role]:
    """Yield the participants to print; a name that isn't known yet is empty."""
    yield Role("Combiner", request.combiner if request else "", "offline machine, its own medium")
    yield Role("Operator", "", "networked machine; never in the combiner's room with a share")
    witnesses = request.witnesses if request else ()
    if not witnesses and run_class == "incident":
        witnesses = ("",)  # an incident needs a witness, so leave a line for the name
    for witness in witnesses:
        yield Role("Witness", witness, "neither combiner nor custodian")
    for number in range(custodians):
        yield Role(f"Custodian {number + 1}", names[number] if number < len(names) else "")


_BEFORE: Final = """
Witness: Everyone in the room shows who they are; roles are as listed.

Combiner: The combiner's machine was started from the known medium and has no network. Write the
medium's bag number and SHA-256: ______________________________

Combiner: The clock of the combiner's machine agrees with the wall clock.

Combiner: The security-domain file is the one that was kept since its download. Compare its SHA-256
with the safe's card, aloud.
$ drengine ceremony inspect --sd-file FILE
"""
_INCIDENT: Final = "Witness: The incident is declared; its number is on this paper."
_OPENING: Final = """
Operator: Write the exchange certificate for the combiner. Read its x5t#S256 aloud from the run's
screen; the combiner compares.
$ drengine request RUN STEP --out FOLDER

Combiner: Open the ceremony. From now on its terminal stays open and in sight of the witness.
$ drengine ceremony open --session FOLDER --sd-file FILE --exchange-cert FILE --register REGISTER …

Combiner: Read target, x5t#S256 and class from the screen. The witness agrees.
"""
_CONTRIBUTION: Final = """
Custodian {which} of {required}: Gets the request. The combiner reads the request code aloud; the
custodian types it, checks target and class, and contributes on their own machine or token.
$ drengine ceremony contribute --request FILE --sd-file FILE --name NAME …

Combiner: Adds the contribution. The screen shows {number} contributed.
$ drengine ceremony add --session FOLDER FILE
"""
_COMBINING: Final = """
Combiner: Makes the blob. Write its SHA-256 and the time the plain domain existed:
______________________________
$ drengine ceremony combine --session FOLDER --out restore-blob.json

Combiner: Write the transcript's head: ______________________________

Witness: The session has ended by itself; the one-time key is gone with it.

Operator: Attaches the transcript, then delivers the blob. The run shows the blob's SHA-256; the
witness compares it with this paper.
$ drengine ceremony attach RUN STEP transcript.json && drengine deliver RUN STEP BLOB
"""
_AFTER: Final = """
Custodians: Keys and tokens go back into their bags. New bag numbers below.

Combiner: The combiner's machine is switched off; its medium goes into a bag.

Witness: Verifies the transcript against the blob on another machine.
$ drengine ceremony verify transcript.json --blob restore-blob.json --register REGISTER

Witness: All exceptions are written down on the exception pages, or there are none.
"""


_ScriptLine = tuple[str, str, str, str]
"""The part of the script, who acts, what they do, and the command."""


def _script_lines(
    runbook: Runbook, delivery: Step, required: int, run_class: str
) -> Iterator[_ScriptLine]:
    """Yield the lines of the printed script: preparation, the run's steps, and cleanup.

    The run's steps are those in the group of `delivery`, the step that waits for the restore blob.
    That step is expanded into opening, `required` contributions and combining.
    """
    yield from _parse_lines("Before", _BEFORE)
    if run_class == "incident":
        yield from _parse_lines("Before", _INCIDENT)
    group_steps = [
        step for step in runbook.steps if step.group == delivery.group and step.group is not None
    ]
    for step in group_steps or [delivery]:
        part = f"{step.title or step.id} ({step.id})"
        if step.id != delivery.id:
            yield part, "Operator", _describe_run_step(step), ""
            continue
        yield from _parse_lines(part, _OPENING)
        for number in range(1, required + 1):
            which = _ordinal(number)
            text = _CONTRIBUTION.format(which=which, required=required, number=number)
            yield from _parse_lines(part, text)
        yield from _parse_lines(part, _COMBINING)
    yield from _parse_lines("After", _AFTER)


def _parse_lines(part: str, text: str) -> Iterator[_ScriptLine]:
    """Yield one script line for each paragraph `WHO: TEXT`, which may end with `$ COMMAND`."""
    for paragraph in text.strip().split("\n\n"):
        instruction, _, command = paragraph.partition("\n$ ")
        who, _, action = " ".join(instruction.split()).partition(": ")
        yield part, who, action, command


def _describe_run_step(step: Step) -> str:
    """Return the script's sentence for a runbook step other than the delivery of the blob."""
    match step.kind:
        case StepKind.GATE:
            question = step.gate.ask if step.gate else ""
            # The runbook's text has expressions; on paper they are placeholders, as in commands.
            question = re.sub(r"\$\{inputs\.(\w+)\}", lambda match: match[1].upper(), question)
            return f"The gate is decided by its approvers: {question}"
        case StepKind.DELIVERY:
            question = step.delivery.ask if step.delivery else ""
            return f"The run waits for: {question}"
        case _:
            return "The run does this step and shows it as done."


def _ordinal(number: int) -> str:
    return {1: "1st", 2: "2nd", 3: "3rd"}.get(number, f"{number}th")
