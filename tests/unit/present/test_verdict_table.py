"""Every state of a consumer gets a true verdict, and every display agrees with it.

The rules compare with what a row says is true, and with what its reads can prove.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from types import SimpleNamespace

import pytest
from support import verdict_table as table
from support.verdict_table import Row

from drengine.actions.consumers.has_key import KeyStateReader
from drengine.actions.vault_repair import prove_vault
from drengine.cli.recover import saved_result
from drengine.cli.recover.chain_screen import describe_outage
from drengine.common.addresses import NamedKeyStore
from drengine.estate.access import judge_consumer
from drengine.estate.access.key_state import HsmRoster, KeyState
from drengine.estate.access.verdict import ConsumerVerdict, HasKey, KeyStatus
from drengine.estate.consumers import kinds
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.recovery import lost_primary
from drengine.estate.recovery.rows import Health, ResourceRow
from drengine.present import outages
from drengine.present.outages import OutageKind
from drengine.present.verdicts import find_verdicts
from drengine.protect.alarm import judge as alarm_judge
from drengine.protect.alarm.judge import AlarmUpdate
from drengine.protect.alarm.state import AlarmState
from drengine.protect.probe import chains
from drengine.protect.probe.consumer_keys import WatchedConsumer
from drengine.protect.probe.state import ProbeReading
from drengine.protect.scan.findings import Level
from drengine.protect.scan.result import ScanResult, judge_tenant
from drengine.recover.planner import options
from drengine.runs.status.overview import Overview

ROWS = table.list_rows()
HSM = NamedKeyStore("contoso", "managedhsm.azure.net")
EVIDENCE = judge_consumer._Evidence


@dataclass
class Seen:
    """What drengine makes of a row."""

    row: Row

    def __post_init__(self):
        self.tenant = table.read_tenant(self.row)
        self.diagnosis = self.tenant.stores[0].diagnosis
        self.chain = self.diagnosis.chains[0]
        self.verdicts = find_verdicts(self.tenant)
        self.verdict = self.verdicts[self.row.consumer_id.lower()]
        self.outages = outages.list_outages(self.tenant)

    def is_in(self, kind: OutageKind, consumer_id: str = "") -> bool:
        ids = (name for row in self.outages if row.kind is kind for name in row.resource_ids)
        return (consumer_id or self.row.consumer_id) in ids

    @cached_property
    def result(self) -> ScanResult:
        return judge_tenant(self.tenant, only_outages=True)

    @cached_property
    def unread(self) -> list[str]:
        return outages.list_unread(self.tenant)


def list_proved_faults(row: Row) -> Iterator[str]:
    """Yield the faults that the reads which succeed are enough to prove."""
    has_store = row.unread != "store" and "store deleted" not in row.faults
    is_inside = not row.barrier and "store deleted" not in row.faults
    has_keys = is_inside and row.unread != "keys"
    has_roles = row.unread != "roles" and (is_inside if row.store == "hsm" else has_store)
    may_survive_expiry = row.service in (kinds.STORAGE_ACCOUNT, table.MENTION)
    needs_trust = row.service not in (table.EVENT_HUBS, *table.WITHOUT_IDENTITY)
    proved = {
        "store deleted": row.unread != "store",
        "identity deleted": row.unread != "identity",
        "role removed": has_roles and row.service not in table.WITHOUT_IDENTITY,
        "firewall closed": has_store and needs_trust,
        "key disabled": has_keys,
        "key deleted": has_keys,
        "key expired": has_keys and not may_survive_expiry,
    }
    return (fault for fault in row.faults if proved.get(fault))


def is_proved_down(row: Row) -> bool:
    return any(list_proved_faults(row)) or (row.is_down and row.unread != "consumer")


def a_broken_consumer_is_never_called_working(seen: Seen) -> bool:
    return not (seen.verdict.has_key and (seen.row.faults or seen.row.is_down))


def a_healthy_consumer_is_never_called_broken(seen: Seen) -> bool:
    row, neighbour = seen.row, seen.verdicts[table.NEIGHBOUR.lower()]
    if neighbour.is_outage and set(row.faults).isdisjoint(table.SHARED_FAULTS):
        return False
    return bool(row.faults or row.is_down) or not (seen.verdict.is_outage or seen.outages)


def a_healthy_consumer_that_was_read_is_called_working(seen: Seen) -> bool:
    row = seen.row
    return bool(row.faults or row.is_down or row.unread != "nothing") or seen.verdict.has_key


def a_failed_read_hides_no_outage_that_the_others_prove(seen: Seen) -> bool:
    return not is_proved_down(seen.row) or seen.is_in(OutageKind.NO_KEY)


def an_outage_that_no_read_proves_is_not_called_all_clear(seen: Seen) -> bool:
    row = seen.row
    was_provable = is_proved_down(replace(row, unread="nothing"))
    return not was_provable or bool(seen.is_in(OutageKind.NO_KEY) or seen.unread)


def a_silent_store_is_an_outage_beside_any_other_and_after_any_acceptance(seen: Seen) -> bool:
    is_silent = "store silent" in seen.row.faults and seen.row.unread != "keys"
    everyone = [seen.row.consumer_id.lower(), table.NEIGHBOUR.lower()]
    accepted = outages.list_outages(seen.tenant, everyone) if seen.outages else []
    has_outage = seen.is_in(OutageKind.SILENT_STORE, table.NEIGHBOUR)
    problems = (row.problem for row in seen.outages if row.kind is OutageKind.SILENT_STORE)
    if seen.verdict.lacks_key and any("shop" in problem for problem in problems):
        return False  # it has no cached key
    expected = [OutageKind.SILENT_STORE] if is_silent else []
    return has_outage == is_silent and [outage.kind for outage in accepted] == expected


def only_a_consumer_without_any_fault_is_left_to_heal(seen: Seen) -> bool:
    row, is_healing = seen.row, seen.verdict.status is KeyStatus.HEALING
    may_heal = row.is_down and row.service in table.WITH_STATE and not row.faults
    return is_healing == may_heal if row.unread == "nothing" else may_heal or not is_healing


def reaching_the_key_and_being_online_are_two_facts(seen: Seen) -> bool:
    row, verdict = seen.row, seen.verdict
    is_shown = row.is_down and row.unread != "consumer"
    names = ("orders",) if is_shown and row.service in table.WITH_DATABASES else ()
    if verdict.inaccessible != names or (is_shown and verdict.status is KeyStatus.CACHED_KEY):
        return False
    if any(list_proved_faults(row)):
        return verdict.reaches_key is HasKey.NO
    return verdict.reaches_key is not (HasKey.YES if row.faults else HasKey.NO)


def only_sql_without_its_key_has_a_deadline(seen: Seen) -> bool:
    row = seen.row
    has_sql = row.service in table.WITH_DATABASES and seen.is_in(OutageKind.NO_KEY)
    is_dated = row.is_down or "store deleted" in list_proved_faults(row)
    deadlines = [outage.kind for outage in seen.outages if outage.deadline_ms]
    return deadlines == ([OutageKind.NO_KEY] if has_sql and is_dated else [])


def the_scan_agrees(seen: Seen) -> bool:
    result = seen.result
    (row,) = (row for row in result.dependencies if row.chain is seen.chain)
    is_any_down = any(verdict.is_outage for verdict in seen.verdicts.values())
    has_findings = bool(result.of_level(Level.BROKEN))
    is_shown = has_findings == bool(result.outages) == is_any_down
    return is_shown and row.is_affected == seen.verdict.lacks_key == seen.is_in(OutageKind.NO_KEY)


def recover_agrees(seen: Seen) -> bool:
    verdict = seen.verdict
    headline = describe_outage(SimpleNamespace(diagnosis=seen.diagnosis, in_doubt=()), "it")
    state = SimpleNamespace(diagnosis=seen.diagnosis)
    is_at_risk = seen.chain.consumer in options.AzureState.without_key.fget(state)
    # Only their dates tell an instance's new outage from an old one.
    is_undated = seen.row.service == kinds.MANAGED_INSTANCE and verdict.reaches_key is not HasKey.NO
    return ("shop" in headline) == verdict.lacks_key and (
        is_undated or is_at_risk == verdict.lacks_key
    )


def the_probe_agrees(seen: Seen) -> bool:
    """It watches the store itself apart from the chains."""
    row, reading = seen.row, seen.tenant.stores[0].in_use
    user = WatchedConsumer(seen.chain.consumer, seen.chain.consumer.key_uri, is_examined=True)
    if row.store != "hsm" or "store deleted" in row.faults:
        return True
    probe = chains.add_chains(ProbeReading(HSM.name, reading.read_ms), reading, [user], {}, ())
    return (user.id in probe.lost_consumers) == seen.verdict.lacks_key


def the_alarm_agrees(seen: Seen) -> bool:
    """A silent store waits for a second scan; a missing key is sent at once."""
    update = AlarmUpdate(AlarmState(), "scan")
    update.apply_result(seen.result, ())
    is_any_without_key = any(verdict.lacks_key for verdict in seen.verdicts.values())
    is_sent = any(message.subject.endswith(OutageKind.NO_KEY) for message in update.state.unsent)
    return is_sent == is_any_without_key


def the_gate_of_a_failover_agrees(seen: Seen) -> bool:
    """The validation was refused. The gate stops at a known failure, and shows any doubt."""
    row, reading, verdict = seen.row, seen.tenant.stores[0].in_use, seen.verdict
    if row.service != kinds.MANAGED_INSTANCE:
        return True
    alone = replace(reading, consumers=reading.consumers[:1], non_groups=("other",))
    refused = KeyValidation(why_untested="403")
    gate = lost_primary.judge_secondary_key("shop", refused, verdict.inaccessible, alone)
    if verdict.is_outage:
        return bool(gate.obstacle)
    return verdict.has_key == (not (gate.obstacle or gate.doubts))


def a_saved_result_agrees(seen: Seen) -> bool:
    rows = [ResourceRow(("shop",), (), Health.GOOD, "online")]
    saved = Overview("recovered", Health.GOOD, "", rows, {}, (), ())
    unconfirmed = saved_result.list_unconfirmed(rows, seen.tenant)
    (shown,) = saved_result.with_present(saved, rows, seen.outages, unconfirmed).rows
    if shown.health is Health.GOOD and "shop" in seen.unread:
        return False
    return (shown.health is Health.DOWN) == seen.verdict.is_outage


def a_vaults_result_agrees(seen: Seen) -> bool:
    if seen.row.store == "hsm" or seen.row.service == table.MENTION:
        return True
    if not prove_vault._is_open(seen.chain):
        return not seen.row.faults and seen.verdict.reaches_key is HasKey.YES
    answer = prove_vault._describe_open_consumer(seen.chain)["has_key"]
    if seen.row.service == kinds.MANAGED_INSTANCE and not seen.verdict.causes:
        return answer == HasKey.UNKNOWN  # its databases are counted apart
    return answer == seen.verdict.answer


def an_hsms_result_agrees(seen: Seen) -> bool:
    """It takes SQL's online databases for a link that it can't read, and asks for no silence."""
    row = seen.row
    is_read = row.service in (kinds.MANAGED_INSTANCE, kinds.SQL_SERVER)
    if row.store != "hsm" or (row.unread == "consumer" and not is_read):
        return True
    state = read_result(row)
    faults = set(list_proved_faults(row))
    if row.service == kinds.MANAGED_INSTANCE:
        faults -= {"firewall closed"}  # the run asks it for a key validation instead
    if faults or "store deleted" in row.faults or (row.is_down and row.unread != "consumer"):
        return state.answer is HasKey.NO
    if state.answer is HasKey.NO:
        return seen.verdict.lacks_key
    return is_read or state.has_key == seen.verdict.has_key


def read_result(row: Row) -> KeyState:
    homes = HsmRoster(None, (HSM,)) if "store deleted" in row.faults else HsmRoster(HSM)
    reading = table.read_store(row)
    reader = KeyStateReader(table.serve(row), homes, reading.read_ms, frozenset({"other"}))
    return asyncio.run(reader.read_consumer(reading.consumers[0].resource))


def is_always(value):
    return lambda *_: value


# Each rule, with a fault that it must notice: the object, its attribute, and the wrong value.
RULES = {
    a_broken_consumer_is_never_called_working: (EVIDENCE, "_is_shown", is_always(True)),
    a_healthy_consumer_is_never_called_broken: (EVIDENCE, "_is_store_silent", is_always(True)),
    a_healthy_consumer_that_was_read_is_called_working: (EVIDENCE, "_is_shown", is_always(False)),
    a_failed_read_hides_no_outage_that_the_others_prove: (
        EVIDENCE,
        "judge_failure",
        lambda self, unproved, judge=EVIDENCE.judge_failure: None if unproved else judge(self, ()),
    ),
    an_outage_that_no_read_proves_is_not_called_all_clear: (
        outages,
        "_is_in_doubt",
        is_always(False),
    ),
    a_silent_store_is_an_outage_beside_any_other_and_after_any_acceptance: (
        outages,
        "_list_silent_stores",
        lambda tenant, rows, find=outages._list_silent_stores: (
            () if any(row.verdict.causes for row in rows) else find(tenant, rows)
        ),
    ),
    only_a_consumer_without_any_fault_is_left_to_heal: (
        judge_consumer,
        "is_limit",
        is_always(True),
    ),
    reaching_the_key_and_being_online_are_two_facts: (EVIDENCE, "_is_running", is_always(True)),
    only_sql_without_its_key_has_a_deadline: (
        outages,
        "kind_of",
        lambda service: SimpleNamespace(auto_heals=service == kinds.MANAGED_INSTANCE),
    ),
    the_scan_agrees: (outages, "_list_missing_keys", is_always(())),
    recover_agrees: (ConsumerVerdict, "answer_without_databases", HasKey.NO),
    the_probe_agrees: (chains, "list_causes", is_always([])),
    the_alarm_agrees: (alarm_judge, "list_outages", is_always([])),
    the_gate_of_a_failover_agrees: (lost_primary, "judge_key_reads", is_always(None)),
    a_saved_result_agrees: (saved_result, "list_unread", is_always([])),
    a_vaults_result_agrees: (prove_vault, "_is_open", lambda chain: chain.verdict.is_outage),
    an_hsms_result_agrees: (KeyStateReader, "_is_on_production", is_always(False)),
}


@pytest.mark.parametrize("store", table.STORES)
@pytest.mark.parametrize("service", dict.fromkeys(row.service for row in ROWS))
def test_every_rule_holds_in_every_state(service, store):
    rows = [row for row in ROWS if (row.service, row.store) == (service, store)]
    broken = [
        (rule.__name__, seen.row, seen.verdict.status)
        for seen in map(Seen, rows)
        for rule in RULES
        if not rule(seen)
    ]
    assert (len(rows) > 40, broken) == (True, [])


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_each_rule_notices_its_fault(rule, monkeypatch):
    monkeypatch.setattr(*RULES[rule])
    assert not all(rule(Seen(row)) for row in [*ROWS[::23], *ROWS])  # a spread of them first
