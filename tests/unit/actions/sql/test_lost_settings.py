"""What databases lose by a late heal is named with the command that gives it back."""

import asyncio
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.access_readings import healthy
from support.fake_reads import context

from drengine.actions.access.operator_roles import HsmOperator
from drengine.actions.sql import key_access
from drengine.actions.sql.compare_settings import INSTANCES
from drengine.actions.sql.groups import _plan_database
from drengine.actions.sql.lost_settings import LOST_SETTINGS, databases_without_history
from drengine.common.canonical_json import canonical, sha256_hex
from drengine.common.errors import NotAuthorized
from drengine.common.times import instant_ms
from drengine.engine.state.run import WORK_LEFT, StepState
from drengine.estate.azure_resources import Database, FailoverGroup, Instance, KeptBackup
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.recovery.read_tasks import tasks_in
from drengine.runbook.types.catalogue import READ_ACCESS

PLACE = {"resource_group": "rg", "location": "westeurope"}
ONE = {"id": "/mi-1", "name": "mi-1", **PLACE, "databases": [{"name": "hr", "status": "Online"}]}
TWO = {**ONE, "id": "/mi-2", "name": "mi-2"}
GROUP = {
    "name": "fog",
    "failover_group": {"name": "fog", "resource_group": "rg"},
    "members": [ONE, TWO],
}
INCIDENT, EARLIER, LATER = "2026-11-22T03:00:00Z", "2026-11-15T00:00:00Z", "2026-11-22T04:00:00Z"


@dataclass
class World:
    """Two instances of a failover group, as they are after their databases are back."""

    since: str = EARLIER
    policy: dict[str, str] = field(default_factory=lambda: {"weekly": "P4W"})
    tags: dict[str, str] = field(default_factory=lambda: {"owner": "hr"})
    has_group: bool = True

    async def validate_key(self, *_: object) -> KeyValidation:
        return KeyValidation()

    async def get(self, instance: str) -> Instance:
        host = f"{instance.rpartition('/')[2]}.zone.database.windows.net"
        return Instance(instance, instance[1:], "rg", "westeurope", "", "", host, (), self.tags)

    async def databases(self, _: str) -> list[Database]:
        return [Database("hr", "Online", restorable_since=self.since)]

    async def inaccessible(self, _: str) -> list[Database]:
        return []

    async def backups(self, _: Instance) -> list[KeptBackup]:
        return [KeptBackup("hr", EARLIER, "2036-01-01T00:00:00Z")]

    async def retention(self, *_: str) -> dict[str, str]:
        return self.policy

    async def failover_groups(self, _: object) -> list[FailoverGroup]:
        own = ("/fog", "fog", "rg", "westeurope", "Primary", "CATCH_UP", "/mi-1", "/mi-2")
        return [FailoverGroup(*own)] if self.has_group else []


def work_after(world: World, *keys: dict[str, str]) -> list[str]:
    """Return the work that is left, where the run found a tag on each instance."""
    tags = {one["id"]: {"owner": "hr"} for one in (ONE, TWO)}
    read = {"tags": tags, "access": {"keys": keys}}
    ctx = context(
        SimpleNamespace(sql=world), values={"groups": [GROUP]}, inputs={"incident_at": INCIDENT}
    )
    ctx = replace(ctx, by_action={READ_ACCESS: StepState("evidence", outputs=read)})
    return list(asyncio.run(LOST_SETTINGS.verify(ctx)).outputs.get(WORK_LEFT, ()))


def test_the_tasks_for_a_lost_group_and_policy_record_what_a_follow_up_must_compare():
    azure = SimpleNamespace(sql=World(since=LATER, policy={}, has_group=False))
    ctx = context(azure, values={"groups": [GROUP]}, inputs={"incident_at": INCIDENT})
    outputs = asyncio.run(LOST_SETTINGS.verify(ctx)).outputs
    kinds = sorted(kind for task in tasks_in(outputs) for kind in task.kinds)
    assert kinds == ["failover-groups", "listener", "retention", "retention"]


@pytest.mark.parametrize(("created", "is_lost"), [("", True), (EARLIER, True), (LATER, False)])
def test_a_database_that_was_created_after_the_incident_has_lost_no_history(created, is_lost):
    database = Database("hr", "Online", created=created, restorable_since=LATER)
    member = {"databases": [_plan_database(database, instant_ms(INCIDENT))]}
    assert bool(databases_without_history(member, [database], instant_ms(INCIDENT))) is is_lost


def test_databases_that_healed_in_time_have_lost_nothing():
    assert work_after(World()) == []


def test_tags_are_not_lost_if_azure_spells_an_id_in_another_way():
    class Shouting(World):
        async def get(self, instance: str) -> Instance:
            return replace(await super().get(instance), id=instance.upper())

    assert work_after(Shouting()) == []


def test_each_loss_is_named_for_each_instance():
    work = work_after(World(since=LATER, policy={}, tags={}, has_group=False))
    assert [one.split(":")[1].split()[0] for one in work] == [
        *("connect", "create", "note", "set", "tag", "set", "tag")
    ]
    assert "az sql instance-failover-group create -g rg -n fog --mi mi-1" in work[1]
    assert "only to a time after 2026-11-22T04:00:00Z" in work[2]
    assert "az sql midb ltr-policy set -g rg --mi mi-1 -n hr" in work[3]
    assert "--resource-id /mi-1 --tags owner=hr" in work[4]


def losses_after(world: World) -> list[tuple[str, str]]:
    ctx = context(
        SimpleNamespace(sql=world), values={"groups": [GROUP]}, inputs={"incident_at": INCIDENT}
    )
    found = asyncio.run(LOST_SETTINGS.verify(ctx))
    return [(row["kind"], row["name"]) for row in found.evidence["losses"]]


def test_the_evidence_has_each_loss_by_kind_for_the_summary():
    assert sorted(losses_after(World(since=LATER, policy={}, has_group=False))) == [
        ("failover_group", "fog"),
        ("history", "mi-1/hr"),  # a secondary has none
        *(("retention", "mi-1/hr"), ("retention", "mi-2/hr")),
    ]


def test_a_failover_group_counts_as_lost_while_its_secondary_waits_for_reseeding(monkeypatch):
    monkeypatch.setattr(World, "inaccessible", AsyncMock(return_value=[Database("hr", "")]))
    assert losses_after(World(has_group=False)) == [("failover_group", "fog")]


@pytest.mark.parametrize(
    ("partner", "words"),
    [("a", "--subscription a"), ("b", "-PartnerResourceGroupName rg -PartnerSubscriptionId b")],
)
def test_the_command_for_a_lost_group_names_the_subscriptions_of_its_members(partner, words):
    groups = [f"/subscriptions/{name}/resourceGroups/rg" for name in ("a", partner)]
    members = [
        {**one, "id": place + one["id"], "resource_group": place}
        for one, place in zip((ONE, TWO), groups, strict=True)
    ]
    cloud = SimpleNamespace(sql=World(has_group=False))
    ctx = context(cloud, values={"groups": [{**GROUP, "members": members}]})
    task = asyncio.run(LOST_SETTINGS.verify(ctx)).outputs[WORK_LEFT][1]
    assert words in task
    assert "/resourceGroups/" not in task


def work_with_inventory(world: World, retention: dict[str, object]) -> list[str]:
    ids = [f"/subscriptions/s/resourceGroups/rg/providers/{INSTANCES}/mi-{n}" for n in (1, 2)]
    members = [{**one, "id": path} for one, path in zip((ONE, TWO), ids, strict=True)]
    write = {"failoverPolicy": "Automatic", "failoverWithDataLossGracePeriodMinutes": 120}
    policy = {"readWriteEndpoint": write, "secondaryType": "Standby"}
    databases = [{"name": "hr", "retention": retention}]
    inventory = {
        "instances": [{"id": path, "databases": databases} for path in ids],
        "failover_groups": [
            {"name": "fog", "primary": ids[0], "secondary": ids[1], "policy": policy}
        ],
    }
    values = {"groups": [{**GROUP, "members": members}]}
    ctx = context(SimpleNamespace(sql=world), values=values, inventory=inventory)
    return list(asyncio.run(LOST_SETTINGS.verify(ctx)).outputs.get(WORK_LEFT, ()))


def test_with_an_inventory_the_commands_have_the_recorded_policies():
    _, group, first, _ = work_with_inventory(World(policy={}, has_group=False), {"weekly": "P6W"})
    assert group.endswith("--failover-policy Automatic --grace-period 2 --secondary-type Standby")
    assert first.endswith(
        "mhsm-protect-again or: az sql midb ltr-policy set -g rg --subscription s --mi mi-1 -n hr"
        " --weekly-retention P6W"
    )


def test_a_policy_that_was_removed_before_the_inventory_is_not_reported_as_lost():
    assert work_with_inventory(World(policy={}), {"days": 7}) == []


def test_a_retention_that_may_not_be_read_is_a_task_and_hides_no_other_loss(monkeypatch):
    monkeypatch.setattr(World, "retention", AsyncMock(side_effect=NotAuthorized("refused")))
    _, group, first, _ = work_with_inventory(World(has_group=False), {"days": 35})
    assert "create the failover group fog" in group
    assert first == "database owner: compare the backup retention with the inventory: refused"


def test_a_key_that_would_be_lost_again_is_to_be_rotated_or_left_behind():
    old = {"name": "tde/1", "problem": "has expired", "newer": "2"}
    renew, switch = work_after(World(), old)
    assert "az keyvault key create --hsm-name target -n tde --kty RSA-HSM" in renew
    assert " --expires " in renew
    assert "use tde/1 to the newest version of that key, 2" in switch


def test_an_expired_aes_key_is_rotated_to_an_aes_key():
    expired = {"name": "tde/1", "problem": "has expired", "newer": "", "is_aes": True}
    (renew,) = work_after(World(), expired)
    assert "--kty oct-HSM --size 256" in renew


def test_what_thousands_of_databases_have_lost_fits_into_records():
    """The run keeps their tags at its start, and lists what is missing at its end."""
    tags = {f"/mi-1/databases/db-{number}": {"owner": "x" * 400} for number in range(3_000)}
    kept: dict[str, bytes] = {}

    def keep(data: bytes) -> str:
        return kept.setdefault(sha256_hex(data), data) and sha256_hex(data)

    objects = SimpleNamespace(put_object=keep, get_object=kept.__getitem__)
    ctx = replace(
        context(SimpleNamespace(sql=World()), values={"groups": [GROUP]}, plan={"groups": []}),
        objects=objects,  # type: ignore[arg-type]
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_access, "_read_first", AsyncMock(return_value=healthy()))
        patch.setattr(key_access, "_record_instance", AsyncMock(return_value={"tags": tags}))
        patch.setattr(key_access, "read_operator", AsyncMock(return_value=HsmOperator("me")))
        read = asyncio.run(key_access.KEY_ACCESS.verify(ctx)).outputs
    ctx = replace(ctx, by_action={READ_ACCESS: StepState("evidence", outputs=read)})
    found = asyncio.run(LOST_SETTINGS.verify(ctx))
    assert len(found.evidence["lost"]) == 3_000
    assert found.outputs[WORK_LEFT][-1].startswith("database owner: 2800 more")
    outputs = dict(found.outputs)
    records = outputs.pop("manual_tasks")
    assert max(len(canonical(one)) for one in (read, outputs)) < 200_000
    assert len(records) == len(outputs["work_left"])
    assert len(canonical(records)) < 300_000


@pytest.mark.parametrize(("role", "primary"), [("Primary", "mi-1"), ("Secondary", "mi-2")])
def test_the_repair_of_one_members_vault_names_the_group_that_it_has_lost(role, primary):
    missing = {"failover_group": "fog", "role": role, "partner": "/mi-2"}
    alone = {"name": "mi-1", "failover_group": None, "members": [ONE], "elsewhere": missing}

    def work(world):
        inputs = {"incident_at": INCIDENT, "target_vault": "kv"}
        ctx = context(SimpleNamespace(sql=world), values={"groups": [alone]}, inputs=inputs)
        return asyncio.run(LOST_SETTINGS.verify(ctx)).outputs.get(WORK_LEFT, [])

    listener, group = work(World(has_group=False))
    assert f"connect to {primary}." in listener
    assert f"with {primary} as its primary" in group
    assert "sqlmi-reseed-group" in group
    assert work(World()) == []
