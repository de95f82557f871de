"""A backup of `prod-dr` is never taken for one of `prod`, wherever folders are looked at."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import CONTAINER, context, ours

from drengine.actions.action import Absent, Present
from drengine.actions.discovery import discover_backup
from drengine.actions.inventory.take_inventory import _list_backups
from drengine.actions.lookup.cached_reads import CachedReads
from drengine.actions.registry import REGISTRY
from drengine.common.errors import GuardError, InputError
from drengine.engine.state.operations import Operation, OperationKind
from drengine.estate.azure_resources import BlobItem, Consumer, Instance, InstanceKey, Protector
from drengine.estate.backup_folders import folder_time_ms
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import SQL_SERVER
from drengine.estate.hsm.lineage import Lineage, succession

OWN, OTHERS = "mhsm-prod-2026112806463630", "mhsm-prod-dr-2026120106463630"
SENT_MS = 1_795_000_000_000  # 2026-11-18T11:06:40Z


class World:
    """A container with some folders, and an HSM that takes what it is sent."""

    def __init__(self, *folders: str) -> None:
        self.folders = folders
        self.sent: list[str] = []

    async def get(self, *_: str) -> Any:
        return ours(activation_status="Active")

    async def all(self) -> list[Any]:
        return []

    async def subscriptions(self) -> list[str]:
        return []

    async def using(self, *_: Any) -> KeyUsers:
        return KeyUsers((), ())

    async def instances(self, _: str) -> list[Instance]:
        return []

    async def list_folders(self, _: Any, prefix: str) -> list[str]:
        return [folder for folder in self.folders if folder.startswith(prefix)]

    async def list_blobs(self, _: Any, prefix: str) -> list[BlobItem]:
        return [BlobItem(f"{prefix}blob", 1, "e")]

    async def start_restore(self, _: Any, folder: str) -> Operation:
        self.sent.append(folder)
        return Operation(OperationKind.HSM_JOB, "u")

    start_restore_check = start_restore

    def checks_restores(self) -> bool:
        return True

    def cloud(self) -> Any:
        others = dict.fromkeys(("identity", "rows", "operations", "subscription"))
        others |= {"sql": self, "consumers": self}
        return SimpleNamespace(storage=self, hsms=self, hsm=lambda _: self, **others)


def resolve(world: World, folder: str) -> Any:
    values = {"source_hsm": "prod", "folder": folder, "container_url": CONTAINER}
    return asyncio.run(discover_backup(context(world.cloud(), values=values)))


def listed(*blobs: tuple[str, int, str]) -> World:
    class Holding(World):
        async def list_blobs(self, _: Any, prefix: str) -> list[BlobItem]:
            return [BlobItem(f"{prefix}{name}", size, etag) for name, size, etag in blobs]

    return Holding(OWN)


BLOBS = (("a", 10, "e1"), ("b", 20, "e2"))
ELSEWHERE = "https://other.blob.core.windows.net/copied"


def resolved(world: World, url: str, *, old: bool = False) -> Any:
    """Resolve the folder in a container, by the inventory of one with BLOBS in CONTAINER."""
    (known,) = asyncio.run(_list_backups(listed(*BLOBS).cloud(), "prod", CONTAINER, {}))
    if old:
        known = {k: v for k, v in known.items() if k not in ("container", "contents")}
    values = {"source_hsm": "prod", "folder": OWN, "container_url": url}
    given = context(world.cloud(), inventory={"backups": [known]})
    values["inventory"] = given.inputs["inventory"]
    return asyncio.run(discover_backup(replace(given, values=values)))


COPIED = tuple((name, size, f"{etag}x") for name, size, etag in BLOBS)


def test_a_folder_is_the_recorded_one_or_a_copy_of_it_in_another_container():
    assert "copy_of" not in resolved(listed(*BLOBS), CONTAINER)
    assert "copy_of" not in resolved(listed(*BLOBS), f"{CONTAINER}/")
    assert resolved(listed(*COPIED), ELSEWHERE)["copy_of"] == CONTAINER
    assert resolved(listed(*COPIED), ELSEWHERE, old=True)["copy_of"]


@pytest.mark.parametrize(
    ("blobs", "url"),
    [
        (COPIED, CONTAINER),
        (BLOBS[:1], ELSEWHERE),
        ((("a", 10, "x"), ("b", 21, "y")), ELSEWHERE),
        ((("a", 10, "x"), ("c", 20, "y")), ELSEWHERE),
    ],
    ids=["written anew", "incomplete", "another size", "another name"],
)
def test_what_differs_from_the_inventory_is_refused(blobs, url):
    with pytest.raises(InputError, match="incomplete or was changed"):
        resolved(listed(*blobs), url)


def test_latest_is_the_sources_own_newest_backup():
    found = resolve(World(OWN, OTHERS), "latest")
    assert (found["folder"], found["newer"]) == (OWN, [])


def test_where_only_another_hsm_has_backups_there_is_none():
    with pytest.raises(InputError, match="holds no backup of prod"):
        resolve(World(OTHERS), "latest")


def test_anothers_folder_is_refused_when_it_is_named():
    with pytest.raises(InputError, match=f"'{OTHERS}' is not a backup of prod: .* 14 to 17 digits"):
        resolve(World(OWN, OTHERS), OTHERS)
    assert resolve(World(OWN, OTHERS), OWN)["folder"] == OWN


@pytest.mark.parametrize("action", ["hsm.restore", "hsm.restore_check"])
def test_anothers_folder_is_not_sent_to_the_service(action):
    world = World(OWN, OTHERS)
    for folder, refused in ((OTHERS, True), (OWN, False)):
        ctx = context(world.cloud(), values={"folder": folder}, inputs={"source_hsm": "prod"})
        if refused:
            with pytest.raises(GuardError, match="it is not a backup of prod"):
                asyncio.run(REGISTRY.actions[action].start(ctx))
        else:
            asyncio.run(REGISTRY.actions[action].start(ctx))
    assert world.sent == [OWN]


@pytest.mark.parametrize(
    ("folder", "expected"),
    [("mhsm-target-blue-2026111900000000", Absent), ("mhsm-target-2026111900000000", Present)],
)
def test_anothers_backup_is_not_the_answer_that_was_lost(folder, expected):
    ctx = context(World(folder).cloud(), intent_at_ms=SENT_MS, sends=1)
    assert isinstance(asyncio.run(REGISTRY.actions["hsm.backup"].probe(ctx)), expected)


def test_an_inventory_lists_the_hsms_own_backups_only():
    listed = asyncio.run(_list_backups(World(OWN, OTHERS).cloud(), "prod", CONTAINER, {}))
    assert [backup["folder"] for backup in listed] == [OWN]


def test_a_backup_that_is_still_being_written_is_not_the_latest(monkeypatch):
    older, newest = "mhsm-prod-2026111823595900", "mhsm-prod-2026111900000000"
    looks = iter(range(9))

    class Growing(World):
        async def list_blobs(self, _: Any, prefix: str) -> list[BlobItem]:
            grown = next(looks) if newest in prefix else 1
            return [BlobItem(f"{prefix}{number}", 1, "e") for number in range(grown + 1)]

    monkeypatch.setattr("drengine.actions.discovery._RELIST_SECONDS", 0)
    values = {"source_hsm": "prod", "folder": "latest", "container_url": CONTAINER}
    for minutes, chosen in ((5, older), (600, newest)):
        now_ms = (folder_time_ms(newest) or 0) + minutes * 60_000
        ctx = context(CachedReads(Growing(older, newest).cloud()), values=values, now_ms=now_ms)
        assert asyncio.run(discover_backup(ctx))["folder"] == chosen


@pytest.mark.parametrize(
    ("folder", "minutes", "marked"), [("latest", 5, True), ("latest", 61, False), (OWN, 5, False)]
)
def test_a_latest_backup_that_began_within_the_hour_may_only_pause(folder, minutes, marked):
    values = {"source_hsm": "prod", "folder": folder, "container_url": CONTAINER}
    now_ms = (folder_time_ms(OWN) or 0) + minutes * 60_000
    ctx = context(World(OWN).cloud(), values=values, now_ms=now_ms)
    assert ("may_be_unfinished" in asyncio.run(discover_backup(ctx))) is marked


@pytest.mark.parametrize("empty", [1, 3, 7])
def test_latest_is_no_backup_of_an_empty_hsm_that_got_the_old_name(empty):
    whole = [f"mhsm-prod-202611{day}00000000" for day in (10, 11, 12)]
    folders = [*whole, *(f"mhsm-prod-202611130{hour}000000" for hour in range(empty))]

    class Sized(World):
        async def list_blobs(self, _: Any, prefix: str) -> list[BlobItem]:
            return [BlobItem(f"{prefix}a", 10 if prefix.rstrip("/") in whole else 1, "e")]

    found = resolve(Sized(*folders), "latest")
    assert (found["folder"], found["newer"]) == (whole[-1], [])
    assert len(found["broken_off"]) == empty


@pytest.mark.parametrize(
    ("sizes", "recorded", "chosen", "broken_off"),
    [
        ((10, 11, 1), 0, 1, [2]),
        ((10, 1, 1), 0, 0, [2, 1]),
        ((10, 11, 6), 0, 2, []),  # some keys were purged
        ((1,), 10, 0, [0]),  # nothing better is there
        ((9,), 10, 0, []),
    ],
)
def test_latest_is_the_last_backup_that_did_not_break_off(sizes, recorded, chosen, broken_off):
    folders = [f"mhsm-prod-202611{day + 10}00000000" for day in range(len(sizes))]

    class Sized(World):
        async def list_blobs(self, _: Any, prefix: str) -> list[BlobItem]:
            return [BlobItem(f"{prefix}a", sizes[folders.index(prefix.rstrip("/"))], "e")]

    known = {"folder": "mhsm-prod-2026110100000000", "size": recorded}
    given = context(Sized(*folders).cloud(), inventory={"backups": [known]})
    values = {"source_hsm": "prod", "folder": "latest", "container_url": CONTAINER}
    values["inventory"] = given.inputs["inventory"]
    found = asyncio.run(discover_backup(replace(given, values=values)))
    assert found["folder"] == folders[chosen]
    assert found.get("broken_off", []) == [folders[each] for each in broken_off]
    assert found["newer"] == []


BEFORE, EMPTY = "mhsm-old-2026111000000000", "mhsm-prod-2026111101000000"
AFTER = "mhsm-old-2026111200000000"
REBUILT = succession("prod", "old", (folder_time_ms(EMPTY) or 0) + 60_000) | Lineage(
    restore_points=frozenset({EMPTY})
)


def planned(folder: str, *folders: str) -> Any:
    """Return the context of a run for `prod`, which was rebuilt from `old`."""
    values = {"source_hsm": "prod", "folder": folder, "container_url": CONTAINER}
    ctx = context(World(*folders).cloud(), values=values, inputs={"source_hsm": "prod"})
    found = asyncio.run(discover_backup(replace(ctx, past_lineage=lambda _: REBUILT)))
    return replace(ctx, plan={"backup": found}, values={"folder": found["folder"]})


@pytest.mark.parametrize(("named", "chosen"), [("latest", BEFORE), (EMPTY, EMPTY)])
def test_a_predecessors_backup_or_a_named_restore_point_is_restored_with_a_warning(named, chosen):
    ctx = planned(named, BEFORE, EMPTY, AFTER)
    found = REGISTRY.rules["H04"].check({"backup-folder": ctx.plan["backup"]}, ctx)
    assert [str(one.severity) for one in found][:2] == ["ok", "warn"]
    assert chosen in found[-1].message
    asyncio.run(REGISTRY.actions["hsm.restore"].start(ctx))
    assert ctx.cloud.storage.sent == [chosen]


def test_a_predecessors_backup_from_after_the_succession_is_refused():
    with pytest.raises(InputError, match="before the succession"):
        planned(AFTER, BEFORE, EMPTY, AFTER)


def test_a_restore_point_is_not_the_latest_even_if_there_is_nothing_else():
    with pytest.raises(InputError) as refused:
        planned("latest", EMPTY)
    assert f"backup={EMPTY}" in refused.value.hint


SUFFIX = context(None).where.hsm_suffix
GRANDPARENT, LATER = "mhsm-first-2026110500000000", "mhsm-prod-2026111102000000"


def row(hsm: str, day: str, key: str = "tde/1", thumbprint: str = "T") -> InstanceKey:
    uri = f"https://{hsm if '.' in hsm else f'{hsm}.{SUFFIX}'}/keys/{key}"
    return InstanceKey(hsm, "AzureKeyVault", uri, thumbprint, f"2026-11-{day}:00Z")


SWITCHED = (row("old", "01T00:00"), row("prod", "11T01:30"))


class Purged(World):
    """Nothing records that `prod` was rebuilt, except the key rows of one user."""

    def __init__(self, sizes: dict[str, int], rows: Any = SWITCHED, *, server: bool = False):
        super().__init__(*sizes)
        self.sizes, self.rows, self.server = sizes, rows, server

    async def list_blobs(self, _: Any, prefix: str) -> list[BlobItem]:
        return [BlobItem(f"{prefix}a", self.sizes[prefix.rstrip("/")], "e")]

    async def using(self, *_: Any) -> KeyUsers:
        server = Consumer("/s", SQL_SERVER, "user-a", "rg", "", "", self.rows[-1].uri)
        return KeyUsers((server,) if self.server else (), ())

    async def instances(self, _: str) -> list[Any]:
        instance = Instance("/i", "user-a", "rg", "westeurope", "Ready", "GP", "", ())
        return [] if self.server else [instance]

    async def keys(self, _: str) -> Any:
        return self.rows

    async def protector(self, _: str) -> Protector:
        return Protector("prod", "AzureKeyVault", "", "", auto_rotation=False)


def gate(world: World, folder: str) -> tuple[Any, Any]:
    """Return the context of the restore, and what H04 says of the planned folder."""
    found = resolve(world, folder)
    ctx = context(world.cloud(), values={"folder": found["folder"]}, inputs={"source_hsm": "prod"})
    ctx = replace(ctx, plan={"backup": found})
    return ctx, REGISTRY.rules["H04"].check({"backup-folder": found}, ctx)


@pytest.mark.parametrize("server", [False, True])
def test_a_named_folder_of_an_hsm_with_the_same_key_is_restored_with_the_evidence(server):
    world = Purged({BEFORE: 10, EMPTY: 1, AFTER: 10}, server=server)
    ctx, found = gate(world, BEFORE)
    assert [str(one.severity) for one in found][:2] == ["ok", "warn"]
    assert all(word in found[1].message for word in ("user-a", "tde/1", "old"))
    restore = REGISTRY.actions["hsm.restore"]
    asyncio.run(restore.start(ctx))
    with pytest.raises(GuardError):
        asyncio.run(restore.start(replace(ctx, values={"folder": AFTER})))
    assert world.sent == [BEFORE]


@pytest.mark.parametrize(
    "rows",
    [
        (row("old", "01T00:00", thumbprint="U"), SWITCHED[1]),
        (row("old", "01T00:00", key="tde/2"), SWITCHED[1]),
        (row("old", "01T00:00", key="other/1"), SWITCHED[1]),
        (row("old.vault.azure.net", "01T00:00"), SWITCHED[1]),
        (row("third", "01T00:00"), SWITCHED[1]),
        tuple(replace(one, thumbprint="") for one in SWITCHED),
    ],
)
def test_without_the_same_key_from_both_hsms_the_folder_is_refused(rows):
    with pytest.raises(InputError, match="not a backup of prod"):
        resolve(Purged({BEFORE: 10, EMPTY: 1}, rows), BEFORE)


@pytest.mark.parametrize("more", [{"restored_at": None}, {}], ids=["rollback", "after succession"])
def test_a_shared_key_overrides_neither_a_rollback_nor_a_recorded_succession(more):
    values = {"source_hsm": "prod", "folder": AFTER, "container_url": CONTAINER, **more}
    ctx = context(Purged({AFTER: 10, EMPTY: 1}).cloud(), values=values)
    with pytest.raises(InputError, match="not a backup of prod"):
        asyncio.run(discover_backup(replace(ctx, past_lineage=lambda _: REBUILT)))


@pytest.mark.parametrize(
    ("sizes", "rows", "instead"),
    [
        ({BEFORE: 10, EMPTY: 9, AFTER: 10}, SWITCHED, BEFORE),
        ({BEFORE: 10, EMPTY: 1}, [replace(one, created="") for one in SWITCHED], BEFORE),
        ({EMPTY: 1}, SWITCHED, ""),
        (
            {GRANDPARENT: 12, BEFORE: 10, EMPTY: 9},
            (row("first", "01T00:00"), row("old", "10T00:30"), SWITCHED[1]),
            GRANDPARENT,
        ),
    ],
    ids=["older than the rows", "much smaller", "in another container", "rebuilt twice"],
)
def test_a_backup_that_may_be_an_empty_restore_point_is_not_called_good(sizes, rows, instead):
    ctx, found = gate(Purged(sizes, rows), "latest")
    assert ctx.plan["backup"]["folder"] == EMPTY
    assert ctx.plan["backup"]["may_be_empty"]["instead"] == instead
    assert {str(one.severity) for one in found} == {"warn"}
    assert (f"--input backup={instead}" in str(found[0])) is bool(instead)


def test_a_backup_from_after_the_switch_is_not_doubted():
    ctx, found = gate(Purged({BEFORE: 10, EMPTY: 1, LATER: 10}), "latest")
    assert ctx.plan["backup"]["folder"] == LATER
    assert [str(one.severity) for one in found] == ["ok"]
