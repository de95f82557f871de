"""An HSM that has taken a recorded name never counts as the recorded one."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.facts.source_hsm import hsm_facts, observe_empty_rebuild
from drengine.actions.lookup.replacement import read_replacement
from drengine.actions.rules.catalogue import RULES
from drengine.common.errors import AzureError
from drengine.common.times import instant_ms
from drengine.estate.azure_resources import DeletedHsm, HsmDeletion, HsmTrace, KeyVersion, hsm_entry
from drengine.estate.differences.replacement import (
    ReplacementHsm,
    find_unseen_replacement,
    is_marked_as_replaced,
    with_keys_found,
)
from drengine.estate.hsm.lineage import Since, backups_for, lineage_of, predecessor_tag, succession
from drengine.runbook.types.findings import Severity


def on(day: int, time: str = "00:00") -> str:
    return f"2026-11-{day:02}T{time}:00Z"


def ms(day: int) -> int:
    return instant_ms(on(day)) or 0


def folder(day: int, hsm: str = "prod") -> str:
    return f"mhsm-{hsm}-202611{day:02}12000000"


ORIGINAL = target(
    name="prod", activation_status="Active", provisioning_state="Succeeded", created_at=on(1)
)
NEW = replace(ORIGINAL, created_at=on(11), tags={})
INACTIVE = replace(NEW, activation_status="NotActivated")
RECORDED: Any = {
    "taken_at": on(10, "12:01"),
    "hsm": hsm_entry(ORIGINAL),
    "keys": [{"name": "tde", "version": "old", "kty": "RSA-HSM"}],
}
REPLACEMENT = ReplacementHsm("prod", True, ms(11), on(11), "it is not activated")
MARKED = REPLACEMENT.mark(RECORDED)
FOLDERS = [folder(day) for day in (9, 10, 11, 12, 14)]


class Keys:
    """An HSM with one version of the key `tde`. None stands for a list that is refused."""

    def __init__(self, version: str | None, deleted: list[str] | None = None) -> None:
        self.version, self.deleted = version, deleted

    async def ask(self) -> None:
        await self.key_names()

    async def key_names(self) -> list[str]:
        if self.version is None:
            raise AzureError("forbidden", status=403)
        return ["tde"]

    async def versions(self, name: str) -> list[KeyVersion]:
        return [KeyVersion(name, str(self.version), "", "", (), True, 1, 1)]

    async def deleted_key_names(self) -> list[str]:
        if self.deleted is None:
            raise AzureError("forbidden", status=403)
        return self.deleted


def read(trace: HsmTrace, keys: Keys | None = None, recorded: Any = RECORDED, **options: bool):
    cloud: Any = SimpleNamespace(hsm=lambda _: keys)
    return asyncio.run(read_replacement(cloud, trace, recorded, **options))


@pytest.mark.parametrize(
    ("hsm", "keys", "is_certain"),
    [
        (INACTIVE, Keys(None), True),
        (NEW, Keys("new", deleted=[]), True),
        (NEW, Keys("new"), False),
        (NEW, Keys(None), False),
    ],
)
def test_a_replacement_is_certain_only_with_positive_evidence(hsm, keys, is_certain):
    replacement = read(HsmTrace(hsm), keys)
    assert (replacement.is_certain, replacement.since_ms) == (is_certain, ms(11))


def test_nothing_is_read_from_an_hsm_with_the_recorded_creation_time():
    assert read(HsmTrace(ORIGINAL)) is None


def test_an_hsm_that_has_the_recorded_keys_or_is_being_undeleted_is_no_replacement():
    assert read(HsmTrace(NEW), Keys("old")) is None
    assert read(HsmTrace(replace(INACTIVE, provisioning_state="Provisioning"))) is None


def test_a_rebuild_under_the_old_name_explains_it_but_an_earlier_ones_tag_does_not():
    rebuilt = HsmTrace(replace(INACTIVE, tags=predecessor_tag("prod", ms(11))))
    assert read(rebuilt) is None
    for_the_check = read(rebuilt, Keys(None), with_rebuilds=True)
    assert (for_the_check.is_rebuild, for_the_check.is_certain) == (True, False)
    with_copied_tag = HsmTrace(replace(INACTIVE, tags=predecessor_tag("prod", ms(1))))
    assert read(with_copied_tag, Keys(None)).is_certain


def test_a_soft_deleted_hsm_is_a_replacement_only_if_a_check_has_found_that():
    deleted = HsmTrace(deleted=DeletedHsm("prod", "westeurope", on(13), on(20), False, ORIGINAL.id))
    assert read(deleted) is None
    assert read(deleted, recorded=MARKED).is_certain


def test_a_second_deletion_since_the_inventory_sets_the_backups_in_between_aside():
    only_once = HsmDeletion(ORIGINAL.id, on(13), "", earlier=(on(2),))
    assert find_unseen_replacement(only_once, RECORDED) is None
    unseen = find_unseen_replacement(replace(only_once, earlier=(on(2), on(11))), RECORDED)
    assert not unseen.is_certain
    assert backups_for("prod", FOLDERS, unseen.lineage).usable == (folder(10), folder(9))


def test_the_marked_inventory_sets_the_replacements_backups_aside():
    backups = backups_for("prod", FOLDERS, lineage_of(MARKED))
    assert backups.usable == (folder(10), folder(9))
    assert backups.set_aside == (folder(14), folder(12), folder(11))
    assert REPLACEMENT.mark(MARKED) == MARKED


@pytest.mark.parametrize("successor", ["prod", "prod-dr"])
def test_a_successor_inherits_only_the_backups_of_the_recorded_hsm(successor):
    lineage = lineage_of(MARKED) | succession(successor, "prod", ms(15))
    own = folder(16, successor)
    assert backups_for(successor, [*FOLDERS, own], lineage).usable == (own, folder(10), folder(9))


def test_an_intended_replacement_has_only_its_own_backups():
    lineage = lineage_of(MARKED) | succession("prod", "prod", ms(11), Since.STARTED)
    assert backups_for("prod", FOLDERS, lineage).usable == (folder(14), folder(12), folder(11))


def test_backups_count_again_once_the_keys_are_found_even_beside_an_older_marked_inventory():
    later = {**MARKED, "taken_at": on(14, "12:01"), "backups": [{"folder": folder(14)}]}
    found = with_keys_found(later)
    assert not is_marked_as_replaced(found)
    lineage = lineage_of(MARKED) | lineage_of(found)
    assert backups_for("prod", FOLDERS, lineage).usable == (folder(14), folder(10), folder(9))


@pytest.mark.parametrize(
    ("rule", "is_certain", "written_off", "severity"),
    [
        ("source-not-recoverable", True, "", Severity.WARN),
        ("source-not-recoverable", False, "", Severity.BLOCK),
        ("source-not-recoverable", False, "prod", Severity.WARN),
        ("source-active", True, "", Severity.BLOCK),
        ("source-active", False, "", Severity.BLOCK),
        ("source-checkable", False, "", Severity.OK),
    ],
)
def test_only_a_certain_replacement_counts_as_a_loss(rule, is_certain, written_off, severity):
    suspect = {"is_certain": is_certain, "description": "replaced", "confirmation": ""}
    source = {"name": "prod", "exists": True, "soft_deleted": None}
    source |= {"provisioning": "Succeeded", "activation": "Active"}
    facts = {"source-hsm": source, "source-suspect": suspect, "checked-suspect": suspect}
    own_work = SimpleNamespace(has_acted=lambda _: False)
    ctx: Any = SimpleNamespace(
        inputs={"written_off": written_off}, own_work=own_work, steps=(), first_outputs=lambda _: {}
    )
    assert [finding.severity for finding in RULES[rule].check(facts, ctx)] == [severity]


def test_the_guard_of_the_daily_check_passes_under_its_own_name():
    source = {"name": "prod", "exists": True, "activation": "Active"}
    facts = {"source-hsm": source, "checked-suspect": None}
    (finding,) = RULES["source-checkable"].check(facts, SimpleNamespace())
    assert (finding.rule, finding.severity) == ("source-checkable", Severity.OK)


@pytest.mark.parametrize(
    ("hsm", "severity"),
    [
        (replace(INACTIVE, tags=predecessor_tag("prod", ms(11))), Severity.WARN),
        (replace(NEW, tags=predecessor_tag("prod", ms(11))), Severity.BLOCK),
        (replace(ORIGINAL, activation_status="NotActivated"), Severity.BLOCK),
    ],
    ids=["a cancelled run's", "it may have the keys", "the recorded one"],
)
def test_only_an_empty_rebuild_under_the_old_name_allows_another_rebuild(hsm, severity):
    async def trace(*_: str) -> HsmTrace:
        return HsmTrace(hsm)

    inventory = {**RECORDED, "schema": "drengine/inventory/v1"}
    ctx = context(SimpleNamespace(hsms=SimpleNamespace(trace=trace)), inventory=inventory)
    facts = {
        "source-hsm": {**hsm_facts("prod", hsm), "soft_deleted": None},
        "source-empty-rebuild": asyncio.run(observe_empty_rebuild(ctx)),
    }

    (finding,) = RULES["source-not-recoverable"].check(facts, ctx)
    assert finding.severity is severity
