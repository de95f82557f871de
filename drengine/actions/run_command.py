"""Run a command that the author of a runbook has written: the action `command`.

drengine can't see what such a command does. An optional `check` command shows by its exit code
whether the work is done. Without a check, a person must decide that after a crash. A read-only
command can simply run again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from drengine.actions.action import (
    GRACE_SECONDS,
    Absent,
    Action,
    Busy,
    CommandCall,
    CommandFailed,
    CommandResult,
    Present,
    ProbeResult,
    StepContext,
    Undecidable,
    Verified,
)
from drengine.errors import GuardError, StepFailed
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import (
    CHECKED_COMMAND,
    COMMAND,
    READ_COMMAND,
    ActionSpec,
    Parameter,
    Repeat,
)
from drengine.model.findings import block, ok
from drengine.model.secret import MASK
from drengine.runbook.input_types import looks_secret
from drengine.shell import command

DONE: Final = 0
NOT_DONE: Final = 3
"""The exit code of a check that found nothing. `az … show` uses it for a missing resource."""

_CHECK_SECONDS: Final = 120.0
_MAX_SHOWN_CHARACTERS: Final = 2_000
_LAST_LINES: Final = 10
_RUN: Final = "run"
_CHECK: Final = "check"


@dataclass(frozen=True)
class RunCommand(Action):
    """Run a command once, and run its check before and after."""

    stays = "what the command did stays, unless a step that cleans up has taken it away"

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Find out whether the command's work is done, by running its `check` command.

        The result is `Busy` while a command from an earlier process still runs. It is
        `Undecidable` if the check gives no clear answer, or if there is no check and the command
        was started before.

        Raises:
            GuardError: the command has failed before and the check can't tell whether it is done,
                or an argument has no value.
        """
        _format_arguments(ctx.values[_RUN])  # raises if an argument has no value
        if ctx.sends and ctx.commands.is_running(_process_name(ctx)):
            return Busy("the command that an earlier process started still runs", 5_000)
        if _CHECK not in ctx.values:
            if ctx.sends:
                return _unknown_outcome(ctx)
            return Absent()
        check_result = await _run_command(ctx, _CHECK, _CHECK_SECONDS)
        if check_result.exit_code == DONE:
            return Present(_step_outputs(ctx, check_result), "its check says that it is done")
        if check_result.exit_code == NOT_DONE:
            return Absent("its check says that it is not done")
        why = f"its check could not tell: {_describe_exit(check_result)}"
        if ctx.refused:
            raise GuardError(f"{why}; nothing was started", hint=_resume_hint(ctx, "the check"))
        if ctx.sends:
            return _unknown_outcome(ctx, why)
        return Undecidable(why, _resume_hint(ctx, "the check"))

    async def start(self, ctx: StepContext) -> JsonObject:
        """Run the command, wait until it exits, and return the step's outputs.

        A command that fails still counts as successful if its check says that the work is done.

        Raises:
            CommandFailed: it failed or timed out, and no check says that its work is done.
            StepFailed: it could not be started.
        """
        run_result = await _run_command(ctx, _RUN, ctx.timeout_ms / 1000)
        if run_result.exit_code == DONE:
            return _step_outputs(ctx, run_result)
        failure = "the command failed"
        is_unknown = self.spec.changes
        if _CHECK in ctx.values:
            with suppress(StepFailed):  # the command has run, even if its check can't start
                check_result = await _run_command(ctx, _CHECK, _CHECK_SECONDS)
                if check_result.exit_code == DONE:
                    return _step_outputs(ctx, run_result)
                if check_result.exit_code == NOT_DONE:
                    failure = f"{failure}, and its check says it is not done"
                    is_unknown = False
        outputs = {"exit_code": run_result.exit_code, "output": _last_lines(run_result)}
        hint = _resume_hint(ctx, "the cause")
        raise CommandFailed(
            f"{failure}: {_describe_exit(run_result)}", outputs, hint=hint, is_unknown=is_unknown
        )

    async def verify(self, ctx: StepContext) -> Verified:
        """Run the check, and require every output that the runbook declares."""
        outputs: Mapping[str, Any] = ctx.outputs.get(ctx.step, {})
        if _CHECK in ctx.values:
            check_result = await _run_command(ctx, _CHECK, _CHECK_SECONDS)
            if check_result.exit_code != DONE:
                return Verified(
                    (block(_CHECK, f"the check does not hold: {_describe_exit(check_result)}"),)
                )
            outputs = {**outputs, **_parse_declared_outputs(ctx, check_result)}
        missing = [name for name in ctx.values.get("outputs", ()) if name not in outputs]
        if missing:
            advice = "Let the command or its check print a line NAME=VALUE, without a secret."
            return Verified((block("outputs", f"not printed: {', '.join(missing)}", advice),))
        written = str(outputs.get("output") or "nothing")
        verdict = "its check holds" if _CHECK in ctx.values else "nothing checks it"
        finding = ok(COMMAND, f"{verdict}; the command wrote: {written[-_MAX_SHOWN_CHARACTERS:]}")
        declared = {name: outputs[name] for name in ctx.values.get("outputs", ())}
        return Verified((finding,), declared)

    def manual(self, ctx: StepContext) -> str:
        return command("{}", ctx.values[_RUN])


def _unknown_outcome(ctx: StepContext, check_problem: str = "") -> Undecidable:
    """Return the probe result that asks a person to find out what the command did."""
    advice = command(
        "Find out what the command did, then: drengine resolve {} {} --reason TEXT   # and --found"
        " or --absent",
        ctx.run,
        ctx.step,
    )
    if not check_problem:
        advice += "\nIf it changes nothing, add `read_only: true` to its `with` for future runs."
    why = "\n".join(filter(None, (ctx.lost_why, check_problem)))
    return Undecidable(why or "no check tells what the command did", advice)


def _resume_hint(ctx: StepContext, subject: str) -> str:
    return command(f"Correct {subject}, then: drengine resume {{}}", ctx.root)


def _process_name(ctx: StepContext) -> str:
    """Return the name by which a later process finds this step's running command."""
    return f"{ctx.run} {ctx.step}"


def _format_arguments(values: Sequence[Any]) -> list[str]:
    return [_format_argument(value) for value in values]


def _format_argument(value: object) -> str:
    """Return an argument as text. An expression may have produced a number or a boolean.

    Raises:
        GuardError: the value is no text, integer or boolean.
    """
    if isinstance(value, bool):
        return "true" if value else "false"
    if not isinstance(value, (str, int)):
        raise GuardError(
            "an argument or variable of the command has no value; nothing was started",
            hint="Give each input that it uses a value: plan again.",
        )
    return str(value)


async def _run_command(ctx: StepContext, part: str, seconds: float) -> CommandResult:
    """Run the step's `run` or `check` command (`part`) for at most `seconds`.

    A failure or a timeout is returned in the result, not raised.

    Raises:
        StepFailed: the step has no time left, or the command could not be started.
        GuardError: an argument or an environment variable has no value.
    """
    variables: Mapping[str, Any] = ctx.values.get("environment", {})
    step = next(step for step in ctx.steps if step.id == ctx.step)
    grace = GRACE_SECONDS
    left_ms = ctx.time_left_ms()
    if left_ms is not None:
        if left_ms <= 0:
            raise StepFailed(
                f"the step timed out before its `{part}` could start", hint="Raise its `timeout`."
            )
        # Ending a command that hangs takes time, too.
        grace = min(grace, left_ms / 1000 / 50)
        seconds = min(seconds, left_ms / 1000 - 3 * grace)
    may_change_something = part == _RUN and step.action != READ_COMMAND
    return await ctx.commands.run(
        CommandCall(
            name=_process_name(ctx) if may_change_something else "",
            arguments=tuple(_format_arguments(ctx.values[part])),
            environment={name: _format_argument(value) for name, value in variables.items()},
            seconds=seconds,
            secrets=tuple(step.secrets),
            grace_seconds=grace,
        )
    )


def _step_outputs(ctx: StepContext, ended: CommandResult) -> dict[str, Any]:
    return {
        **_parse_declared_outputs(ctx, ended),
        "output": _text_for_journal(ended),
        "exit_code": ended.exit_code,
    }


def _parse_declared_outputs(ctx: StepContext, ended: CommandResult) -> dict[str, str]:
    """Return the declared outputs from the printed `name=value` lines.

    If the output looks as if it has a secret, none is returned.
    """
    if looks_secret(ended.output):
        return {}
    pairs = (line.partition("=") for line in ended.output.splitlines() if MASK not in line)
    printed = {name.strip(): value.strip() for name, sign, value in pairs if sign}
    return {name: printed[name] for name in ctx.values.get("outputs", ()) if name in printed}


def _text_for_journal(ended: CommandResult) -> str:
    """Return what the command printed, or a placeholder if that looks like a secret."""
    text = "\n".join(filter(None, (ended.output.strip(), ended.errors.strip())))
    return "(not kept: it looks like a secret)" if looks_secret(text) else text


def _last_lines(ended: CommandResult) -> str:
    return "\n".join(_text_for_journal(ended)[-_MAX_SHOWN_CHARACTERS:].splitlines()[-_LAST_LINES:])


def _describe_exit(ended: CommandResult) -> str:
    """Return how a command ended, with the last lines that it printed."""
    if ended.exit_code is None:
        outcome = "it took too long and was ended"
    else:
        outcome = f"exit code {ended.exit_code}"
    last_lines = _last_lines(ended)
    return f"{outcome}: {last_lines}" if last_lines else outcome


_PARAMETERS: Final = (
    Parameter(_RUN, "the program and its arguments, as a list; no shell reads them", type="list"),
    Parameter(
        "outputs", "names of lines NAME=VALUE that it prints", required=False, type="string_list"
    ),
    Parameter("environment", "variables that it gets", required=False, type="object"),
    Parameter("read_only", "it changes nothing, so it can be retried", required=False, type="bool"),
)

RUN: Final = RunCommand(
    ActionSpec(
        name=COMMAND,
        title="Run a command",
        parameters=(
            *_PARAMETERS,
            Parameter(
                _CHECK,
                "a command that tells whether it is done: exit code 0 for yes, 3 for no",
                required=False,
                type="list",
            ),
        ),
        outputs=("output", "exit_code"),
        outlasts=RunCommand.stays,
        repeat=Repeat.NEVER,
        quiet_ms=1_000,
        look_gap_ms=1_000,
    )
)

RUN_CHECKED: Final = RunCommand(
    ActionSpec(
        name=CHECKED_COMMAND,
        title="Run a command that has a check",
        parameters=(*_PARAMETERS, Parameter(_CHECK, "see `command`", type="list")),
        outputs=("output", "exit_code"),
        outlasts=RunCommand.stays,
        repeat=Repeat.BY_NAME,
        quiet_ms=5_000,
        look_gap_ms=5_000,
        settle_ms=60_000,
    )
)

RUN_READ: Final = RunCommand(
    ActionSpec(
        name=READ_COMMAND,
        title="Run a read-only command",
        parameters=RUN.spec.parameters,
        outputs=RUN.spec.outputs,
        repeat=Repeat.READ,
    )
)

ACTIONS: Final = (RUN, RUN_CHECKED, RUN_READ)
