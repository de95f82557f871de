"""What `recover` works on, for every mix of options, open runs and outages."""

from dataclasses import dataclass, replace
from itertools import permutations, product
from unittest.mock import Mock

import pytest

from drengine.estate.azure_resources import Consumer, FailoverGroup
from drengine.present.focus import Focus
from drengine.present.outages import KeyStoreName, OutageKind, TenantOutage
from drengine.recover.planner.choose_work import Learned, OpenRuns, Search, Wanted, choose_work
from drengine.runbook.types.plan import Plan

HSM, OTHER_HSM, VAULT = KeyStoreName("own"), KeyStoreName("other"), KeyStoreName("kv", True)
PLAN = Mock(spec=Plan)


def outage(kind, store, consumer, **more):
    resource = Consumer(f"/{consumer}", "type", consumer, "rg", "westeurope", "sub", "")
    return TenantOutage(kind, store, (resource,), **more)


def lost_primary(store, secondary, **more):
    group = FailoverGroup("/fog", f"fog-{secondary}", "rg", "", "Secondary", "", "/gone", secondary)
    return outage(OutageKind.NO_PRIMARY, store, secondary, group=group, **more)


OUTAGES = (
    outage(OutageKind.NO_KEY, HSM, "disk"),
    outage(OutageKind.SILENT_STORE, HSM, "mi-a"),
    outage(OutageKind.NO_KEY, VAULT, "storage"),
    outage(OutageKind.SILENT_STORE, VAULT, "mi-b"),
    outage(OutageKind.NO_KEY, OTHER_HSM, "mi-c", is_elsewhere=True),
    outage(OutageKind.NO_KEY, KeyStoreName(), "mi-d"),
    lost_primary(VAULT, "mi-b"),
    lost_primary(KeyStoreName(), "mi-e"),
    lost_primary(OTHER_HSM, "mi-f", is_elsewhere=True),
)
OPTIONS = (
    Wanted(),
    Wanted(is_plain=False),  # --hsm, or another --way
    Wanted(is_plain=False, is_new=True),
    Wanted("named", is_plain=False),
    Wanted(is_failover=True, is_plain=False),
    Wanted("named", is_failover=True, is_plain=False),
)
BY_RUNS = (Learned.NOTHING_YET, Learned.NO_WORK)
SEARCHING = (Learned.NO_INSTANCE_DOWN, Learned.NO_LOST_HSM)
BESIDE_A_STORE = (Learned.FAILOVER_WANTED, Learned.RECOVERY_ENDED, Learned.NOTHING_STARTED)


@dataclass(frozen=True)
class Row:
    learned: Learned
    wanted: Wanted
    runs: OpenRuns
    outages: tuple[TenantOutage, ...]
    focus: Focus

    def choose(self):
        return choose_work(
            self.learned, wanted=self.wanted, runs=self.runs, outages=self.outages, focus=self.focus
        )

    @property
    def own_groups(self):
        return [outage for outage in self.outages if outage.group and not outage.is_elsewhere]

    def has_key_outage(self, group):
        return any(row.consumers == group.consumers and not row.group for row in self.outages)


def list_rows():
    all_runs = [OpenRuns(*values) for values in product([(), ["kv"]], [(), [PLAN]], [False, True])]
    all_wanted = [replace(wanted, may_start=may) for wanted in OPTIONS for may in (False, True)]
    for learned, wanted, runs, outages in product(BY_RUNS, all_wanted, all_runs, [(), OUTAGES]):
        yield Row(learned, wanted, runs, outages, Focus())
    rankings = [ranking for count in range(4) for ranking in permutations(OUTAGES, count)]
    for learned, outages, stores in product(Learned, rankings, [(), [HSM], [VAULT]]):
        if learned not in BY_RUNS:
            yield Row(learned, Wanted(), OpenRuns(), outages, Focus(frozenset(stores)))


ROWS = list(list_rows())


def is_group(work):
    return isinstance(work, TenantOutage) and work.group is not None


def an_open_recovery_comes_before_other_open_runs(row, work):
    return not row.runs.has_recovery or work not in (VAULT, PLAN)


def a_command_that_only_plans_continues_no_failover(row, work):
    return row.wanted.may_start or work is not PLAN


def no_command_ends_idle_beside_an_open_failover(row, work):
    may_continue = row.runs.failovers and row.wanted.may_start and not row.runs.has_recovery
    return work is PLAN or not (row.learned is Learned.NO_WORK and may_continue)


def an_unused_deleted_hsm_hides_no_vault_and_no_group(row, work):
    if row.learned is not Learned.NO_INSTANCE_DOWN or not row.outages:
        return True
    first = row.outages[0]
    if first.group or first.store.is_vault:
        return work == (first if first.group else first.store)
    return work is None or not first.store.name


def a_named_store_leads_only_to_an_own_group(row, work):
    """This also shows that the command ends: it never returns to a store."""
    return row.learned in (*BY_RUNS, *SEARCHING) or work is None or work in row.own_groups


def a_working_store_hides_no_lost_primary(row, work):
    return is_group(work) or not (row.learned is Learned.NAMED_STORE_WORKS and row.own_groups)


def a_secondary_without_its_key_interrupts_nothing(row, work):
    return not (row.learned in BESIDE_A_STORE and is_group(work) and row.has_key_outage(work))


def an_old_or_declined_repair_hides_no_group_that_can_fail_over(row, work):
    if row.learned not in BESIDE_A_STORE:
        return True
    repairs = {outage.store for outage in row.outages if outage.kind is OutageKind.NO_KEY}
    if row.learned is Learned.NOTHING_STARTED and not repairs & row.focus.stores:
        return work is None  # a declined rebuild or failover isn't followed by another question
    return is_group(work) or all(map(row.has_key_outage, row.own_groups))


def with_outages(row, **changes):
    return replace(row, outages=tuple(replace(outage, **changes) for outage in row.outages))


def only_groups(row):
    return replace(row, outages=tuple(outage for outage in row.outages if outage.group))


def one_outage_per_store(row):
    return replace(row, outages=tuple({outage.store: outage for outage in row.outages}.values()))


FAULTS = {
    an_open_recovery_comes_before_other_open_runs: lambda row: replace(
        row, runs=replace(row.runs, has_recovery=False)
    ),
    a_command_that_only_plans_continues_no_failover: lambda row: replace(row, wanted=Wanted()),
    no_command_ends_idle_beside_an_open_failover: lambda row: replace(row, runs=OpenRuns()),
    an_unused_deleted_hsm_hides_no_vault_and_no_group: only_groups,
    a_named_store_leads_only_to_an_own_group: lambda row: with_outages(row, is_elsewhere=False),
    a_working_store_hides_no_lost_primary: lambda row: replace(row, outages=row.outages[:1]),
    a_secondary_without_its_key_interrupts_nothing: only_groups,
    an_old_or_declined_repair_hides_no_group_that_can_fail_over: one_outage_per_store,
}
"""Each rule, with a fault that it must see: what a careless choice would overlook in a row."""


@pytest.mark.parametrize("rule", FAULTS, ids=lambda rule: rule.__name__)
def test_every_choice_follows_the_rule(rule):
    assert [row for row in ROWS if not rule(row, row.choose())][:1] == []


@pytest.mark.parametrize("rule", FAULTS, ids=lambda rule: rule.__name__)
def test_the_rule_sees_its_planted_fault(rule):
    assert not all(rule(row, FAULTS[rule](row).choose()) for row in ROWS)


BOTH_OPEN = OpenRuns(["kv"], [PLAN])


@pytest.mark.parametrize(
    ("wanted", "runs", "work"),
    [
        (Wanted(), OpenRuns(), Search.HSM),
        (Wanted(), BOTH_OPEN, VAULT),
        (Wanted(), OpenRuns(failovers=[PLAN]), PLAN),
        (Wanted(is_plain=False), BOTH_OPEN, Search.HSM),
        (Wanted("named", is_plain=False), BOTH_OPEN, KeyStoreName("named", True)),
        (Wanted("named", is_failover=True, is_plain=False), BOTH_OPEN, Search.LOST_PRIMARY),
    ],
)
def test_options_come_first_then_open_runs_and_then_a_search(wanted, runs, work):
    assert choose_work(Learned.NOTHING_YET, wanted=wanted, runs=runs) == work


@pytest.mark.parametrize(
    ("outages", "work"),
    [
        (OUTAGES, VAULT),  # the first two are of the HSM that was just examined
        (OUTAGES[4:], OUTAGES[4]),
        (OUTAGES[5:], OUTAGES[6]),  # the first has no store
        (OUTAGES[:2], None),
    ],
)
def test_a_search_without_result_takes_the_most_urgent_other_outage(outages, work):
    focus = Focus(frozenset([HSM]))
    assert choose_work(Learned.NO_LOST_HSM, outages=outages, focus=focus) == work
