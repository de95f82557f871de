"""What a follow-up run does about a difference, in every history of an incident.

A row tells a story, from which `describe` builds what the runs would know. The rules are about the
story, and not about that record.
"""

from collections.abc import Callable
from dataclasses import replace
from itertools import permutations, product
from typing import NamedTuple

import pytest

from drengine.estate.differences.decide_follow_up import (
    Caveat,
    DifferenceKind,
    FollowUpDecision,
    Handling,
    KnownDifference,
    RoleLoss,
    Sighting,
    decide_follow_up,
)

LOCAL, AZURE = DifferenceKind.MISSING_LOCAL_ROLE, DifferenceKind.MISSING_AZURE_ROLE
RESOURCE = DifferenceKind.MISSING_RESOURCE
RECOVERY_MS, FOLLOW_UP_MS, SECOND_BACKUP_MS, SECOND_LOSS_MS = 100, 200, 250, 300


class Row(NamedTuple):
    """One history.

    Attributes:
        order: the inventory that shows the difference, the backup and the loss, the oldest first.
        backup: `none` after an undelete, and `no loss` after a repair.
        is_supplied: a person has supplied the inventory, so its time isn't kept.
        later_inventory: another one, taken just after the first, has the estate as it is now.
        earlier: what the first follow-up run did; empty if this is the first.
        second: the incident that came before this follow-up run, if any.
        accepted: `now` by this run's input, or `earlier` by that of the first.
        is_deleters: the role belongs to whoever deleted the HSM.
    """

    kind: DifferenceKind
    order: tuple[str, ...]
    backup: str
    is_supplied: bool
    later_inventory: bool
    earlier: str
    second: str
    accepted: str
    is_deleters: bool

    def time_of(self, event: str) -> int:
        return 10 * (1 + self.order.index(event))

    def is_before(self, first: str, second: str) -> bool:
        return self.time_of(first) < self.time_of(second)

    @property
    def gives_access(self) -> bool:
        return self.kind in (LOCAL, AZURE)


ROWS = [
    row
    for row in map(
        Row._make,
        product(
            DifferenceKind,
            permutations(("inventory", "backup", "loss")),
            ("dated", "undated", "none", "no loss"),
            (False, True),
            (False, True),
            ("", "waited at its gate", "left it", "restored it", "is unreadable"),
            ("", "repair", "rebuild"),
            ("", "now", "earlier"),
            (False, True),
        ),
    )
    if not row.is_supplied or (row.kind is AZURE and row.is_before("inventory", "loss"))
    if row.backup != "no loss" or (row.gives_access and row.second != "rebuild")
    if not row.is_deleters or row.kind is AZURE
    if row.earlier or row.accepted != "earlier"
    if row.gives_access or row.earlier != "restored it"
]


def describe(row: Row) -> KnownDifference:
    sightings = [] if row.is_supplied else [Sighting(row.time_of("inventory"), is_assigned=True)]
    if row.later_inventory:
        sightings.append(Sighting(row.time_of("inventory") + 1, is_assigned=False))
    sightings.append(Sighting(RECOVERY_MS + 1, is_assigned=False))  # the closing inventory
    if row.earlier == "restored it":
        sightings.append(Sighting(FOLLOW_UP_MS, is_assigned=True))
    backup_ms = row.time_of("backup") if row.backup == "dated" else None
    losses = [RoleLoss(row.time_of("loss"), RECOVERY_MS, row.backup != "none", backup_ms)]
    if row.backup == "no loss":
        losses = []
    if row.second == "rebuild":
        losses.insert(0, RoleLoss(SECOND_LOSS_MS, SECOND_LOSS_MS + 1, True, SECOND_BACKUP_MS))
    return KnownDifference(
        row.kind,
        sightings,
        losses,
        was_left=row.earlier == "left it",
        was_accepted=row.accepted == "earlier",
        has_unread_run=row.earlier == "is unreadable",
        is_deleters=row.is_deleters,
    )


Decide = Callable[[Row], FollowUpDecision]


def decide(row: Row) -> FollowUpDecision:
    return decide_follow_up(describe(row), is_accepted=row.accepted == "now")


def restores(row: Row, decide: Decide) -> bool:
    return decide(row).handling is Handling.RESTORE


def is_taken_by_first_loss(row: Row) -> bool:
    """Whether no run has assigned the role again, so that only the first loss can explain it."""
    return row.gives_access and row.earlier != "restored it"


def only_this_runs_input_accepts(row: Row, decide: Decide) -> bool:
    return (decide(row).handling is Handling.ACCEPT) == (row.accepted == "now")


def no_run_restores_a_key(row: Row, decide: Decide) -> bool:
    return row.kind is not DifferenceKind.KEY_VERSION or not restores(row, decide)


def no_access_that_a_newer_backup_lacks(row: Row, decide: Decide) -> bool:
    is_newer = row.backup == "dated" and row.is_before("inventory", "backup")
    is_lacking = row.second == "rebuild" or (is_newer and is_taken_by_first_loss(row))
    return not (row.kind is LOCAL and is_lacking and restores(row, decide))


def no_access_that_a_newer_inventory_lacks(row: Row, decide: Decide) -> bool:
    return not (is_taken_by_first_loss(row) and row.later_inventory and restores(row, decide))


def no_access_if_the_backup_may_be_newer(row: Row, decide: Decide) -> bool:
    return not (row.kind is LOCAL and row.backup == "undated" and restores(row, decide))


def no_access_by_an_inventory_from_after_the_loss(row: Row, decide: Decide) -> bool:
    is_late = is_taken_by_first_loss(row) and row.is_before("loss", "inventory")
    return not (is_late and restores(row, decide))


def no_access_that_was_removed_after_the_recovery(row: Row, decide: Decide) -> bool:
    return not (row.earlier == "restored it" and row.second != "rebuild" and restores(row, decide))


def no_access_after_a_mere_repair(row: Row, decide: Decide) -> bool:
    return not (row.backup == "no loss" and restores(row, decide))


def what_was_left_to_a_person_stays_so(row: Row, decide: Decide) -> bool:
    return not (row.earlier == "left it" and restores(row, decide))


def what_was_accepted_is_not_restored(row: Row, decide: Decide) -> bool:
    return not (row.accepted and restores(row, decide))


def an_unreadable_run_proves_nothing(row: Row, decide: Decide) -> bool:
    return not (row.gives_access and row.earlier == "is unreadable" and restores(row, decide))


def a_withheld_item_says_why(row: Row, decide: Decide) -> bool:
    is_withheld = row.kind in (LOCAL, AZURE, RESOURCE) and decide(row).handling is Handling.TASK
    return not is_withheld or decide(row).caveat is not None


def a_task_keeps_its_caveat(row: Row, decide: Decide) -> bool:
    caveat = decide(row._replace(earlier="", second="", accepted="")).caveat
    is_still_missing = row.earlier != "restored it" and row.accepted != "now"
    if caveat is Caveat.UNDATED_BACKUP and row.second == "rebuild":
        caveat = Caveat.NEWER_BACKUP  # the second backup is known to be
    return not (caveat and is_still_missing) or decide(row).caveat is caveat


def no_azure_role_for_whoever_deleted_the_hsm(row: Row, decide: Decide) -> bool:
    return not (row.is_deleters and restores(row, decide))


def what_only_the_loss_took_is_restored(row: Row, decide: Decide) -> bool:
    if row.accepted or row.earlier not in ("", "waited at its gate") or row.backup == "no loss":
        return True
    is_last_record = row.is_before("inventory", "loss") and not row.later_inventory
    is_older = row.backup == "dated" and row.is_before("backup", "inventory")
    is_due = {
        RESOURCE: True,
        AZURE: is_last_record and not row.is_deleters,
        LOCAL: is_last_record and (is_older or row.backup == "none") and row.second != "rebuild",
    }
    return not is_due.get(row.kind) or restores(row, decide)


def forgetting(**members: object) -> Decide:
    """Return a decision that gets wrong members of the difference."""
    return lambda row: decide_follow_up(
        replace(describe(row), **members), is_accepted=row.accepted == "now"
    )


def misreading(change: Callable[[KnownDifference], KnownDifference]) -> Decide:
    return lambda row: decide_follow_up(change(describe(row)), is_accepted=row.accepted == "now")


def with_losses(**members: object) -> Decide:
    return misreading(
        lambda known: replace(known, losses=[loss._replace(**members) for loss in known.losses])
    )


def keeping_sightings(is_kept: Callable[[Sighting], bool]) -> Decide:
    return misreading(
        lambda known: replace(known, sightings=list(filter(is_kept, known.sightings)))
    )


def knowing_only_the_last_incident(row: Row) -> FollowUpDecision:
    """Decide as release 0.8.0 did after a repair: without the rebuild's backup."""
    return with_losses(has_backup=False, backup_ms=None)(row) if row.second else decide(row)


RULES: dict[Callable[[Row, Decide], bool], Decide] = {
    only_this_runs_input_accepts: lambda row: decide_follow_up(describe(row)),
    no_run_restores_a_key: forgetting(kind=RESOURCE),
    no_access_that_a_newer_backup_lacks: knowing_only_the_last_incident,
    no_access_that_a_newer_inventory_lacks: keeping_sightings(lambda seen: seen.is_assigned),
    no_access_if_the_backup_may_be_newer: with_losses(backup_ms=1),
    no_access_by_an_inventory_from_after_the_loss: with_losses(began_ms=RECOVERY_MS),
    no_access_that_was_removed_after_the_recovery: keeping_sightings(
        lambda seen: seen.at_ms < RECOVERY_MS
    ),
    no_access_after_a_mere_repair: forgetting(losses=[RoleLoss(RECOVERY_MS, RECOVERY_MS)]),
    what_was_left_to_a_person_stays_so: forgetting(was_left=False),
    what_was_accepted_is_not_restored: forgetting(was_accepted=False),
    an_unreadable_run_proves_nothing: forgetting(has_unread_run=False),
    a_withheld_item_says_why: lambda row: decide(row)._replace(caveat=None),
    a_task_keeps_its_caveat: knowing_only_the_last_incident,
    no_azure_role_for_whoever_deleted_the_hsm: forgetting(is_deleters=False),
    what_only_the_loss_took_is_restored: forgetting(losses=()),
}
"""Each rule, and a faulty decision that it must notice."""


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_the_rule_holds_in_every_history(rule):
    assert [row for row in ROWS if not rule(row, decide)][:5] == []


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_each_rule_notices_its_fault(rule):
    assert not all(rule(row, RULES[rule]) for row in ROWS)


def test_the_table_reaches_every_caveat():
    assert {decide(row).caveat for row in ROWS} == {None, *Caveat}
