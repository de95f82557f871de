"""Only a protector that is a key of the lost HSM is switched, by whatever name the key has."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_reads import context, ours, target

from drengine.actions.action import Absent, Present
from drengine.actions.registry import REGISTRY
from drengine.actions.sql.groups import discover_groups
from drengine.common.errors import AzureError, GuardError, UnknownOutcome
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.estate.azure_resources import (
    Database,
    FailoverGroup,
    Instance,
    InstanceKey,
    KeyVersion,
    Protector,
)
from drengine.estate.consumers.key_validation import UNTESTED
from drengine.runbook.types.findings import Severity, all_hold

SUFFIX = "managedhsm.azure.net"
SOURCE, REGIONAL = f"https://source.{SUFFIX}/keys/tde/1", f"https://weu.source.{SUFFIX}/keys/tde/1"
TARGET, THIRD = f"https://target.{SUFFIX}/keys/tde/1", f"https://third.{SUFFIX}/keys/tde/1"
MI = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/mi-1"
GROUP = {"name": "mi-1", "members": [{"id": MI, "name": "mi-1"}]}


def row(uri: str) -> InstanceKey:
    host = uri.split("/")[2].split(".", maxsplit=1)[0]
    return InstanceKey(f"{host}_tde_1", "AzureKeyVault", uri, "AA")


def version(name: str, created: int = 0, **more: Any) -> KeyVersion:
    kid = f"https://target.{SUFFIX}/keys/tde/{name}"
    given = {"enabled": True, "created": created, **more}
    return KeyVersion("tde", name, kid, "", (), **given)


class World:
    """One instance with a protector and some key rows; what is sent is kept."""

    def __init__(self, protector: str, *rows: str, rotates: bool = False) -> None:
        kind = "AzureKeyVault" if protector else "ServiceManaged"
        self.now = Protector("name", kind, protector, "AA", auto_rotation=rotates)
        self.rows = [row(uri) for uri in rows]
        self.sent: list[Any] = []
        self.on_target = [version("1")]
        self.tries = True

    async def versions(self, _: str) -> Sequence[KeyVersion]:
        return self.on_target

    async def protector(self, *_: object) -> Protector:
        return self.now

    async def keys(self, _: str) -> Sequence[InstanceKey]:
        return self.rows

    async def databases(self, _: str) -> list[Database]:
        return [Database("pay", "Online")]

    async def inaccessible(self, instance: str) -> list[Database]:
        return [one for one in await self.databases(instance) if one.status == "Inaccessible"]

    async def busy(self, _: str) -> list[str]:
        return []

    async def instances(self, _: str = "") -> list[Instance]:
        return [Instance(MI, "mi-1", "rg", "westeurope", "Ready", "GP", "mi-1.x", ("p",))]

    async def failover_groups(self, _: Any) -> list[FailoverGroup]:
        return []

    async def get(self, *_: str) -> Any:
        return ours()

    async def put_key(self, *sent: str) -> Operation:
        self.sent.append(sent[1:])
        return Operation(OperationKind.ARM, "u")

    put_protector = start_validate = put_key

    def tries_keys(self) -> bool:
        return self.tries

    def given(self, **more: Any) -> Any:
        values = {"group": GROUP, "role": "Primary", "hsm": "source"}
        parts = dict.fromkeys(("sql", "rows", "hsms"), self)
        cloud = SimpleNamespace(**parts, consumers=FakeConsumers(), hsm=lambda _: self)
        return context(cloud, values=values, **more)


@pytest.mark.parametrize("uri", [THIRD, "https://contoso.vault.azure.net/keys/other/2", ""])
def test_a_protector_that_is_no_key_of_the_lost_hsm_is_left_as_it_is(uri):
    world = World(uri, SOURCE, TARGET, THIRD)
    switch, ask = REGISTRY.actions["sql.set_protector"], REGISTRY.actions["sql.validate"]
    probed = asyncio.run(switch.probe(world.given()))
    assert isinstance(probed, Present)
    assert "no key of the lost HSM" in probed.why
    for action in (switch, ask):
        assert asyncio.run(action.before(world.given())) == {}
        assert asyncio.run(action.start(world.given())) == {}
        verified = asyncio.run(action.verify(world.given()))
        assert all_hold(verified.findings)
        assert "left as it is" in verified.findings[0].message
    assert world.sent == []


def test_an_instance_that_cannot_be_asked_to_try_its_key_is_not_and_that_is_said():
    world, ask = World(SOURCE, SOURCE, TARGET), REGISTRY.actions["sql.validate"]
    world.tries = False
    assert asyncio.run(ask.start(world.given())) == {}
    assert world.sent == []
    (found,) = asyncio.run(ask.verify(world.given())).findings
    assert found.severity is Severity.WARN
    assert "mi-1 can use the key on the target is not known" in found.message


def linked(world: World) -> dict[str, Any]:
    """Send the first missing link, and return what was noted before it."""
    link = REGISTRY.actions["sql.link_keys"]
    before = dict(asyncio.run(link.before(world.given())))
    asyncio.run(link.start(world.given(before=before)))
    return before


def test_a_link_that_is_not_listed_yet_is_no_part_that_is_done():
    """Found by the simulation: the rollback did not see it, and deleted the HSM under it."""
    world = World(SOURCE, SOURCE, f"https://source.{SUFFIX}/keys/log/1")
    before = linked(world)
    verify = REGISTRY.actions["sql.link_keys"].verify
    late = asyncio.run(verify(world.given(before=before)))
    assert (all_hold(late.findings), late.more) == (False, False)
    world.rows.append(row(TARGET))
    seen = asyncio.run(verify(world.given(before=before)))
    assert (all_hold(seen.findings), seen.more) == (True, True)


@pytest.mark.parametrize("uri", [SOURCE, REGIONAL])
def test_a_key_of_the_lost_hsm_is_switched_by_its_global_name(uri):
    world = World(uri, uri)
    assert isinstance(asyncio.run(REGISTRY.actions["sql.link_keys"].probe(world.given())), Absent)
    linked(world)
    world.rows.append(row(TARGET))
    assert isinstance(asyncio.run(REGISTRY.actions["sql.link_keys"].probe(world.given())), Present)
    assert isinstance(
        asyncio.run(REGISTRY.actions["sql.set_protector"].probe(world.given())), Absent
    )
    asyncio.run(REGISTRY.actions["sql.set_protector"].start(world.given()))
    assert world.sent == [("target_tde_1", TARGET), ("target_tde_1",)]


def test_a_row_without_a_version_is_linked_without_one_and_then_found():
    world = World(f"https://source.{SUFFIX}/keys/tde", f"https://source.{SUFFIX}/keys/tde")
    linked(world)
    assert world.sent == [("target_tde", f"https://target.{SUFFIX}/keys/tde")]
    shown = InstanceKey("target_tde", "AzureKeyVault", f"https://target.{SUFFIX}/keys/tde/9", "AA")
    world.rows.append(shown)
    assert isinstance(asyncio.run(REGISTRY.actions["sql.link_keys"].probe(world.given())), Present)


def link_all(world: World) -> list[str]:
    """Link what is missing, one after the other; return the versions in that order."""
    versions = []
    while (kid := linked(world).get("kid")) is not None:
        versions.append(kid.rsplit("/", 1)[-1])
        name = f"target_tde_{versions[-1]}"
        world.rows.append(InstanceKey(name, "AzureKeyVault", kid, f"T{versions[-1]}"))
    return versions


def test_the_newest_version_becomes_the_protector_and_the_old_ones_are_linked_too():
    world = World(SOURCE, SOURCE)
    world.rows[0] = replace(world.rows[0], thumbprint="T1")
    world.on_target = [version("1", 10), version("2", 20), version("3", 30, enabled=False)]
    assert link_all(world) == ["1", "2"]
    assert all_hold(asyncio.run(REGISTRY.actions["sql.link_keys"].verify(world.given())).findings)
    asyncio.run(REGISTRY.actions["sql.set_protector"].start(world.given()))
    assert world.sent[-1] == ("target_tde_2",)


@pytest.mark.parametrize("state", [{"enabled": False}, {"exp": 1}, None])
def test_an_unused_old_version_that_cannot_be_linked_does_not_hold_up_the_one_in_use(state):
    unused = f"https://source.{SUFFIX}/keys/tde/0"
    world = World(SOURCE, unused, SOURCE)
    world.on_target = [version("1", 10), *([version("0", **state)] if state else [])]
    assert link_all(world) == ["1"]


@pytest.mark.parametrize(
    ("there", "why", "remedy"),
    [
        ([version("1", enabled=False)], "is disabled", "--enabled true"),
        ([version("1", exp=1)], "has expired", "--expires"),
        ([version("0")], "is not on the target", "or deleted before it"),
    ],
)
def test_a_version_that_databases_need_and_that_cannot_be_used_is_named_with_the_remedy(
    there, why, remedy
):
    world = World(SOURCE, SOURCE)
    world.on_target = there
    with pytest.raises(GuardError, match=f"tde/1, which {why}") as refused:
        linked(world)
    assert remedy in refused.value.hint
    assert world.sent == []


def test_a_newest_version_that_was_made_after_the_links_is_linked_before_the_switch():
    """A run that began with an older release has linked the old version only."""
    world, switch = World(SOURCE, SOURCE, TARGET), REGISTRY.actions["sql.set_protector"]
    world.on_target = [version("1", 10), version("2", 20)]
    before = asyncio.run(switch.before(world.given()))
    newest = f"https://target.{SUFFIX}/keys/tde/2"
    assert before == {"link": newest}
    asyncio.run(switch.start(world.given(before=before)))
    assert world.sent == [("target_tde_2", newest)]
    world.rows.append(InstanceKey("target_tde_2", "AzureKeyVault", newest, "BB"))
    assert asyncio.run(switch.verify(world.given(before=before))).more
    assert asyncio.run(switch.before(world.given())) == {}


def test_that_a_key_rotated_by_itself_is_kept_before_the_switch_and_missed_after_it():
    switch = REGISTRY.actions["sql.set_protector"]
    before = asyncio.run(switch.before(World(SOURCE, SOURCE, TARGET, rotates=True).given()))
    assert before == {"auto_rotation": True}
    switched = World(TARGET, SOURCE, TARGET)
    found = asyncio.run(switch.verify(switched.given(before=before))).findings
    assert [each.severity for each in found] == [Severity.OK, Severity.WARN]
    assert "--auto-rotation-enabled" in found[1].advice
    assert len(asyncio.run(switch.verify(switched.given())).findings) == 1


@pytest.mark.parametrize(("protector", "moves"), [(SOURCE, True), (REGIONAL, True), (THIRD, False)])
def test_the_plan_says_of_each_protector_whether_it_moves(protector, moves):
    world = World(protector, REGIONAL, protector)
    (group,) = asyncio.run(discover_groups(world.given()))
    assert group["members"][0]["protector"]["moves"] is moves
    shown = asyncio.run(REGISTRY.observers["planned-groups"](world.given(plan={"groups": [group]})))
    said = shown["groups"][0]["instances"][0].get("protector", "")
    assert ("left as it is" in said) is not moves


def prove(world: World, before: str) -> bool:
    member = {**GROUP["members"][0], "databases": [], "protector": {"uri": before}}
    groups = [{"name": "mi-1", "members": [member]}]
    given = context(
        SimpleNamespace(sql=world, rows=world), values={"groups": groups, "watch_ms": 0}
    )
    return all_hold(asyncio.run(REGISTRY.actions["proof.databases"].verify(given)).findings)


def test_databases_are_recovered_under_a_protector_that_was_never_to_move_and_under_no_other():
    assert prove(World(TARGET), SOURCE)
    assert prove(World(THIRD), THIRD)
    assert not prove(World(THIRD), SOURCE)
    assert not prove(World(SOURCE), SOURCE)
    assert prove(World(""), "")


@pytest.mark.parametrize("host", ["target", "weu.target"])
def test_a_target_whose_keys_an_instance_has_is_not_deleted_by_whatever_name(host):
    world = World(SOURCE, f"https://{host}.{SUFFIX}/keys/tde/1")
    with pytest.raises(GuardError, match="Nothing was deleted"):
        asyncio.run(REGISTRY.actions["hsm.create"].may_undo(world.given()))


@pytest.mark.parametrize("code", ["ResourceNotFound", ""])
def test_an_instance_that_went_away_meanwhile_uses_no_key_and_one_that_cannot_be_read_may(code):
    class Gone(World):
        async def keys(self, _: str) -> Sequence[InstanceKey]:
            raise AzureError("404", status=404, service_code=code)

    world = Gone(SOURCE)
    may_undo = REGISTRY.actions["hsm.create"].may_undo
    planned = asyncio.run(discover_groups(world.given()))
    if code:
        assert not planned
        assert not asyncio.run(may_undo(world.given()))
        return
    assert [group["unread"] for group in planned] == ["404"]
    with pytest.raises(AzureError):
        asyncio.run(may_undo(world.given()))


class Regions(World):
    """Two regions, each with its own view of who is primary."""

    def __init__(self, **views: Any) -> None:
        super().__init__(SOURCE)
        self.views = views

    async def failover_groups(self, instances: Any) -> list[FailoverGroup]:
        view = self.views[instances[0].location]
        if isinstance(view, Exception):
            raise view
        if not view:
            return []
        role, *pair = view
        return [FailoverGroup("f", "fog", "rg", "x", role, "", *pair, "y")]

    def roles(self) -> Any:
        members = [
            {"id": f"/mi/{place}", "name": place, "resource_group": "rg", "location": place}
            for place in ("north", "west")
        ]
        group = {"name": "fog", "failover_group": {"name": "fog"}, "members": members}
        given = context(SimpleNamespace(sql=self), values={"group": group})
        return asyncio.run(REGISTRY.actions["sql.roles"].start(given))


DOWN = AzureError("region down", status=503, transient=True)


def test_the_region_that_answers_tells_the_roles():
    told = {"primary": "/mi/north", "secondary": "/mi/west"}
    pair = ("/mi/north", "/mi/west")
    north, west = ("Primary", *pair), ("secondary", *pair)
    for one, other in ((north, west), (DOWN, west), (north, DOWN), (None, west)):
        assert Regions(north=one, west=other).roles() == told


def test_each_region_may_name_itself_first_because_the_role_decides():
    north, west = ("Primary", "/mi/north", "/mi/west"), ("Secondary", "/mi/west", "/mi/north")
    told = {"primary": "/mi/north", "secondary": "/mi/west"}
    assert Regions(north=north, west=west).roles() == told
    assert Regions(north=DOWN, west=west).roles() == told


def test_regions_that_do_not_agree_yet_stop_nothing_and_the_first_counts():
    views = [("Primary", "/mi/north", "/mi/west"), ("Primary", "/mi/west", "/mi/north")]
    told = Regions(north=views[0], west=views[1])
    assert told.roles() == {"primary": "/mi/north", "secondary": "/mi/west"}


def test_a_group_of_other_members_than_planned_is_told_as_it_is():
    pair = ("/mi/north", "/mi/new")
    view = ("Primary", *pair)
    told = {"primary": "/mi/north", "secondary": "/mi/new"}
    assert Regions(north=view, west=None).roles() == told


@pytest.mark.parametrize(
    ("north", "west", "error", "said"),
    [
        (DOWN, DOWN, AzureError, "region down"),
        (DOWN, None, AzureError, "region down"),
        (None, None, GuardError, "is gone now"),
    ],
)
def test_roles_that_nobody_can_tell_for_certain_are_not_guessed(north, west, error, said):
    with pytest.raises(error, match=said):
        Regions(north=north, west=west).roles()


@pytest.mark.parametrize(
    ("code", "more_regions", "patience_minutes"),
    [
        ("AzureKeyVaultKeyDisabled", ("uksouth",), 7),
        ("AzureKeyVaultKeyDisabled", (), 0),
        ("AzureKeyVaultNoServerIdentity", ("uksouth",), 0),
    ],
)
def test_a_key_that_was_just_enabled_gets_time_to_reach_the_second_region(
    code, more_regions, patience_minutes
):
    failed = OperationStatus(OperationState.FAILED, error_code=code)
    cloud = SimpleNamespace(
        operations=SimpleNamespace(poll=AsyncMock(return_value=failed)),
        hsms=SimpleNamespace(all=AsyncMock(return_value=[target(regions=more_regions)])),
    )
    status = asyncio.run(REGISTRY.actions["sql.validate"].poll(context(cloud), Mock()))
    assert (status.state, status.patience_ms) == (OperationState.FAILED, patience_minutes * 60_000)


@pytest.mark.parametrize(
    "error",
    [
        AzureError("no", status=400, service_code="CMKOperationNotAllowed"),
        AzureError("no", status=403, service_code="AuthorizationFailed"),
        AzureError("again", status=429, transient=True),
        UnknownOutcome("a server error, again"),
    ],
)
def test_a_validation_that_proves_nothing_is_a_warning(error):
    world, ask = World(SOURCE, SOURCE, TARGET), REGISTRY.actions["sql.validate"]
    world.start_validate = AsyncMock(side_effect=error)
    ctx = world.given(sends=1)
    outputs = {ctx.step: asyncio.run(ask.start(ctx))}
    (finding,) = asyncio.run(ask.verify(world.given(outputs=outputs))).findings
    assert finding.severity is Severity.WARN


@pytest.mark.parametrize(
    "polled",
    [
        OperationStatus(OperationState.RUNNING),
        OperationStatus(OperationState.LOST),
        AzureError("unreadable", status=503, transient=True),
    ],
)
def test_a_validation_without_a_result_after_five_minutes_is_not_tested(polled):
    ask = REGISTRY.actions["sql.validate"]
    ctx = Mock(now_ms=302_000, intent_at_ms=1_000)
    ctx.cloud.operations.poll = AsyncMock(side_effect=[polled])
    status = asyncio.run(ask.poll(ctx, Mock()))
    assert status.state is OperationState.SUCCEEDED
    assert UNTESTED in ask.outputs_of(status)
