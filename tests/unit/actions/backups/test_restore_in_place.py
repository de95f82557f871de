"""A living HSM goes back to the backup from before a restore, and nobody loses a key unseen."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.action import Absent, PastRun, Present, Undecidable
from drengine.actions.backups import restore_in_place
from drengine.actions.rules.failback import can_restore_earlier_backup, keys_lost
from drengine.common.canonical_json import digest
from drengine.common.errors import AzureError, GuardError, InputError, NotAuthorized
from drengine.common.ids import RunId
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.estate.azure_resources import BlobItem, KeyVersion, NameCheck
from drengine.runbook.types.findings import Severity

ACTIVE = target(activation_status="Active")
MORNING, NOON, EVENING = (f"mhsm-target-202611180{hour}000000" for hour in (6, 8, 9))
JOB = Operation(OperationKind.HSM_JOB, "https://target.managedhsm.azure.net/job", "1")
SENT_MS = 1_794_988_800_000 + 30 * 60_000
"""Half past eight on the day of the backups."""


def key(name: str, version: str, created: int = 1) -> KeyVersion:
    kid = f"https://target.managedhsm.azure.net/keys/{name}/{version}"
    return KeyVersion(name, version, kid, "RSA-HSM", (), True, created=created)


class Azure:
    """A subscription with one living HSM, its keys, and its backups."""

    def __init__(self, *keys: KeyVersion, hsm: Any = ACTIVE, refuses: Any = None) -> None:
        self.keys_there, self.live, self.refuses = keys, hsm, refuses
        self.hsms = self.storage = self.sql = self
        self.protector_uri = ""
        self.sent: list[str] = []
        self.folders = [MORNING, NOON, EVENING]

    async def all(self) -> list[Any]:
        return [self.live] if self.live else []

    async def check_name(self, _: str) -> NameCheck:
        return NameCheck(available=True)

    async def deleted(self) -> list[Any]:
        return []

    def hsm(self, uri: str) -> Any:
        assert uri == ACTIVE.uri
        return self

    async def protector(self, instance: str) -> Any:
        assert instance == "/mi"
        return SimpleNamespace(uri=self.protector_uri)

    async def key_names(self) -> list[str]:
        if self.refuses:
            raise self.refuses
        return sorted({key.name for key in self.keys_there})

    async def versions(self, name: str) -> list[KeyVersion]:
        return [key for key in self.keys_there if key.name == name]

    async def list_folders(self, *_: Any) -> list[str]:
        return self.folders

    async def list_blobs(self, _: Any, prefix: str) -> list[BlobItem]:
        return [BlobItem(f"{prefix}blob", 10, "e")]

    async def poll(self, _: Operation) -> OperationStatus:
        return OperationStatus(OperationState.FAILED)

    async def start_restore(self, _: Any, folder: str) -> Operation:
        self.sent.append(folder)
        return JOB


def found(azure: Azure, past: Any = None, **values: Any) -> dict[str, Any]:
    asked = {"source_hsm": "target", "folder": "latest", "container_url": "https://c/x"}
    asked |= {"restored_at": None, "restored_by": ""}
    given = context(azure, values=asked | values, past_run=lambda _: past)
    return asyncio.run(restore_in_place.resolve_backup(given))


def run_that_restored(**steps: Any) -> PastRun:
    restore = SimpleNamespace(
        sends=1, refused=0, intent_at_ms=SENT_MS, before={"keys": 3}, outputs={}
    )
    taken = {name: SimpleNamespace(outputs={"folder": one}) for name, one in steps.items()}
    state = SimpleNamespace(run=RunId("r-111111111111"), steps=taken)
    return PastRun(state, {"hsm.restore": restore}, {})  # type: ignore[arg-type, dict-item]


def test_the_last_backup_from_before_the_restore_is_taken_and_no_later_one():
    facts = found(Azure(), restored_at="2026-11-18T08:30:00Z")
    assert (facts["folder"], facts["newer"]) == (NOON, [])


def test_an_older_backup_can_be_named_and_those_that_are_newer_are_told():
    facts = found(Azure(), restored_at="2026-11-18T08:30:00Z", folder=MORNING)
    assert (facts["folder"], facts["newer"]) == (MORNING, [NOON])


def test_the_journal_of_the_run_that_restored_names_its_own_backup():
    past = run_that_restored(source="mhsm-other-20261118070000", own=MORNING, later=EVENING)
    facts = found(Azure(), past, restored_by="r-111111111111")
    assert (facts["folder"], facts["keys_before"]) == (MORNING, 3)
    assert facts["restored_at"] == "2026-11-18T08:30:00.000Z"


def test_the_journal_of_a_run_on_another_hsm_is_refused():
    past = run_that_restored(own="mhsm-other-20261118070000")
    with pytest.raises(InputError, match="took no pre-restore backup of target"):
        found(Azure(), past, restored_by="r-111111111111")


@pytest.mark.parametrize(
    ("restored_at", "why"),
    [(None, "is not known"), ("2026-11-18T05:00:00Z", "no backup of target from")],
)
def test_without_a_time_or_a_backup_from_before_it_nothing_is_planned(restored_at, why):
    with pytest.raises(InputError, match=why):
        found(Azure(), restored_at=restored_at)


TAKEN = {"folder": NOON, "taken_at_ms": 100_000, "digest": "d", "blobs": 1}
KNOWN = {"keys": [key("tde", "1").to_json(), key("app", "1").to_json()]}


def seen(azure: Azure, **more: Any) -> dict[str, Any]:
    given = {"plan": {"backup": TAKEN}, "inventory": KNOWN, **more}
    return asyncio.run(restore_in_place.observe_restore_effects(context(azure, **given)))


def test_keys_that_the_backup_cannot_hold_would_be_lost_and_the_others_come_back():
    facts = seen(Azure(key("tde", "1"), key("tde", "2", created=200), key("new", "1")))
    assert (facts["would_be_lost"], facts["would_come_back"]) == (["new/1", "tde/2"], ["app/1"])


UNUSED = {"earlier-users": {"users": [], "gaps": [], "partly_lost": []}}


def judged(facts: dict[str, Any]) -> dict[Severity, str]:
    return {
        one.severity: one.message for one in keys_lost({"earlier": facts, **UNUSED}, context(None))
    }


GROUPS = [{"members": [{"id": "/mi", "protector": {"uri": key("tde", "1").kid}}]}]
"""The instance of the plan, with the protector that it had then."""


@pytest.mark.parametrize(
    "uri", [key("tde", "2").kid, key("TDE", "2").kid, key("tde", "").kid.rstrip("/")]
)
def test_a_key_that_protects_a_database_now_is_not_given_up(uri):
    azure = Azure(key("tde", "1"), key("tde", "2", created=200))
    azure.protector_uri = uri
    told = judged(seen(azure, plan={"backup": TAKEN, "groups": GROUPS}))
    assert uri in told[Severity.BLOCK]
    assert "1 of 2 key versions WOULD BE LOST: tde/2" in told[Severity.WARN]


def test_an_hsm_whose_keys_may_not_be_listed_is_told_as_not_known():
    facts = seen(Azure(refuses=AzureError("no role", status=403)))
    assert "is not known: no role" in judged(facts)[Severity.WARN]


@pytest.mark.parametrize(("hsm", "why"), [(None, "does not exist"), (target(), "is NotActivated")])
def test_only_an_active_hsm_goes_back(hsm, why):
    folder = {**TAKEN, "folder": NOON}
    facts = {"earlier": seen(Azure(hsm=hsm)), "backup-folder": folder, "external-keys": []}
    told = can_restore_earlier_backup(facts, context(None, plan={"backup": TAKEN}))
    assert [why in one.message for one in told if not one.holds] == [True]


def restore(azure: Azure, **more: Any) -> Any:
    names = digest(["other"])
    given = {"sends": 1, "intent_at_ms": 1, "before": {"keys": 1, "names": names}, **more}
    given["values"] = {"folder": NOON}
    return context(azure, inventory=KNOWN, plan={"backup": TAKEN}, **given)


def test_after_a_lost_answer_only_keys_that_changed_into_the_earlier_ones_prove_it():
    probe = restore_in_place.RESTORE_LIVING.probe
    back = Azure(key("tde", "1"), key("app", "1"))
    assert isinstance(asyncio.run(probe(restore(back))), Present)
    same = {"keys": 2, "names": digest(["app", "tde"])}
    assert isinstance(asyncio.run(probe(restore(back, before=same))), Undecidable)
    assert isinstance(asyncio.run(probe(restore(Azure(key("other", "1"))))), Undecidable)


def test_who_lost_the_right_to_list_keys_by_the_wrong_restore_can_still_go_back():
    azure = Azure(refuses=NotAuthorized("no role", status=403))
    before = asyncio.run(restore_in_place.RESTORE_LIVING.before(restore(azure)))
    assert before == {}
    found = asyncio.run(restore_in_place.RESTORE_LIVING.probe(restore(azure, before=before)))
    assert isinstance(found, Undecidable)


def test_a_restore_that_failed_and_changed_no_key_can_be_sent_again():
    azure = Azure(key("other", "1"))
    azure.operations = SimpleNamespace(poll=azure.poll)
    assert isinstance(
        asyncio.run(restore_in_place.RESTORE_LIVING.probe(restore(azure, operation=JOB))), Absent
    )


def test_a_backup_of_another_hsm_is_never_restored_into_a_living_one():
    azure = Azure()
    other = replace(restore(azure), values={"folder": "mhsm-other-20261118080000"})
    with pytest.raises(GuardError, match="it is not a backup of target"):
        asyncio.run(restore_in_place.RESTORE_LIVING.start(other))
    asyncio.run(restore_in_place.RESTORE_LIVING.start(restore(azure)))
    assert azure.sent == [NOON]


def test_after_a_lost_answer_an_older_backup_is_not_taken_for_that_of_the_present_state():
    azure = Azure()
    before = asyncio.run(restore_in_place.BACK_UP_LIVING.before(context(azure)))
    sent = {"intent_at_ms": 1, "sends": 1, "before": before}
    assert isinstance(
        asyncio.run(restore_in_place.BACK_UP_LIVING.probe(context(azure, **sent))), Absent
    )
    azure.folders.append("mhsm-target-20261118100000")
    assert isinstance(
        asyncio.run(restore_in_place.BACK_UP_LIVING.probe(context(azure, **sent))), Present
    )


def test_without_an_inventory_the_keys_of_databases_are_named_as_not_known():
    azure, plan = Azure(key("tde", "1")), {"backup": TAKEN, "groups": GROUPS}
    azure.protector_uri = key("tde", "1").kid
    given = context(azure, plan=plan, inputs={"inventory": None})
    facts = asyncio.run(restore_in_place.observe_restore_effects(given))
    told = keys_lost({"earlier": facts, **UNUSED}, context(None))
    assert [key("tde", "1").kid in one.message for one in told] == [True, False]


def test_an_hsm_that_was_empty_before_the_restore_would_lose_every_key():
    """Restored keys keep the time at which they were made, so that it tells nothing."""
    empty = {"backup": {**TAKEN, "keys_before": 0}}
    facts = seen(Azure(key("tde", "1"), key("app", "1")), plan=empty)
    assert (facts["would_be_lost"], facts["keys_then"]) == (["app/1", "tde/1"], 0)
