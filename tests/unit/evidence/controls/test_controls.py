"""What a run may claim of the people in it."""

from dataclasses import replace

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan

from drengine.estate.recovery.outcome import Holds, Verdict
from drengine.estate.recovery.purpose import CHECKS_FAILOVER, FAILS_OVER_GROUP
from drengine.evidence.controls import MISSING, PARTLY, supports_of
from drengine.evidence.facts.types import CeremonyFacts, ClockFacts, Criterion, CustodyFacts
from drengine.evidence.facts.verdict import NOTHING_RECOVERED
from drengine.evidence.report.deviations import happenings_of

pytestmark = pytest.mark.expensive


def split_knowledge(facts, **held):
    """Return what is said of split knowledge (PCI DSS 3.7.6) where that ceremony was held."""
    ceremony = CeremonyFacts("ab" * 32, "contribute", ("Ann", "Ben"), "Olga", (), True, ())
    custody = CustodyFacts("cd" * 32, 2, ("a", "b", "c"), (), (replace(ceremony, **held),))
    made = tuple(replace(each, ceremony="contribute") for each in facts.deliveries)
    facts = replace(facts, custody=custody, deliveries=made)
    return next(each for each in supports_of(facts) if each.control.id == "3.7.6")


@pytest.fixture
def real(store, collect_facts):
    """A recovery in Azure, not in a lab."""
    return collect_facts(recovery_stories.recover(Story(store, make_plan(lab=False))))


def test_each_custodian_on_a_machine_of_their_own_splits_knowledge(real):
    assert not any("machine" in why for why in split_knowledge(real).missing)


@pytest.mark.parametrize("held", [{"apart": False}, {"apart": None}, {"form": "combine"}])
def test_keys_that_may_have_met_on_one_machine_split_nothing(real, held):
    assert any("machine" in why for why in split_knowledge(real, **held).missing)


def test_a_lab_supports_no_control_about_people(plain_run, collect_facts):
    found = supports_of(collect_facts(plain_run), count_lab=True)
    about = [each for each in found if "a lab shows nothing about people" in each.missing]
    assert {"AC-5", "3.7.6"} <= {each.control.id for each in about}
    assert not any(each.is_tested for each in about)


def redundancy(facts):
    return next(each for each in supports_of(facts) if each.control.id == "A.8.14")


def test_copies_that_are_still_to_be_seeded_are_no_redundancy(real):
    lost = "copies of databases in a secondary are still to be seeded"
    assert lost not in redundancy(real).missing
    assert lost in redundancy(replace(real, lost_copies=("sqlmi-b/orders",))).missing
    assert lost not in redundancy(replace(real, work_left=("lock the HSM",))).missing


def test_steps_that_were_skipped_count_as_driven_by_nobody(real):
    def driven(facts):
        told = " ".join(why for each in supports_of(facts) for why in each.because)
        return int(told.partition(" steps driven")[0].rsplit(" ", 1)[-1])

    root, *others = real.runs
    step = next(each for each in root.steps if each.action)
    left_out = tuple(replace(s, status="skipped") if s is step else s for s in root.steps)
    skipped = replace(real, runs=(replace(root, steps=left_out), *others))
    assert driven(skipped) == driven(real) - 1


@pytest.mark.parametrize("control", ["A.8.17", "10.6"])
def test_clocks_agree_only_where_they_were_compared(real, control):
    def shown(*ahead):
        clocks = tuple(ClockFacts(real.created, 1, each) for each in ahead)
        found = supports_of(replace(real, clocks=clocks))
        return next(each for each in found if each.control.id == control)

    assert shown().missing[:-1] == ("the host's clock was not compared with a source of time",)
    assert shown(900, -125_000).missing[:-1] == ("the host's clock was 2m05s behind the services'",)
    assert shown(900, -2_000).is_tested


def test_two_approvers_of_a_recovery_say_nothing_of_who_may_delete_backups(real):
    decision = replace(real.gates[0].decisions[0], said="approved", signer="ab" * 32)
    both = tuple(replace(decision, actor=f"operator:{name}") for name in ("ada", "ben"))
    gate = replace(real.gates[0], outcome="approved", required=2, decisions=both)
    found = {each.control.id: each for each in supports_of(replace(real, gates=(gate,)))}
    assert found["AC-3(2)"].is_tested
    assert not found["CP-9(7)"].is_tested


def test_the_limit_of_four_hours_names_the_notice_that_sets_it(real):
    guidelines = (each for each in supports_of(real) if each.control.framework == "mas-trm-2021")
    found = next(each for each in guidelines if each.control.id == "8.2")
    assert any("MAS Notice FSM-N05" in why for why in (*found.because, *found.missing))


def test_a_refreshed_standby_shows_that_a_backup_can_be_restored(real):
    def tested(collect_facts):
        return next(
            each for each in supports_of(collect_facts) if each.control.id == "A.8.13"
        ).because

    def as_refresh(step):
        return replace(step, action="standby.refresh") if step.action == "hsm.restore" else step

    runs = tuple(replace(run, steps=tuple(map(as_refresh, run.steps))) for run in real.runs)
    assert tested(real) == tested(replace(real, runs=runs)) != ()


def test_a_step_that_its_condition_left_out_is_not_counted_as_a_deviation(real):
    assert [each.kind for each in real.deviations] == ["step skipped"]
    said = {why for each in supports_of(real) for why in each.because if "deviations" in why}
    assert said == {"0 deviations recorded"}


def by_id(facts):
    return {support.control.id: support for support in supports_of(facts)}


def test_a_lab_supports_no_control_even_in_part(plain_run, collect_facts):
    assert {support.level for support in supports_of(collect_facts(plain_run))} == {MISSING}


def test_one_run_proves_no_programme_and_no_yearly_review(real):
    supports = by_id(real)
    for control in ("Art. 24(1)", "Art. 11(6)", "12.10.2", "8.5", "8.3", "A1.3", "Art. 25(2)(a)"):
        assert (supports[control].level, supports[control].is_tested) == (PARTLY, True), control


def test_an_incident_is_no_planned_test(real):
    supports = by_id(replace(real, run_class="incident"))
    assert supports["Art. 24(1)"].level == MISSING
    assert supports["CP-10"].is_supported


def test_a_run_that_finished_without_recovering_shows_no_recovery(real):
    assert by_id(real)["4.3"].is_supported
    assert not by_id(replace(real, verdict=Verdict.NOT_RECOVERED))["4.3"].is_supported


def test_a_practice_shows_nothing_about_the_backups_and_keys_of_production(real):
    root, *children = real.runs
    steps = (*root.steps, replace(root.steps[0], action="practice.purge"))
    supports = by_id(replace(real, runs=(replace(root, steps=steps), *children)))
    assert {supports[control].level for control in ("CP-9(1)", "CP-10", "SC-12(1)")} == {MISSING}
    assert supports["CP-4(3)"].is_supported


def test_controls_count_a_repeated_deviation_once_as_the_summary_does(troubled_run, collect_facts):
    facts = collect_facts(troubled_run)
    repeated = replace(facts, deviations=facts.deviations * 3)
    assert f"{len(happenings_of(facts))} deviations recorded" in by_id(repeated)["CA-5"].because


@pytest.mark.parametrize(
    ("verdict", "sends", "is_tested"),
    [(Verdict.FINISHED, 1, True), (Verdict.FINISHED, 0, False), (Verdict.NOT_DONE, 1, False)],
)
def test_a_drill_of_a_planned_failover_tests_the_switchover(real, verdict, sends, is_tested):
    root = real.runs[0]
    step = replace(root.steps[0], status="succeeded", sends=sends)
    steps = tuple(replace(step, action=name) for name in (CHECKS_FAILOVER, FAILS_OVER_GROUP))
    criteria = (
        Criterion("P1", "", Holds.NOT_ASKED, NOTHING_RECOVERED),
        Criterion("D1", "", Holds.YES, "1 of 1"),
    )
    runs = (replace(root, steps=steps),)
    facts = replace(real, run_class="drill", verdict=verdict, runs=runs, criteria=criteria)
    switchover = next(each for each in supports_of(facts) if each.control.title == "Switchover")
    assert switchover.is_tested is is_tested
