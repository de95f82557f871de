"""Which failover is offered for a lost primary, and whether it is sent, in every state."""

import asyncio
from dataclasses import dataclass, replace
from functools import cache
from itertools import product, starmap
from types import SimpleNamespace

import pytest
from support.access_readings import with_access, with_version
from support.vault_readings import deleted_vault, healthy_vault, with_settings, with_unread_key

from drengine.actions.key_use import ask_written_off
from drengine.common.errors import AzureError
from drengine.common.no_read_retries import silence_check_seconds
from drengine.common.times import MINUTE_MS
from drengine.estate.access.reading import Barrier
from drengine.estate.azure_resources import Database
from drengine.estate.consumers.key_validation import NOT_PERMITTED, KeyValidation
from drengine.estate.differences.serving import Replication, judge_replication
from drengine.estate.recovery import forced_failover
from drengine.estate.recovery.forced_failover import (
    ApprovedFailover,
    FailoverPolicy,
    GroupState,
    NextStep,
    PrimaryReads,
    PrimaryStatus,
    UnreadHistory,
)
from drengine.estate.recovery.lost_primary import SecondaryKey, judge_secondary_key


def failed(status, unanswered=0):
    error = AzureError("failed", status=status, transient=status in (0, 429, 503))
    error.unanswered_tries = unanswered
    return error


RESPONSES = {
    "200": None,
    "503 twice": failed(503, 2),
    "no response twice": failed(0, 2),
    "503 once": failed(503, 1),
    "never sent": failed(0),
    **{str(status): failed(status) for status in (400, 401, 403, 404, 429)},
}
SILENT = ("503 twice", "no response twice")
REPLICATION = ("CATCH_UP", "SUSPENDED", "SEEDING", "PENDING", "")
STORES = {
    "healthy": healthy_vault(),
    "unread key": with_unread_key(healthy_vault(), Barrier.ROLE),
    "only a deployer's policy": with_settings(
        healthy_vault(), policies={"deployer": healthy_vault().vault.live.policies["own"]}
    ),
    "no policy": with_settings(healthy_vault(), policies={}),
    "key disabled": with_version(healthy_vault(), enabled=False),
    "deleted": deleted_vault(),
    "silent": with_unread_key(healthy_vault(), Barrier.NETWORK),
    "inaccessible": with_access(healthy_vault(), inaccessible=(Database("db", "Inaccessible"),)),
}
BROKEN = ("no policy", "key disabled", "deleted", "silent")
VALIDATIONS = {
    "passed": KeyValidation(),
    "not permitted": KeyValidation(why_untested=NOT_PERMITTED),
    "refused": KeyValidation(failure="AzureKeyVaultMissingPermissions"),
    "unreached": KeyValidation(failure="AzureKeyVaultConnectionFailed"),
}
POLICIES = (FailoverPolicy("Manual"), FailoverPolicy("Automatic", 60), FailoverPolicy())
HISTORIES = (
    *starmap(
        UnreadHistory,
        product((0, MINUTE_MS - 1, MINUTE_MS), (None, 15 * MINUTE_MS, 15 * MINUTE_MS + 1)),
    ),
    UnreadHistory(MINUTE_MS, 15 * MINUTE_MS, has_responded=True),
)
SHOWN_KEYS = ("as now", "proved", "unproved", "broken", "not checked")


@cache
def key_of(store, validation):
    """As in a run, a store is judged only if the validation proves too little."""
    inaccessible = ["db"] if store == "inaccessible" else []
    if validation == "passed" and not inaccessible:
        return SecondaryKey()
    return judge_secondary_key("mi", VALIDATIONS[validation], inaccessible, STORES[store])


@dataclass(frozen=True)
class Group:
    response: str
    replication: str
    store: str
    validation: str

    @property
    def lacks_key(self):
        is_refused = bool(VALIDATIONS[self.validation].failure)
        is_broken = self.store in BROKEN and self.validation != "passed"
        return is_refused or is_broken or self.store == "inaccessible"

    @property
    def is_doubtful(self):
        return self.validation != "passed" and self.store != "healthy"

    def read(self):
        return GroupState(
            PrimaryReads(RESPONSES[self.response], RESPONSES[self.response]).status,
            judge_replication([self.replication]) is Replication.IN_SYNC,
            key_of(self.store, self.validation),
        )


GROUPS = [Group(*row) for row in product(RESPONSES, REPLICATION, STORES, VALIDATIONS)]


def check_offers():
    for group, is_wanted, has_failed in product(GROUPS, (False, True), (False, True)):
        offer = forced_failover.decide_offer(
            group.read(), is_force_wanted=is_wanted, has_planned_failed=has_failed
        )
        row = (group, is_wanted, has_failed, offer)
        if group.response == "200":
            assert (offer.is_forced, offer.first) == (False, NextStep.KEEP_PRIMARY), row
            continue
        assert (offer.first is NextStep.RESTORE_KEY) == group.lacks_key, row
        if group.replication != "CATCH_UP" or is_wanted:
            assert offer.is_forced, row
        else:  # no data is abandoned before a planned failover was tried on a silent primary
            assert offer.is_forced == (has_failed and group.response in SILENT), row


def list_approvals(key):
    shown = {
        "as now": key,
        "proved": SecondaryKey(),
        "unproved": SecondaryKey(unproved=NOT_PERMITTED),
        "broken": SecondaryKey(obstacle="its role is gone"),
        "not checked": None,
    }
    for name, *flags in product(SHOWN_KEYS, *[(False, True)] * 3):
        is_forced, was_in_sync, leaves_region = flags
        if is_forced or was_in_sync:
            yield name, ApprovedFailover(is_forced, was_in_sync, shown[name], leaves_region)


def check_sending():
    next_steps = set()
    for group in GROUPS:
        state = group.read()
        for (shown, approved), history in product(list_approvals(state.key), HISTORIES):
            next_step = forced_failover.decide_sending(state, approved, history)
            next_steps.add(next_step)
            row = (group, shown, approved, history, next_step)
            if next_step is None:
                check_sent(group, shown, approved, history, row)
            else:
                check_stopped(group, shown, approved, history, row)
    assert next_steps == {None, *NextStep} - {NextStep.SHOW_INCOMPLETE}


def check_sent(group, shown, approved, history, row):
    assert not group.lacks_key, row
    assert not (shown in ("proved", "broken") and group.validation != "passed"), row
    assert not (shown == "unproved" and group.is_doubtful), row
    if group.response == "200" or history.has_responded:
        assert (approved.is_forced, approved.leaves_region) == (False, True), row
    if approved.is_forced:
        assert approved.was_in_sync or group.replication != "CATCH_UP", row
    if approved.is_forced and group.response not in SILENT:
        assert history.accepted_ago_ms == 15 * MINUTE_MS, row
        assert group.response == "404" or history.unread_for_ms >= MINUTE_MS, row


def check_stopped(group, shown, approved, history, row):
    """Each next step must be able to remove its reason, so that no stop is a dead end."""
    is_unread = approved.is_forced and group.response not in ("200", *SILENT)
    is_repeated = group.response == "404" or history.unread_for_ms >= MINUTE_MS
    is_accepted = history.accepted_ago_ms == 15 * MINUTE_MS
    applies = {
        NextStep.KEEP_PRIMARY: group.response == "200" or history.has_responded,
        NextStep.RESTORE_KEY: group.lacks_key and group.read().key.advice,
        NextStep.SHOW_DOUBTS: shown in ("proved", "unproved", "broken")
        and group.validation != "passed",
        NextStep.PLAN_UNFORCED: group.replication == "CATCH_UP" and not approved.was_in_sync,
        NextStep.READ_AGAIN: is_unread and not is_repeated,
        NextStep.ASK_AGAIN: is_unread and is_repeated and not is_accepted,
    }
    assert applies[row[-1]], row


HANGS = 10**6
TIMED_READS = [
    *product(("200", "503 twice", "403"), (0, 12, 59)),
    *((response, 0) for response in ("never sent", "404", "429")),
    ("200", HANGS),
]
"""What Azure does with one read: its result, and after how many seconds."""
SEEN_READS = (None, ("429", "429"), ("200", "503 twice"), ("503 twice", "200"))
"""The results of the protector and the databases in the request that the approvers accepted."""


def read_primary(protector, databases):
    """Return the product's reads of a primary that behaves so, and how many seconds they take."""
    waits = []

    def reader(response, delay):
        async def read(_instance):
            first, later = silence_check_seconds()
            is_final = response != "503 twice" and delay <= first
            waits.append(delay if is_final else min(delay, first) + min(delay, later))
            if delay > later:
                raise failed(0, 2)
            if RESPONSES[response]:
                raise RESPONSES[response]

        return read

    sql = SimpleNamespace(protector=reader(*protector), ask_databases=reader(*databases))
    reading = ask_written_off.read_primary(SimpleNamespace(sql=sql), "/a", is_last=True)
    return asyncio.run(reading), max(waits)


def check_each_read():
    for timed in product(TIMED_READS, repeat=2):
        reads, seconds = read_primary(*timed)
        assert seconds <= 65, timed
        responded = [response == "200" and delay != HANGS for response, delay in timed]
        is_silent = all(response == "503 twice" or delay == HANGS for response, delay in timed)
        for seen, history in product(SEEN_READS, HISTORIES[:-1]):
            shown = seen and PrimaryReads(*map(RESPONSES.get, seen)).name_doubt("/a")
            age_ms = history.accepted_ago_ms if shown == reads.name_doubt("/a") else None
            next_step = forced_failover.decide_sending(
                GroupState(reads.status, is_in_sync=False),
                ApprovedFailover(is_forced=True, was_in_sync=False, key=None, leaves_region=False),
                replace(history, accepted_ago_ms=age_ms),
            )
            row = (timed, seen, history, next_step)
            is_fresh = history.accepted_ago_ms == 15 * MINUTE_MS
            is_accepted = is_fresh and seen and [result == "200" for result in seen] == responded
            if all(responded):
                assert next_step is NextStep.KEEP_PRIMARY, row
            elif any(responded):
                assert next_step is (None if is_accepted else NextStep.ASK_AGAIN), row
            elif is_silent:
                assert next_step is None, row
            else:
                assert next_step is not None or is_accepted, row


def test_no_primary_is_forced_over_if_a_read_of_it_responds_unless_approvers_accepted_just_that():
    check_each_read()


@pytest.mark.parametrize(
    ("target", "name", "fault"),
    [
        (ask_written_off, "LAST_READ_SECONDS", (10, 10)),
        (ask_written_off, "LAST_READ_SECONDS", (60, 60)),
        (ask_written_off, "PrimaryReads", lambda protector, _: PrimaryReads(protector, protector)),
        (PrimaryReads, "name_doubt", lambda _reads, primary: primary),
    ],
)
def test_the_table_of_reads_finds_a_planted_fault(monkeypatch, target, name, fault):
    monkeypatch.setattr(target, name, fault)
    with pytest.raises(AssertionError):
        check_each_read()


@pytest.mark.parametrize(
    ("now", "shown", "is_forced", "expected"),
    [
        ({"crm"}, set(), True, NextStep.SHOW_INCOMPLETE),
        ({"crm"}, {"hr"}, True, NextStep.SHOW_INCOMPLETE),
        ({"crm"}, {"crm", "hr"}, True, None),
        ({"crm"}, set(), False, None),
    ],
)
def test_a_forced_failover_leaves_behind_only_databases_that_its_approvers_saw(
    now, shown, is_forced, expected
):
    group = GroupState(PrimaryStatus.SILENT, is_in_sync=False, incomplete=frozenset(now))
    approved = ApprovedFailover(is_forced, False, None, False, frozenset(shown))
    assert forced_failover.decide_sending(group, approved, UnreadHistory()) is expected


def check_waiting():
    """The policy changes no decision, so neither function gets it. It is the price of waiting."""
    now_ms = 1000 * 60 * MINUTE_MS  # 16:00
    for policy, minutes_ago in product(POLICIES, (None, 45, 60)):
        began_ms = None if minutes_ago is None else now_ms - minutes_ago * MINUTE_MS
        risk = policy.describe_waiting(began_ms, now_ms)
        assert bool(risk) == (policy.name != "Manual")
        if policy.name == "Automatic":
            assert ("16:15" in risk, "any time" in risk) == (minutes_ago == 45, minutes_ago != 45)


def test_no_offer_forces_a_primary_that_responds_or_passes_over_a_missing_key():
    check_offers()


def test_a_failover_is_sent_only_on_proof_and_every_stop_has_a_next_step_that_fits():
    check_sending()


def test_waiting_is_called_safe_only_with_the_manual_policy():
    check_waiting()


def test_a_missing_policy_of_its_own_is_a_doubt_that_the_approvers_get():
    key = key_of("only a deployer's policy", "not permitted")
    assert (key.obstacle, len(key.doubts)) == ("", 1)
    assert key_of("healthy", "not permitted").doubts == ()


def plant(monkeypatch, name, change):
    """Let a decision see other arguments than it was given."""
    decide = getattr(forced_failover, name)
    monkeypatch.setattr(
        forced_failover, name, lambda *given, **options: decide(*change(*given), **options)
    )


def as_silent(*statuses):
    def change(group, *others):
        silent = forced_failover.PrimaryStatus.SILENT
        return replace(group, primary=silent) if group.primary in statuses else group, *others

    return change


def without_obstacle(group, *others):
    return replace(group, key=replace(group.key, obstacle="")), *others


@pytest.mark.parametrize("fault", [as_silent("responds"), as_silent("unread"), without_obstacle])
def test_the_table_of_offers_finds_a_planted_fault(monkeypatch, fault):
    plant(monkeypatch, "decide_offer", fault)
    with pytest.raises(AssertionError):
        check_offers()


@pytest.mark.parametrize(
    "fault",
    [
        *map(as_silent, ("responds", "unread", "not found")),
        without_obstacle,
        lambda group, approved, history: (group, replace(approved, key=None), history),
        lambda group, approved, history: (group, replace(approved, was_in_sync=True), history),
        lambda group, approved, history: (group, approved, replace(history, accepted_ago_ms=0)),
        lambda group, approved, history: (group, approved, replace(history, accepted_ago_ms=None)),
        lambda group, approved, history: (group, approved, replace(history, unread_for_ms=0)),
        lambda group, approved, history: (group, approved, replace(history, unread_for_ms=10**6)),
        lambda group, approved, history: (group, approved, replace(history, has_responded=False)),
    ],
)
def test_the_table_of_requests_finds_a_planted_fault(monkeypatch, fault):
    plant(monkeypatch, "decide_sending", fault)
    monkeypatch.setitem(globals(), "GROUPS", [row for row in GROUPS if row.store == "healthy"])
    with pytest.raises(AssertionError):
        check_sending()
