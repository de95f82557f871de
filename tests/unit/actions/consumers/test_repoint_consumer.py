"""Consumers are switched once, left alone where somebody moved them, and told where they refuse."""

import asyncio
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, ours

from drengine.actions.action import Absent, Busy, Present
from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError, GuardError, NotAuthorized
from drengine.engine.state.run import WORK_LEFT, StepState, StepStatus
from drengine.estate.azure_resources import Consumer, Database, InstanceKey, KeyVersion, Protector
from drengine.estate.consumers.kinds import DISK_SET, SQL_SERVER, STORAGE_ACCOUNT
from drengine.runbook.types.findings import all_hold

VERSION, NEWEST = "1" * 32, "2" * 32
OLD, NEW, OTHER = (f"https://{n}.managedhsm.azure.net/keys/k" for n in ("source", "target", "x"))
DISKS = Consumer("/des", DISK_SET, "disks", "rg", "northeurope", "s", f"{OLD}/{VERSION}", ("p",))
SERVER = replace(DISKS, id="/sql", type=SQL_SERVER, name="srv")
OLD_ROW = InstanceKey("source_k", "AzureKeyVault", f"{OLD}/{VERSION}", "AA")
NEW_ROW = InstanceKey("target_k", "AzureKeyVault", f"{NEW}/{VERSION}", "AA")
NEWEST_ROW = InstanceKey("target_k2", "AzureKeyVault", f"{NEW}/{NEWEST}", "BB")


@dataclass
class World:
    """A consumer, the rows of a server, and what was sent."""

    there: Consumer | None = DISKS
    rows: tuple[InstanceKey, ...] = (OLD_ROW,)
    down: tuple[str, ...] = ()
    rotates: bool = False
    refusal: AzureError | None = None
    is_hidden: bool = False
    sent: list[tuple[str, ...]] = field(default_factory=list)

    async def read(self, consumer: Consumer) -> Consumer | None:
        assert consumer.id
        if self.is_hidden:
            raise AzureError("403 AuthorizationFailed.", status=403)
        return self.there

    async def keys(self, _: str) -> tuple[InstanceKey, ...]:
        return self.rows

    async def protector(self, _: str) -> Protector:
        return Protector("source_k", "AzureKeyVault", OLD_ROW.uri, "AA", self.rotates)

    async def databases(self, _: str) -> list[Database]:
        fine = [Database("fine", "Online"), Database("serverless", "Paused")]
        return [*fine, *(Database(one, "Inaccessible") for one in self.down)]

    async def start_repoint(self, consumer: Consumer, kid: str) -> Any:
        if self.refusal:
            raise self.refusal
        self.sent.append((consumer.name, kid))
        return {}

    async def put_protector(self, server: str, key_name: str) -> Any:
        self.sent.append((server, key_name))
        return {}

    async def role_assignments(self, *_keys: str) -> list[object]:
        raise NotAuthorized("listing the role assignments answered 403", status=403)

    async def version(self, *_: str) -> None:
        """Leave the operations unread."""

    async def versions(self, key: str) -> list[KeyVersion]:
        made = {VERSION: 1, NEWEST: 2}
        return [
            KeyVersion(key, one, f"{NEW}/{one}", "RSA-HSM", (), enabled=True, created=at)
            for one, at in made.items()
        ]

    async def all(self) -> list[Any]:
        return [ours(activation_status="Active")]


def seen(world: World, consumer: Consumer = DISKS, **more: Any) -> Any:
    cloud = SimpleNamespace(consumers=world, hsms=world, hsm=lambda _: world)
    return replace(context(cloud, values={"consumer": consumer.to_json()}), **more)


def ask(action: str, method: str, *of: Any, **more: Any) -> Any:
    return asyncio.run(getattr(REGISTRY.actions[action], method)(seen(*of, **more)))


@pytest.mark.parametrize(
    ("there", "expected"),
    [
        (DISKS, Absent),
        (replace(DISKS, key_uri=f"{NEW}/{VERSION}"), Present),
        (replace(DISKS, key_uri=f"{OTHER}/{VERSION}"), Present),
        (replace(DISKS, state="Updating"), Busy),
        (None, Present),
    ],
)
def test_only_what_uses_the_lost_key_and_is_at_rest_is_switched(there, expected):
    assert isinstance(ask("consumer.repoint", "probe", World(there)), expected)


def test_disks_keep_the_version_that_wrapped_their_data():
    world = World()
    ask("consumer.repoint", "start", world)
    assert world.sent == [("disks", f"{NEW}/{VERSION}")]


def test_an_account_that_follows_the_newest_version_goes_on_doing_so():
    world = World(replace(DISKS, type=STORAGE_ACCOUNT, key_uri=OLD))
    ask("consumer.repoint", "start", world)
    assert world.sent == [("disks", NEW)]


@pytest.mark.parametrize("kind", [DISK_SET, STORAGE_ACCOUNT, SQL_SERVER])
def test_nothing_is_asked_for_a_consumer_whose_key_the_target_lacks(kind):
    young = f"{OLD}/{'3' * 32}"
    world = World(replace(DISKS, type=kind, key_uri=OLD, used_uri=young))
    with pytest.raises(GuardError, match=r"disks needs the key k/3+, which is not on the target"):
        ask("consumer.repoint", "start", world)
    assert world.sent == []


def test_a_server_gets_the_newest_version_as_its_protector():
    world = World(SERVER)
    ask("consumer.repoint", "start", world, SERVER)
    assert world.sent == [("/sql", f"target_k_{NEWEST}")]


def test_a_server_whose_key_rotated_by_itself_is_told_not_to_do_so_any_more():
    before = ask("consumer.repoint", "before", World(SERVER, rotates=True), SERVER)
    moved = World(replace(SERVER, key_uri=f"{NEW}/{NEWEST}"))
    _, told = ask("consumer.repoint", "verify", moved, SERVER, before=before).findings
    assert told.message.startswith("sql: automatic rotation of the protector was on")
    assert "az sql server tde-key set" in told.advice
    assert ask("consumer.repoint", "before", World(SERVER), SERVER) == {}
    assert ask("consumer.repoint", "before", World()) == {}


def test_a_server_gets_the_version_that_its_databases_need_first_and_then_the_newest():
    link = "consumer.link_keys"
    assert ask(link, "before", World(SERVER), SERVER) == {"kid": f"{NEW}/{VERSION}"}
    first = World(SERVER, (OLD_ROW, NEW_ROW))
    assert ask(link, "before", first, SERVER) == {"kid": f"{NEW}/{NEWEST}"}
    assert ask(link, "verify", first, SERVER).more
    both = World(SERVER, (OLD_ROW, NEW_ROW, NEWEST_ROW))
    assert isinstance(ask(link, "probe", both, SERVER), Present)


def test_a_key_of_the_same_name_with_other_material_is_refused():
    wrong = World(SERVER, (OLD_ROW, replace(NEW_ROW, thumbprint="CC")))
    assert not all_hold(ask("consumer.link_keys", "verify", wrong, SERVER).findings)


def test_a_server_checks_its_databases_again_only_where_one_is_down():
    assert isinstance(ask("consumer.revalidate", "probe", World(SERVER), SERVER), Present)
    sick = World(SERVER, down=("hr",))
    assert isinstance(ask("consumer.revalidate", "probe", sick, SERVER), Absent)


@pytest.mark.parametrize(("minutes", "patience"), [(2, 600), (20, 0), (None, None)])
def test_a_missing_right_is_waited_for_only_after_a_new_role(minutes, patience):
    refusal = AzureError("no right", status=400)
    refusal.service_code = "KeyVaultAccessForbidden"
    granted = StepState("grant", intent_at_ms=0)
    states = {} if minutes is None else {"hsm.grant_identities": granted}
    now_ms = (minutes or 0) * 60_000
    with pytest.raises(AzureError) as refused:
        ask("consumer.repoint", "start", World(refusal=refusal), by_action=states, now_ms=now_ms)
    assert refused.value.patience_seconds == patience


def task_after(refusal: dict[str, Any], consumer: Consumer = DISKS) -> str:
    code = refusal.get("service_code", "")
    refused = StepState("switch", status=StepStatus.SKIPPED, error=refusal, last_code=code)
    steps = {"consumer.repoint": refused}
    proof = ask("proof.consumer", "verify", World(consumer), consumer, by_action=steps)
    assert all_hold(proof.findings)
    (task,) = proof.outputs[WORK_LEFT]
    return task


def test_what_refused_becomes_work_for_its_owner_with_the_command():
    task = task_after({"message": "it answered 404."})
    assert "it answered 404." in task
    assert ": az disk-encryption-set update " in task
    assert task.endswith(f"--key-url {NEW}/{VERSION}")


def test_a_missing_permission_is_called_that():
    task = task_after({"message": "403", "service_code": "AuthorizationFailed"})
    assert "lacks that permission" in task
    assert task.endswith(f"--key-url {NEW}/{VERSION}")


def test_a_storage_account_that_asks_for_the_lost_key_is_not_given_the_refused_request_again():
    task = task_after({"message": f"{OLD} was not found"}, replace(DISKS, type=STORAGE_ACCOUNT))
    assert "--input target_hsm=source " in task
    assert "az storage account update" not in task


def test_what_may_not_be_read_becomes_work_too_and_stops_no_other():
    found = ask("proof.consumer", "verify", World(is_hidden=True))
    assert "403 AuthorizationFailed" in found.evidence["consumers"][0]["problem"]
    assert found.outputs[WORK_LEFT][0].endswith("az resource show --ids /des")


def test_a_server_that_was_not_switched_is_neither_revalidated_nor_waited_for():
    values = {"consumer": SERVER.to_json(), "hsm": "target"}
    stuck = World(SERVER, down=("hr",))
    assert isinstance(ask("consumer.revalidate", "probe", stuck, values=values), Present)
    assert all_hold(ask("consumer.revalidate", "verify", stuck, values=values).findings)
    switched = World(replace(SERVER, key_uri=f"{NEW}/{VERSION}"), down=("hr",))
    assert isinstance(ask("consumer.revalidate", "probe", switched, values=values), Absent)


def test_a_server_with_a_database_that_is_down_is_not_proved():
    moved = replace(SERVER, key_uri=f"{NEW}/{VERSION}")
    found = ask("proof.consumer", "verify", World(moved, down=("hr",)), moved)
    assert found.evidence["consumers"][0]["problem"] == "1 database is inaccessible: hr"


@pytest.mark.parametrize(("used", "linked_next"), [(f"{OLD}/{VERSION}", VERSION), ("", NEWEST)])
def test_a_versionless_server_links_versions_until_it_has_the_material_in_use(used, linked_next):
    link, server = "consumer.link_keys", replace(SERVER, key_uri=OLD, used_uri=used)
    rows = (replace(OLD_ROW, uri=OLD), replace(NEW_ROW, uri=NEW, thumbprint="NEWER"))
    assert ask(link, "verify", World(server, rows), server).more
    assert ask(link, "before", World(server, rows), server) == {"kid": f"{NEW}/{linked_next}"}
    verified = ask(link, "verify", World(server, (*rows, NEW_ROW)), server)
    assert (all_hold(verified.findings), verified.more) == (True, False)


def test_only_a_server_whose_databases_were_inaccessible_gets_a_task_for_its_settings():
    assert ask("consumer.revalidate", "verify", World(SERVER), SERVER, sends=1).outputs
    assert not ask("consumer.revalidate", "verify", World(SERVER), SERVER).outputs


@pytest.mark.parametrize("action", ["consumer.revalidate", "sql.reevaluate", "sql.set_protector"])
def test_a_revalidation_may_run_for_two_hours(action):
    assert REGISTRY.actions[action].spec.timeout_ms == 7_200_000


@pytest.mark.parametrize("uri", [OLD, OLD_ROW.uri])
@pytest.mark.parametrize(("thumbprint", "holds"), [("", True), ("CC", False)])
def test_only_a_known_thumbprint_of_the_old_key_can_block_the_link(uri, thumbprint, holds):
    server = replace(SERVER, key_uri=uri)
    old = replace(OLD_ROW, uri=uri, thumbprint=thumbprint)
    rows = (old, NEW_ROW, NEWEST_ROW, replace(NEWEST_ROW, uri=NEW))
    verified = ask("consumer.link_keys", "verify", World(server, rows), server)
    assert (all_hold(verified.findings), verified.more) == (holds, False)
