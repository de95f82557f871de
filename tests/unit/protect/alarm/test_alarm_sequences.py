"""Every sequence of up to five events, judged by what a pager and a chat have received.

Sequences that lead to one situation are explored once. An event that changes Azure or the job's
options is followed by a run. A failed delivery and a kill hit the next run.
"""

import json
from dataclasses import asdict, replace
from functools import cache
from itertools import product
from typing import NamedTuple

import pytest
from support.alarm_job import Job, scan, tenant_with
from support.tenant_readings import tenant_of

from drengine.protect import incidents
from drengine.protect.alarm import judge
from drengine.protect.alarm.state import AlarmState, parse_state

pytestmark = [pytest.mark.expensive, pytest.mark.timeout(300)]

OUTAGE = "vault/kv/no-key"
FACTS = {"loss": "disabled", "second cause": "revoked", "database down": "orders"}
WORDS = {"disabled": "is disabled", "revoked": "access policy", "orders": "offline: orders"}
EVENTS = (
    *(*FACTS, "repair", "run", "failed scan", "empty scan", "--ignore"),
    *("failed delivery", "kill", "lost state", "stale state"),
)
IGNORED = (f"key-disabled:kv/tde/{'a' * 32}",)


def dump(state):
    return json.dumps(asdict(state), sort_keys=True)


EMPTY = dump(AlarmState())


class Situation(NamedTuple):
    """Azure, the job, and its receivers.

    Attributes:
        file, earlier_file: the state file, and what it held before its last change.
        read: the facts in the last scan that has read the vault.
        paged, heard: the pager's open alerts, and the facts that the chat's last message names.
        forgotten: the open alerts that a lost or stale file may lack, until a scan reads the vault.
        by_hand: those whose outage that scan didn't see any more.
    """

    facts: frozenset = frozenset()
    ignored: tuple = ()
    file: str = EMPTY
    earlier_file: str = EMPTY
    fault: str = ""
    read: frozenset = frozenset()
    paged: frozenset = frozenset()
    heard: frozenset = frozenset()
    forgotten: frozenset = frozenset()
    by_hand: frozenset = frozenset()
    has_forgotten: bool = False


class Broken(AssertionError):
    """A rule is broken."""


@cache
def run_job(file, view, ignored):
    """Return the file as saved before and after sending, and the outage's due message, if any."""
    tenant = {"failed scan": None, "empty scan": tenant_of()}.get(view, "read")
    tenant = tenant_with(*view) if tenant == "read" else tenant
    update, _ = scan(parse_state(json.loads(file)), tenant, ignored)
    if update.unconfirmed:
        update, _ = scan(update.state, tenant, ignored, update.unconfirmed)
    (message,) = [row for row in update.state.unsent if row.subject == OUTAGE] or [None]
    return dump(update.state), dump(replace(update.state, unsent=())), message


@cache
def distrust(file):
    return dump(parse_state(json.loads(file)).distrust())


def require(holds, rule):
    if not holds:
        raise Broken(rule)


def run(before, view=None):
    facts = before.read if view else before.facts
    queued, sent, message = run_job(before.file, view or facts, before.ignored)
    is_alarm = message is not None and message.status == "unusable"
    acceptable = {"disabled", "orders"} if before.ignored and "disabled" in facts else set()
    after = before._replace(fault="", read=facts, file=queued if before.fault else sent)
    if after.file != before.file:
        after = after._replace(earlier_file=before.file)
    if not view:
        by_hand = before.by_hand if facts else before.by_hand | before.forgotten
        after = after._replace(forgotten=frozenset(), by_hand=by_hand)

    if facts - before.read - (acceptable & {"orders"}):
        require(is_alarm, "a new loss is swallowed")
        is_new_alert = before.paged.isdisjoint(message.alerts)
        require(is_new_alert or before.has_forgotten, "the pager only logs a new loss")
    elif message and before.file == sent and not before.has_forgotten:
        raise Broken("a message is sent without a change")
    if message and before.fault != "failed delivery":
        text = " ".join(message.lines)
        if is_alarm:
            heard = frozenset(fact for fact, words in WORDS.items() if words in text)
            after = after._replace(paged=before.paged | {*message.alerts}, heard=heard)
        else:
            require(facts <= acceptable, "an all-clear is false")
            require(not facts or "accepted" in message.headline, "an all-clear is false")
            after = after._replace(paged=before.paged - {*message.alerts}, heard=frozenset())
    if not view and before.fault != "failed delivery":
        if facts - acceptable:
            require(after.paged and facts - acceptable <= after.heard, "an outage is swallowed")
        if not facts:
            require(after.paged <= after.by_hand, "an incident is left open")
    return after


def play(before, event):
    if event in FACTS:
        return run(before._replace(facts=before.facts | {FACTS[event]}))
    if event == "repair":
        return run(before._replace(facts=frozenset()))
    if event == "--ignore":
        return run(before._replace(ignored=() if before.ignored else IGNORED))
    if event in ("failed delivery", "kill"):
        return before._replace(fault=event)
    if event in ("lost state", "stale state"):
        file = EMPTY if event == "lost state" else distrust(before.earlier_file)
        return before._replace(file=file, forgotten=before.paged, has_forgotten=True)
    return run(before, None if event == "run" else event)


def explore(length):
    """Play each sequence, then a run and a repair. Return the number of situations."""
    run_job.cache_clear()
    distrust.cache_clear()
    first_runs = {Situation(): (), play(Situation(), "run"): ("(healthy)",)}
    seen, newest = {**first_runs}, first_runs
    for _ in range(length):
        reached = {}
        for (situation, events), event in product(newest.items(), EVENTS):
            try:
                after = play(situation, event)
                if after not in seen:
                    seen[after] = reached[after] = (*events, event)
                    play(play(after._replace(fault=""), "run"), "repair")
            except Broken as error:
                raise Broken(f"{error}: {', '.join((*events, event))}") from None
        newest = reached
    return len(seen)


def test_no_sequence_swallows_an_outage_or_has_a_false_all_clear_or_leaves_an_incident_open():
    assert explore(5) > 1000


def forget_unsent(log, reading):
    return incidents.update_log(log, replace(reading, unsent=()))


def take_unread_for_repaired(log, reading):
    return incidents.update_log(log, replace(reading, may_last=lambda *_: False))


def accept_whatever_is_wrong(_before, ignored, harms, *_):
    return dict.fromkeys(ignored, tuple(harms))


@pytest.mark.parametrize(
    ("owner", "name", "fault", "rule"),
    [
        (incidents, "_is_worse", lambda *_: False, "swallowed"),
        (incidents, "_FORGOTTEN_ALERTS", 0, "left open"),
        (incidents.IncidentLog, "distrust", lambda log: log, "swallowed|left open"),
        (judge, "update_log", forget_unsent, "only logs|left open"),
        (judge, "update_log", take_unread_for_repaired, "all-clear is false"),
        (judge, "update_acceptances", accept_whatever_is_wrong, "swallowed|all-clear is false"),
    ],
)
def test_the_table_sees_a_planted_fault(monkeypatch, owner, name, fault, rule):
    monkeypatch.setattr(owner, name, fault)
    with pytest.raises(Broken, match=rule):
        explore(5)


@pytest.mark.parametrize("failure", [tenant_with("silent"), None], ids=["silent", "unread"])
@pytest.mark.parametrize(("down", "up"), [*product((1, 2, 16), (1, 2, 14, 15, 16, 17))])
def test_responses_that_flap_send_at_most_four_messages_an_hour(failure, down, up):
    job, healthy = Job(), tenant_with()
    job.run(healthy)
    runs = (([failure] * down + [healthy] * up) * 40)[:75]
    counts = [len(job.run(tenant)) for tenant in runs]
    assert max(sum(counts[first : first + 30]) for first in range(len(counts))) <= 4
    for _ in range(16):
        job.run(healthy)
    assert job.state.log.open == {}
