"""A practice makes an HSM and loses it; one that it has not made is never deleted."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, ours

from drengine.actions.action import Absent, Present, StepContext
from drengine.actions.lookup.inventory import inventory_reference
from drengine.actions.registry import REGISTRY
from drengine.common.errors import GuardError, InputFileError
from drengine.engine.state.operations import Operation, OperationKind
from drengine.engine.state.run import WOULD_SEND, Effect, StepState
from drengine.estate.azure_resources import DeletedHsm, NameCheck
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.hsm.roles import CRYPTO_USER
from drengine.runbook.types.findings import all_hold

CREATED, DELETED = "2026-11-18T11:06:45.000Z", "2026-11-18T12:00:00Z"
URI = "https://source.managedhsm.azure.net/"
SOURCE = ours(id="/rg/source", name="source", uri=URI, purge_protection=False, created_at=CREATED)
ANSWER = Operation(OperationKind.ARM, "https://management.azure.com/job", "1", SOURCE.id)
MADE = StepState(
    "create-source",
    sends=1,
    effect=Effect.TOOK_EFFECT,
    operation=ANSWER,
    outputs={"id": SOURCE.id, "created_at": CREATED},
)
GONE = StepState(
    "delete-source",
    sends=1,
    effect=Effect.TOOK_EFFECT,
    before={"id": SOURCE.id, "created_at": CREATED},
    outputs={"deleted_at": DELETED},
)
SOFT = DeletedHsm("source", "northeurope", DELETED, "2026-11-25", False, SOURCE.id, SOURCE.tags)
JOURNAL = {"practice.create": MADE, "practice.delete": GONE}


class World:
    """One HSM, alive or soft-deleted, with its keys; `sent` is what was asked for."""

    def __init__(self, hsm: Any = None, deleted: Any = None, keys: Any = ()) -> None:
        self.living, self.soft, self.there = hsm, deleted, list(keys)
        self.sent: list[str] = []
        self.expiry_dates: list[int] = []

    async def get(self, _: str, name: str) -> Any:
        return self.living if self.living and self.living.name == name else None

    async def check_name(self, _: str) -> NameCheck:
        return NameCheck(available=True)

    async def all(self) -> Any:
        return [self.living] if self.living else []

    async def deleted(self) -> Any:
        return [self.soft] if self.soft else []

    async def instances(self, _: str = "") -> Any:
        return []

    async def start_delete(self, _: str, name: str) -> Operation:
        self.sent.append(f"delete {name}")
        return ANSWER

    async def start_purge(self, _: str, name: str, __: str = "") -> Operation:
        self.sent.append(f"purge {name}")
        return ANSWER

    async def subscriptions(self) -> Any:
        return ["s"]

    async def using(self, *_: Any) -> KeyUsers:
        return KeyUsers((), ())

    async def key_names(self) -> Any:
        return self.there

    async def create_key(self, key: str, kind: str, expires: int) -> None:
        self.there.append(key)
        self.expiry_dates.append(expires)
        self.sent.append(f"create {key} {kind}")


def given(world: World, journal: Any = None, **more: Any) -> StepContext:
    parts = dict.fromkeys(("identity", "subscription", "rows", "operations"), world)
    parts |= dict.fromkeys(("hsms", "sql", "storage", "consumers"), world)
    cloud: Any = SimpleNamespace(**parts, hsm=lambda _: world)
    return context(cloud, by_action=JOURNAL if journal is None else journal, **more)


def start(action: str, ctx: StepContext) -> Any:
    return asyncio.run(REGISTRY.actions[action].start(ctx))


def test_the_hsm_to_practise_with_is_deleted_and_then_purged() -> None:
    living, gone = World(SOURCE), World(deleted=SOFT)
    start("practice.delete", given(living, inputs={"inventory": None}))
    start("practice.purge", given(gone, inputs={"inventory": None}))
    assert (living.sent, gone.sent) == (["delete source"], ["purge source"])


NOT_OURS = {
    "one with another run's tag": (replace(SOURCE, tags={}), JOURNAL),
    "one that was made later": (replace(SOURCE, created_at="2026-11-18T11:40:00Z"), JOURNAL),
    "one with purge protection": (replace(SOURCE, purge_protection=True), JOURNAL),
    "one where the run created only what it recovers into": (SOURCE, {"hsm.create": MADE}),
}


@pytest.mark.parametrize("case", NOT_OURS)
def test_an_hsm_of_that_name_is_never_deleted_if_it_is(case: str) -> None:
    hsm, journal = NOT_OURS[case]
    world = World(hsm)
    with pytest.raises(GuardError, match="not proved to be this run's"):
        start("practice.delete", given(world, journal, inputs={"inventory": None}))
    assert world.sent == []


def test_a_living_hsm_that_an_inventory_names_is_never_deleted() -> None:
    world = World(SOURCE)
    with pytest.raises(GuardError, match="it is the source"):
        start("practice.delete", given(world))
    assert world.sent == []


def test_where_the_run_has_made_none_there_is_nothing_to_delete() -> None:
    ctx = given(World(SOURCE), {"hsm.create": MADE})
    found = asyncio.run(REGISTRY.actions["practice.delete"].probe(ctx))
    assert isinstance(found, Present)


def test_each_key_is_created_once() -> None:
    world, action = World(SOURCE, keys=["practice-rsa"]), REGISTRY.actions["practice.make_keys"]
    ctx = given(world)
    assert isinstance(asyncio.run(action.probe(ctx)), Absent)
    while asyncio.run(action.verify(ctx)).more:
        start("practice.make_keys", ctx)
    assert world.sent == ["create practice-ec EC-HSM", "create practice-aes oct-HSM"]
    assert world.expiry_dates == [ctx.now_ms // 1000 + 365 * 86_400] * 2
    assert isinstance(asyncio.run(action.probe(ctx)), Present)


@pytest.mark.parametrize(
    ("given_names", "holds"),
    [
        ({}, True),
        ({"target_hsm": "SOURCE"}, False),
        ({"protected_names": ["Source"]}, False),
        ({"protected_names": ["https://target.managedhsm.azure.net"]}, False),
    ],
)
def test_both_names_must_be_free_to_be_deleted(given_names: Any, holds: bool) -> None:
    rule = REGISTRY.rules["practice-names"]
    assert all_hold(rule.check({}, given(World(), inputs=given_names))) is holds


def test_the_inventory_that_a_run_has_taken_counts_where_it_was_planned_without_one() -> None:
    taken = StepState("inventory", outputs={"sha256": "5" * 64})
    ctx = given(World(), {"readiness.inventory": taken}, inputs={"inventory": None})
    assert inventory_reference(ctx)["sha256"] == "5" * 64


def test_a_file_without_certificates_is_refused_by_the_plan() -> None:
    asked = context(None, values={"file": {"sha256": "0" * 64}, "quorum": 2})
    with pytest.raises(InputFileError, match="not a bundle of certificates"):
        asyncio.run(REGISTRY.discoverers["custodians.inspect"](asked))


def test_the_manual_command_grants_a_role_that_can_create_keys() -> None:
    command = REGISTRY.actions["practice.grant_self"].manual(given(World(SOURCE)))
    assert f"--role {CRYPTO_USER} " in command


def test_the_placeholder_of_a_tabletop_is_no_inventory() -> None:
    talked = StepState("inventory", outputs={"sha256": "no sha256", WOULD_SEND: "a read"})
    ctx = given(World(), {"readiness.inventory": talked}, inputs={"inventory": None})
    assert inventory_reference(ctx) == {}
