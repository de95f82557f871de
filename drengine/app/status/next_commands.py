"""Suggest the commands that continue a run."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from drengine.app.status.protection import Stage
from drengine.app.status.view import RunView
from drengine.engine.core.optional_commands import is_own_action
from drengine.engine.core.retry import outage_of
from drengine.engine.core.rollback import must_end_early
from drengine.engine.core.signals import TRANSCRIPT
from drengine.evidence.facts.purpose import (
    CREATES_HSM,
    RESTORES_BACKUP,
    Purpose,
    purpose_of,
    steps_that,
)
from drengine.installation import runbook_folder
from drengine.model.follow_up import CHANGES_FACT, is_rejected_with
from drengine.model.ids import RunId
from drengine.model.recorded_text import is_delegated, is_fail_back, is_role_assignment
from drengine.model.run import TO_KIT, Effect, RunState, RunStatus, StepState, UndoStatus
from drengine.model.run import StepStatus as S
from drengine.model.runbook import RunClass
from drengine.shell import NextCommand, command, next_command, recorded_command

ANSWERS: Final = ("approve", "reject", "deliver", "resolve")
"""Kinds of signals that end a step's wait."""

_CONSUMERS: Final = "planned-consumers"
"""The fact of a gate that lists the consumers to switch."""


def next_commands(view: RunView) -> list[NextCommand]:
    """Return the commands that continue a run, the most urgent first."""
    status, run = view.root.status, view.root_run
    if status is RunStatus.FINISHED:
        return [*_protecting(view), *_after_finish(view)]
    if status.is_over:
        return [
            *adopting(view.root),
            *_recover_again(view.root),
            *_after_refusal(view),
            *_protecting(view),
            *_reporting(view, f"a {status} run is not resumed"),
        ]
    if view.is_taken_over:
        return [next_command("drengine status {}", run, why="on the machine that took it over")]
    if view.root.handed_to:
        why = "only if the run was never imported there"
        return [next_command("drengine take-over {} --reason TEXT", run, why=why)]
    commands = list(_removing_causes(view))
    for state in view.states.values():
        for step in state.steps.values():
            if answers := list(answering(view, state.run, step)):
                commands += [*_late_transcript(view, state.run, step), *answers]
    commands += _scripts_to_run(view)
    commands += [
        next_command("drengine continue {}", state.run)
        for state in view.states.values()
        if is_paused(view, state)
    ]
    if view.owner is None:
        commands += [resume_command(view), *_skipping(view), *_excluding_members(view)]
        commands += _finishing_without_consumers(view)
    return list(dict.fromkeys(commands)) or [watch_command(view)]


def watch_command(view: RunView) -> NextCommand:
    """Return the command that is suggested while a run needs nothing."""
    return next_command("drengine watch {}", view.root_run)


def is_paused(view: RunView, state: RunState) -> bool:
    """Whether a run is paused, and nobody has submitted `continue` yet."""
    is_continued = any(
        (signal.run, signal.kind) == (state.run, "continue") for signal in view.inbox
    )
    return state.paused and not (is_continued or state.status.is_over)


def _after_finish(view: RunView) -> Iterator[NextCommand]:
    if purpose_of(view.root.first_record) is Purpose.CHECK:
        yield next_command("drengine ready", why="what the check found")
    yield from _reporting(view)
    if view.is_sealed:
        return
    why, key = "signed, for auditors", []
    if not view.root.copies_to.startswith(TO_KIT):
        why, key = f"{why}; 'drengine key init FILE' makes the key", ["--key", "FILE"]
    run = view.root_run
    out = view.bundle_folder or f"sealed-{run}"
    yield next_command("drengine evidence seal {} {} --out {}", run, key, out, why=why)


def _reporting(view: RunView, why: str = "") -> Iterator[NextCommand]:
    if not view.is_sealed:  # a sealed bundle contains the report
        run = view.root_run
        yield next_command("drengine report {} --out {}", run, f"evidence-{run}", why=why)


def _removing_causes(view: RunView) -> Iterator[NextCommand]:
    """Yield the commands that fail a group back, assign a role or do what a step may not do."""
    if view.rolls_back:
        return
    for state, step in view.open_steps:
        advice = []
        if step.status is S.AWAITING_APPROVAL:
            findings = view.requests.get((state.run, step.id), {}).get("findings", ())
            advice = [str(finding.get("advice", "")) for finding in findings]
        elif _is_stuck(step) and step.error:
            advice = str(step.error.get("hint", "")).splitlines()
            yield from (recorded_command(line) for line in advice if is_role_assignment(line))
            yield from (recorded_command(line) for line in advice if is_delegated(line))
        yield from (recorded_command(line) for line in advice if is_fail_back(line))


def _protecting(view: RunView) -> Iterator[NextCommand]:
    """Yield what leads from a recovery to a protected estate, and to its open tasks."""
    now = view.protection
    if now is not None and not now.is_protected:
        yield recorded_command(now.command, _PROTECTING[now.stage])
    if view.open_tasks:
        yield next_command(
            "drengine actions list", why="the manual tasks, and how to tick them off"
        )


_PROTECTING: Final = {
    Stage.NOT_BEGUN: "restores the protection that the estate had before",
    Stage.UNDER_WAY: "the run that restores the protection",
    Stage.INCOMPLETE: "once what is missing is in place, to check again",
    Stage.SUPERSEDED: "the later recovery",
    Stage.UNKNOWN: "finds out whether the estate is protected",
}


def _after_refusal(view: RunView) -> Iterator[NextCommand]:
    """Yield what to do after a refresh's gate did not accept the standing approval."""
    first_record = view.root.first_record
    asked = next((gate for gate in view.uncounted if gate[0] == view.root_run), None)
    if asked is None or purpose_of(first_record) is not Purpose.REFRESH:
        return
    name = first_record["runbook"]["name"]
    is_shipped = (runbook_folder() / f"{name}.yaml").is_file()
    runbook = name if is_shipped else f"{name}.yaml"
    found = {each["severity"]: each for each in view.requests[asked].get("findings", ())}
    plan = next_command(
        "drengine plan {} --class {} --inputs FILE --out plan.json", runbook, view.root.run_class
    )
    if against := found.get("block"):
        advice = _SHELL_CHARACTERS.sub(" ", against.get("advice", ""))  # some shells read comments
        yield replace(plan, why=f"not now, even with an approval. {advice}")
    elif "warn" in found:
        yield replace(plan, why="then run it without --standing: a person looks, and approves")
    else:
        pair = [first_record["inputs"][hsm] for hsm in ("source_hsm", "target_hsm")]
        pair += [] if is_shipped else ["--runbook", runbook]
        sign = "drengine approval standing {} --until DATE --role {} --key FILE --out FILE"
        role = view.requests[asked]["roles"][0]
        yield next_command(sign, pair, role, why="a new one, by someone of the trust folder")


_SHELL_CHARACTERS: Final = re.compile(r"[^\w.,:-]+")


def _recover_again(state: RunState) -> list[NextCommand]:
    """Return the command for a new plan after an incident's run ended without a recovery."""
    lost = _lost_hsm(state)
    if not lost or state.run_class is not RunClass.INCIDENT or adopting(state):
        return []
    return [next_command("drengine recover --hsm {}", lost, why="if it is still lost: a new plan")]


def planning_again(state: RunState) -> str:
    """Return the command for a new plan with the same purpose and class as a run."""
    runbook = state.first_record["runbook"]["name"]
    of_class = ["--class", state.run_class]
    if lost := _lost_hsm(state):
        is_incident = state.run_class is RunClass.INCIDENT
        return command("drengine recover --hsm {}", [lost, *([] if is_incident else of_class)])
    return command("drengine plan {} {} --inputs FILE --out plan.json", runbook, of_class)


def adopting(state: RunState) -> list[NextCommand]:
    """Return the command for a plan that adopts the HSM that a run leaves, if that is possible."""
    first_record, inputs = state.first_record, state.first_record["inputs"]
    names = [str(inputs.get(name)).lower() for name in ("source_hsm", "target_hsm")]
    if purpose_of(first_record) is not Purpose.REBUILD or names[0] == names[1]:
        return []
    if any(state.steps[step].sends for step in steps_that(first_record, RESTORES_BACKUP)):
        return []
    if not any(
        state.steps[step].may_have_changed for step in steps_that(first_record, CREATES_HSM)
    ):
        return []
    of_class = [] if state.run_class is RunClass.INCIDENT else ["--class", state.run_class]
    words = ["--hsm", str(inputs.get("source_hsm")), *of_class, "--input", f"adopt={state.run}"]
    return [next_command("drengine recover {}", words, why="a new run that uses its HSM")]


def _lost_hsm(state: RunState) -> str:
    """Return the name of the HSM that a run rebuilds or undeletes; empty for other runs."""
    names = {Purpose.REBUILD: "source_hsm", Purpose.UNDELETE: "target_hsm"}
    inputs, name = state.first_record["inputs"], names.get(purpose_of(state.first_record))
    return str(inputs.get(name, "")) if name else ""


def _is_own(view: RunView, state: RunState, step: str) -> bool:
    runbook = view.runbook(state)
    return runbook is not None and any(
        one.id == step and is_own_action(runbook, one) for one in runbook.steps
    )


def _skipping(view: RunView) -> Iterator[NextCommand]:
    """Yield the commands that continue without a failed step of the company's own."""
    if view.rolls_back:
        return
    for state, step in view.open_steps:
        can_skip = _is_stuck(step) and step.effect is not Effect.IN_FLIGHT
        if (
            can_skip
            and _is_own(view, state, step.id)
            and not view.handed_in(state.run, step.id, "skip")
        ):
            why = "or leave it as a manual task"
            yield next_command("drengine skip {} {} --reason TEXT", state.run, step.id, why=why)


def _excluding_members(view: RunView) -> Iterator[NextCommand]:
    """Yield the commands that exclude a stuck member of a fan-out."""
    for run, state in view.states.items():
        item, path = state.first_record.get("item") or {}, state.first_record["path"]
        is_member = bool(path) and item.get("name", path[-1]) != path[-1]
        is_stuck = any(map(_is_stuck, state.steps.values()))
        if is_member and is_stuck and not (state.status.is_over or view.rolls_back):
            why = "leaves this one out, the others continue"
            yield next_command("drengine cancel {} --reason TEXT", run, why=why)


def _finishing_without_consumers(view: RunView) -> Iterator[NextCommand]:
    """Yield the next command that lets a recovery end after its consumers' switch was rejected."""
    if view.rolls_back:
        return
    for run, state in view.states.items():
        path = state.first_record["path"]
        if not path or not any(is_rejected_with(step, _CONSUMERS) for step in state.steps.values()):
            continue
        parent, step_id = RunId(run.rpartition("/")[0]), path[-1]
        why = "to finish the recovery without switching these consumers"
        if not state.status.is_over:
            yield next_command("drengine cancel {} --reason TEXT", run, why=why)
        elif view.states[parent].steps[step_id].status is S.FAILED:
            yield next_command("drengine skip {} {} --reason TEXT", parent, step_id, why=why)


def resume_command(view: RunView) -> NextCommand:
    """Return the command that resumes a run, and what it needs if a step is stuck."""
    root, why = view.root, _before_resume(view)
    if view.has_workers and root.status is RunStatus.STOPPED:
        return next_command("drengine fleet submit {}", root.run, why=why)
    if view.has_workers:
        return next_command("drengine fleet status", why=why)
    copy_options = []
    if root.run_class is RunClass.INCIDENT and not root.copies_to:
        # A run that was already driven without a copy was started with --no-copy.
        copy_options = ["--no-copy"] if root.openings else ["--copy-to", "FOLDER"]
    return next_command("drengine resume {} {}", root.run, copy_options, why=why)


def _before_resume(view: RunView) -> str:
    steps = [step for _, step in view.open_steps]
    if view.owner is None and ends_early(view.root):
        return "its process ended in the middle: this cleans up, and ends the run"
    if view.rolls_back:
        refused = any(step.undo is UndoStatus.REFUSED for step in steps)
        return "after you correct the cause, it continues the rollback" if refused else ""
    is_rejected = is_stopped_by_rejection(view)
    remedy = "asks for the approval again" if is_rejected else "after you correct the cause"
    if any(_skipping(view)) or any(_finishing_without_consumers(view)):
        return remedy
    if any(_excluding_members(view)):
        return "all others continue; this one, once you have corrected the cause"
    if any(_is_stuck(step) and not outage_of(step) for step in steps):
        return f"{remedy}. {_wrong_input(view)}"
    return ""


def is_stopped_by_rejection(view: RunView) -> bool:
    """Return whether people rejected a gate, and nothing has failed."""
    # A step that runs another runbook is stuck only because a step of that one is.
    causes = [step for _, step in view.open_steps if _is_stuck(step) and not step.children]
    return bool(causes) and all(step.is_rejected for step in causes)


def _is_stuck(step: StepState) -> bool:
    return step.status in (S.REFUSED, S.FAILED) and not awaits_output(step)


def awaits_output(step: StepState) -> bool:
    """Whether a step waits for people to run its scripts."""
    return step.status is S.FAILED and "scripts" in step.outputs and not step.marked_by


def ends_early(state: RunState) -> bool:
    """Whether a resume only cleans up and ends the run, because its process was interrupted."""
    return state.status is RunStatus.RUNNING and must_end_early(state)


def _wrong_input(view: RunView) -> str:
    if any(is_rejected_with(step, CHANGES_FACT) for step in view.root.steps.values()):
        return command("To leave an item out: drengine recover --input accept_missing=ID")
    text = "A wrong input needs a new plan, and drengine cancel {} --reason TEXT"
    return command(text, view.root_run)


def answering(view: RunView, run: RunId, step: StepState) -> Iterator[NextCommand]:
    """Yield the commands that provide what a step waits for: a decision, a file or a resolution."""
    if not (step.status.is_waiting or step.status.is_stuck):
        return
    if view.states[run].status.is_over or _is_answered(view, run, step):
        return
    if step.status.is_waiting and view.rolls_back:
        return  # nothing more is started, whatever the answer is
    if step.status is S.AWAITING_APPROVAL:
        yield from _approving(view, run, step)
    elif file := rejected_file(view, run, step):
        why = "another file, otherwise the gate asks the same question again"
        yield next_command("drengine deliver {} {} FILE", run, file, why=why)
    elif step.status is S.AWAITING_DELIVERY:
        yield from _delivering(view, run, step.id)
    elif step.status is S.UNKNOWN:
        is_own = _is_own(view, view.states[run], step.id)
        what = "whether it took effect" if is_own else "what you found in Azure"
        why = f"and {what}: --found or --absent"
        yield next_command("drengine resolve {} {} --reason TEXT", run, step.id, why=why)


def _approving(view: RunView, run: RunId, step: StepState) -> Iterator[NextCommand]:
    findings = view.requests.get((run, step.id), {}).get("findings", ())
    is_blocked = any(finding["severity"] == "block" for finding in findings)
    warning = f"read the ✗ first. {_wrong_input(view)}" if is_blocked else ""
    roles = step.gate.roles if step.gate else ()
    words = [run, step.id, *(("--as", "NAME", "--role", roles[0]) if roles else ())]
    if not view.root.first_record.get("approvers"):
        yield next_command("drengine approve {}", words, why=warning)
        return
    request = "drengine approval request {} {} --out {}"
    yield next_command(request, run, step.id, f"{step.id}.json", why=warning or _SIGNED_ELSEWHERE)
    why = warning or "only if the approver's key is on this machine"
    yield next_command("drengine approve {} --key FILE", words, why=why)


def _scripts_to_run(view: RunView) -> Iterator[NextCommand]:
    """Yield the commands that write scripts for people; one covers all children of a step."""
    for state, step in view.open_steps:
        if not awaits_output(step) or view.rolls_back or _is_answered(view, state.run, step):
            continue
        asked = (str(state.run), step.id)
        if state.run.count("/") > 1:  # a child that is one of several is called ROOT/STEP/ITEM
            parent, parent_step, _ = state.run.rsplit("/", 2)
            asked = (parent, parent_step)
        why = "the scripts to run, and what then"
        yield next_command("drengine request {} --out FOLDER", asked, why=why)


def delivering(run: RunId, step: str, kind: str) -> NextCommand:
    """Return the command that submits a delivery of a kind."""
    text = "drengine deliver {} {} --text TEXT" if kind == "note" else "drengine deliver {} {} FILE"
    return next_command(text, run, step)


def attaching(run: RunId, step: str) -> NextCommand:
    """Return the command that adds a ceremony's transcript to the delivery of a restore blob."""
    why = "after a ceremony: its transcript.json"
    return next_command("drengine ceremony attach {} {} TRANSCRIPT", run, step, why=why)


def has_transcript(view: RunView, run: RunId, step: str) -> bool:
    """Whether a ceremony's transcript is attached to a delivery, or was submitted for it."""
    sent = view.handed_in(run, step, "attach")
    is_sent = any(signal.body.get("kind") == TRANSCRIPT for signal in sent)
    return is_sent or bool(view.states[run].steps[step].transcripts)


def _delivering(view: RunView, run: RunId, step: str) -> Iterator[NextCommand]:
    kind = str(view.requests.get((run, step), {}).get("kind", ""))
    if kind == "note":
        yield delivering(run, step, kind)
        return
    if view.root.run_class is RunClass.TABLETOP:
        why = "any file, such as notes of the discussion"
        yield next_command("drengine deliver {} {} FILE", run, step, why=why)
        return
    if kind != "file":
        yield next_command(
            "drengine request {} {} --out FOLDER", run, step, why="for the custodians"
        )
    if kind == "restore_blob" and not has_transcript(view, run, step):
        yield attaching(run, step)
    yield delivering(run, step, kind)


def rejected_file(view: RunView, run: RunId, gate: StepState) -> str:
    """Return the delivery that a rejected gate asked about; empty if it asked about none."""
    if not gate.is_rejected:
        return ""
    names = [*view.states[run].steps]
    before = names[max(names.index(gate.id) - 1, 0)]
    asked = view.requests.get((run, before), {})
    is_open = "expects" in asked and not view.handed_in(run, before, "deliver")
    return before if is_open and not view.rolls_back else ""


def _late_transcript(view: RunView, run: RunId, gate: StepState) -> Iterator[NextCommand]:
    """Yield the command that attaches a transcript, if a gate shows a blob of unknown origin."""
    blob = (gate.gate.facts.get("restore-blob") if gate.gate else None) or {}
    if blob.get("step") and not blob.get("made") and not has_transcript(view, run, blob["step"]):
        yield attaching(run, blob["step"])


_SIGNED_ELSEWHERE: Final = (
    "write the request to a file. The approver signs it on their own machine with drengine"
    " approval sign. Then drengine approval import submits the decision"
)


def _is_answered(view: RunView, run: RunId, step: StepState) -> bool:
    """Whether the submitted answers are sufficient and only wait for a process to read them."""
    # Marking a step as done manually also resolves an unknown outcome, but never a gate.
    more = ("mark",) if step.status is S.UNKNOWN or awaits_output(step) else ()
    sent = view.handed_in(run, step.id, *ANSWERS, *more)
    if not sent:
        return False
    if any(signal.kind != "approve" for signal in sent):
        return True
    have = {signal.actor for signal in sent} | set(step.gate.approvers if step.gate else ())
    return len(have) >= int(view.requests[run, step.id].get("approvals", 1))


def after_signal(view: RunView) -> str:
    """Return the command to run after a signal: `status` if the run is driven, else `resume`."""
    return command("drengine status {}", view.root_run) if view.owner else resume_command(view).text
