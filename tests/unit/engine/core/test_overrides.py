"""The outputs that people give to a step, from the signal to the run's state."""

from dataclasses import replace
from typing import Any

import pytest
from support.sent_records import step_records, unknown

from drengine.actions.registry import CATALOGUE
from drengine.common.ids import RunId
from drengine.engine.core.fold import fold
from drengine.engine.core.retry import resolve_hint
from drengine.engine.core.signals import IgnoredSignal, SignalCheck, judge, state_after_signal
from drengine.engine.state.records import FIRST_PREV, Record, Signal
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import StepState
from drengine.engine.state.run import StepStatus as S
from drengine.host.runbooks.library import find_document
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.catalogue import ActionSpec, Repeat

RUN = RunId("r-0123456789ab")
FAILURE = (R.STEP_FAILED, {"error": {"message": "the keys differ"}})
MARKED = (R.STEP_MARKED, {"evidence": "e"})
RESTORED = {"uri": "https://x/", "storage": '""', "lost_keys": '["a"]', "partly_lost_keys": "[]"}


class Run:
    """A run of a shipped runbook that reads signals about one step; `ada` wrote its records."""

    def __init__(self, name: str, step: str, records: list[tuple[R, dict[str, Any]]]) -> None:
        self.runbook = load_runbook(find_document(name, None).text.decode(), name, CATALOGUE)
        self.step = step
        step_ids = [step.id for step in self.runbook.steps]
        first_record = {"class": "incident", "steps": step_ids, "inputs": {}}
        self.state = fold(
            Record(seq, RUN, kind, "operator:ada", body, seq, seq, None, FIRST_PREV, f"{seq:064x}")
            for seq, (kind, body) in enumerate([(R.RUN_CREATED, first_record), *records])
        )

    def signal(self, kind: str, outputs: dict[str, str]) -> Signal:
        body = {"step": self.step, "found": True, "evidence": "e", "outputs": outputs}
        return Signal("s", RUN, kind, "operator:bob", body, 0)

    def refusal(self, kind: str, **outputs: str) -> IgnoredSignal:
        judgement = judge(self.signal(kind, outputs), self.state, self.runbook)
        assert isinstance(judgement, IgnoredSignal)
        return judgement

    def after(self, kind: str, **outputs: str) -> StepState:
        signal = self.signal(kind, outputs)
        return state_after_signal(self.state, self.runbook, signal, SignalCheck()).steps[self.step]


def restore(*records) -> Run:
    return Run(
        "mhsm-rollback-restore",
        "restore",
        [*unknown("restore"), *step_records("restore", *records)],
    )


@pytest.mark.parametrize("kind", ["resolve", "mark"])
def test_an_output_that_the_verification_reads_back_is_not_required(kind):
    assert restore().after(kind).status is S.VERIFYING


@pytest.mark.parametrize("kind", ["resolve", "mark"])
def test_no_person_names_the_backup_before_a_restore(kind):
    run = Run("mhsm-rollback-restore", "backup-target", unknown("backup-target"))
    assert run.after(kind, folder="mhsm-1").status is S.UNKNOWN
    assert run.after(kind).status is S.VERIFYING


def test_no_second_person_confirms_the_backup_before_a_restore():
    run = Run(
        "mhsm-rollback-restore", "backup-target", step_records("backup-target", MARKED, FAILURE)
    )
    assert run.refusal("mark").hint.endswith(f"drengine resume {RUN}")


def test_an_unknown_outcome_is_resolved_in_the_run_that_has_the_step():
    run = Run("mhsm-rollback-restore", "backup-target", unknown("backup-target"))
    child = replace(run.state, run=RunId(f"{RUN}/child"))
    spec = ActionSpec("hsm.backup", "Back up", repeat=Repeat.NEVER)
    hint = resolve_hint(run.runbook, child, run.runbook.step("backup-target"), spec)
    assert [line.partition("   #")[0] for line in hint.splitlines()[1:]] == [
        f"drengine resolve {RUN}/child backup-target --found --reason TEXT",
        f"drengine resolve {RUN}/child backup-target --absent --reason TEXT",
    ]


def test_a_second_person_gives_what_no_verification_will_read():
    run = restore(MARKED, FAILURE)
    assert "--set lost_keys=JSON_LIST" in run.refusal("mark").hint
    assert "must be a JSON list" in run.refusal("mark", **RESTORED | {"lost_keys": "a"}).why
    step = run.after("mark", **RESTORED)
    assert (step.status, step.outputs["lost_keys"]) == (S.SUCCEEDED, ["a"])


def test_a_second_person_with_another_value_confirms_nothing():
    marked = (R.STEP_MARKED, {"evidence": "e", "outputs": {"uri": "https://y/"}})
    step = restore(marked, FAILURE).after("mark", **RESTORED)
    assert (step.status, step.marked_by) == (S.VERIFYING, "operator:bob")


def test_a_step_that_was_confirmed_without_its_outputs_gets_them_later():
    step = restore(MARKED, FAILURE, (R.STEP_ATTESTED,)).after("resolve", **RESTORED)
    assert (step.status, step.outputs["uri"]) == (S.SUCCEEDED, "https://x/")


def test_no_person_gives_the_exchange_key_or_confirms_its_step_without_it():
    run = Run("mhsm-full-recovery", "exchange-key", step_records("exchange-key", MARKED, FAILURE))
    assert run.refusal("mark", x5t_256="mine").hint.endswith(f"drengine resume {RUN}")
    assert (
        "not an output"
        in Run("mhsm-full-recovery", "exchange-key", []).refusal("mark", x5t_256="mine").why
    )
