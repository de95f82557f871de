"""What is decided about an error or a finding follows from its traits, not from its wording."""

import pytest
from msgspec.structs import replace
from support.two_step_run import RUN, TwoStepRun

from drengine.actions.run_command import _describe_success
from drengine.common.errors import AzureError, Waiting
from drengine.common.traits import Trait
from drengine.engine.state.read_traits import (
    commands_of_error,
    commands_of_finding,
    traits_of_error,
    traits_of_finding,
    traits_of_record,
    unchecked_output,
)
from drengine.engine.state.records import RecordType as R
from drengine.evidence.facts.deviations import DeviationLog
from drengine.runbook.types.findings import block, warn
from drengine.runs.status.next_commands import next_commands
from drengine.runs.status.view import read_run

GRANT = "az keyvault role assignment create --hsm-name hsm --scope /keys/tde"
FAIL_BACK = "az sql instance-failover-group set-primary -n fog"
WAITS = "the run waits for people: do it"
NOT_PRINTED = "outputs: not printed: id"
RESOLVE = "drengine resolve RUN STEP --absent"
OTHER_WORDS = "in other words"


def stopped_by(error: Exception) -> TwoStepRun:
    small = TwoStepRun()
    small.change.answers.append(error)
    small.approve()
    small.drive()
    return small


def error_of(small: TwoStepRun):
    (error,) = (step.error for step in read_run(small.store, RUN).root.steps.values() if step.error)
    return error


def az_commands(small: TwoStepRun) -> list[str]:
    commands = next_commands(read_run(small.store, RUN))
    return [command.text for command in commands if command.text.startswith("az ")]


@pytest.mark.parametrize("hint", [GRANT, OTHER_WORDS])
def test_an_errors_commands_are_suggested_however_its_hint_is_worded(hint):
    refusal = AzureError("refused", status=400, hint=hint)
    refusal.commands = (GRANT,)
    assert az_commands(stopped_by(refusal)) == [GRANT]


def test_the_sentences_of_a_new_error_decide_nothing():
    small = stopped_by(AzureError(NOT_PRINTED, status=400, hint=f"{GRANT}\n{RESOLVE}"))
    assert (traits_of_error(error_of(small)), az_commands(small)) == ((), [])
    (stop,) = (record for record in small.store.read(RUN) if record.type is R.RUN_STOPPED)
    assert (stop.body["traits"], traits_of_record(stop)) == ([], ())


@pytest.mark.parametrize("message", [WAITS, OTHER_WORDS])
@pytest.mark.parametrize("traits", [(), (Trait.PLANNED_WAIT,)])
def test_a_wait_is_routine_only_if_it_was_planned(message, traits):
    small, log = stopped_by(Waiting(message).with_traits(*traits)), DeviationLog()
    (record,) = (record for record in small.store.read(RUN) if "error" in record.body)
    log.take(None, record)
    assert [deviation.is_routine for deviation in log.recorded] == [bool(traits)]


def test_a_failed_verification_has_the_traits_of_its_findings():
    small = TwoStepRun()
    small.change.seen.append(block("outputs", OTHER_WORDS).with_traits(Trait.OUTPUTS_NOT_PRINTED))
    small.approve()
    small.drive()
    assert traits_of_error(error_of(small)) == (Trait.OUTPUTS_NOT_PRINTED,)


@pytest.mark.parametrize(
    ("rule", "message", "advice", "traits", "commands"),
    [
        ("T02", "2 databases are inaccessible", "", (Trait.COUNTS_INACCESSIBLE,), ()),
        ("T02", "1 instance has only a cached key", "", (Trait.COUNTS_INACCESSIBLE,), ()),
        ("T02", "also inaccessible, past the auto-heal window", "", (Trait.PAST_AUTO_HEAL,), ()),
        ("earlier-failover", "fog has failed over", FAIL_BACK, (), (FAIL_BACK,)),
    ],
)
def test_only_an_earlier_releases_finding_is_read_by_its_words(
    rule, message, advice, traits, commands
):
    def read(finding):
        return traits_of_finding(finding.to_json()), commands_of_finding(finding.to_json())

    earlier = warn(rule, message, advice)
    reworded = warn(rule, OTHER_WORDS, OTHER_WORDS).with_traits(*traits, commands=commands)
    assert read(earlier) == read(reworded) == (traits, commands)
    assert read(earlier.with_traits()) == ((), ())


@pytest.mark.parametrize(("has_check", "output"), [(False, "ok"), (True, "")])
def test_a_commands_output_counts_as_unchecked_only_without_a_check(has_check, output):
    finding = _describe_success({"output": "ok"}, has_check=has_check).to_json()
    assert unchecked_output({**finding, "message": OTHER_WORDS}) == output


def test_an_earlier_releases_error_is_read_by_its_words():
    delegated = "az sql mi tde-key set   # for someone who has the permission write"
    hint = f"Do this:\n{GRANT}\n{FAIL_BACK}\n{delegated}\naz account show\n{RESOLVE}"
    error = {"code": "DR-S003", "message": NOT_PRINTED, "hint": hint}
    assert traits_of_error(error) == (Trait.OUTPUTS_NOT_PRINTED, Trait.NEEDS_RESOLVE)
    assert commands_of_error(error) == (GRANT, FAIL_BACK, delegated)
    assert traits_of_error({"code": "DR-W001", "message": WAITS}) == (Trait.PLANNED_WAIT,)


def test_a_trait_of_a_later_release_is_ignored():
    assert traits_of_error({"traits": ["unheard-of", "needs-resolve"]}) == (Trait.NEEDS_RESOLVE,)


@pytest.mark.parametrize(("more", "is_routine"), [({}, True), ({"ignored": "approve"}, False)])
def test_a_note_that_only_keeps_requests_is_routine(more, is_routine):
    (record, *_) = stopped_by(Waiting(WAITS)).store.read(RUN)
    body = {"step": "change", "why": OTHER_WORDS, "exchanges": [], **more}
    log = DeviationLog()
    log.take(None, replace(record, type=R.NOTE, body=body))
    assert [deviation.is_routine for deviation in log.recorded] == [is_routine]
