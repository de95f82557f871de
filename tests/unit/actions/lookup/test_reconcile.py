"""The reconcile table: how each action finds its own effect again, one row an action.

Every action that changes something is asked in three worlds: nothing happened, its own
effect is there, and what is there is another's or cannot be told. Only the second may be
taken for done. A row that is missing fails the first test.
"""

import asyncio
import json
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_hsms import with_lookups
from support.fake_reads import target

from drengine.actions.action import (
    Absent,
    Busy,
    InProgress,
    Present,
    Stale,
    StepContext,
    Undecidable,
)
from drengine.actions.lookup.target import RUN_TAG, instance_key_name
from drengine.actions.registry import REGISTRY
from drengine.common.canonical_json import digest
from drengine.common.errors import AzureError, GuardError, NotAuthorized, UnknownOutcome
from drengine.common.ids import RunId
from drengine.common.secret import Secret
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.estate.azure_resources import (
    Database,
    DeletedHsm,
    FailoverGroup,
    HsmResource,
    Instance,
    InstanceKey,
    KeyVersion,
    NameCheck,
    Protector,
    RoleAssignment,
    TransferKey,
)
from drengine.estate.hsm.roles import CRYPTO_AUDITOR, CRYPTO_SERVICE_USER
from drengine.estate.hsm.standby import Standby
from drengine.runbook.types.findings import Severity, all_hold
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import RunClass

RUN, ME = RunId("r-0123456789ab"), "me"
WHERE = CloudIdentity("AzureCloud", "t", "s", ME, "managedhsm.azure.net", "core.windows.net", True)
VERSION = "0123456789abcdef0123456789abcdef"
OLD, NEW = (f"https://{n}.managedhsm.azure.net/keys/tde/{VERSION}" for n in ("source", "target"))
INVENTORY = {
    "schema": "drengine/inventory/v1",
    "hsm": {
        "name": "source",
        "network": {"defaultAction": "Deny", "ipRules": [{"value": "10.0.0.1"}]},
    },
    "keys": [{"name": "alpha"}, {"name": "beta"}],
}
SENT_MS = 1_795_000_000_000
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job", "1")

OURS = target(
    admins=(ME,),
    tags={RUN_TAG: str(RUN)},
    network={"bypass": "AzureServices", "defaultAction": "Allow"},
)
ACTIVE = replace(OURS, activation_status="Active")
THEIRS = replace(OURS, tags={RUN_TAG: "r-another"})
STRANGE = replace(OURS, tags={RUN_TAG: "r-strange"})


@dataclass
class World:
    """A cloud to be looked at: every port in one, as far as a probe asks it."""

    hsm_there: HsmResource | None = OURS
    keys_there: Sequence[str] | Exception = ()
    roles: Sequence[RoleAssignment] = ()
    deleted_there: Sequence[DeletedHsm] = ()
    folders: Sequence[str] = ()
    upload: OperationStatus | None = None
    exchange: str = "x5t"
    rows: Sequence[InstanceKey] = (InstanceKey("source_tde", "AzureKeyVault", OLD, ""),)
    protector_uri: str = OLD
    busy_with: Sequence[str] = ()
    databases_there: Sequence[Database] = ()
    versions_there: Sequence[KeyVersion] | None = None
    role_there: str = "Primary"
    job: OperationState | None = None
    asked: list[str] = field(default_factory=list)

    async def get(self, *_: str) -> HsmResource | None:
        return self.hsm_there

    async def all(self) -> list[HsmResource]:
        return [self.hsm_there] if self.hsm_there else []

    async def check_name(self, _: str) -> NameCheck:
        return NameCheck(available=True)

    async def deleted(self) -> Sequence[DeletedHsm]:
        return self.deleted_there

    def hsm(self, uri: str) -> Any:
        assert self.hsm_there is not None
        assert uri.rstrip("/") == self.hsm_there.uri.rstrip("/")
        return self

    async def key_names(self) -> Sequence[str]:
        if isinstance(self.keys_there, Exception):
            raise self.keys_there
        return self.keys_there

    async def versions(self, _: str) -> Sequence[KeyVersion]:
        if self.versions_there is None:
            raise NotAuthorized("may not list them", status=403)
        return self.versions_there

    async def newest(self, _: str) -> KeyVersion | None:
        return next(reversed(self.versions_there or ()), None)

    async def role_assignments(self) -> Sequence[RoleAssignment]:
        return self.roles

    async def list_folders(self, *_: Any) -> Sequence[str]:
        return self.folders

    async def upload_status(self) -> OperationStatus | None:
        return self.upload

    async def transfer_key(self) -> TransferKey:
        return TransferKey(b"", self.exchange)

    async def keys(self, _: str) -> Sequence[InstanceKey]:
        return self.rows

    async def protector(self, *_: object) -> Protector:
        return Protector("name", "AzureKeyVault", self.protector_uri, "", False)

    async def busy(self, _: str) -> Sequence[str]:
        return self.busy_with

    async def databases(self, _: str) -> Sequence[Database]:
        return self.databases_there

    async def inaccessible(self, instance: str) -> list[Database]:
        return [one for one in await self.databases(instance) if one.status == "Inaccessible"]

    async def instances(self, _: str = "") -> list[Instance]:
        return [Instance("/mi-1", "mi-1", "rg", "northeurope", "Ready", "", "", ())]

    async def failover_groups(self, _: object) -> list[FailoverGroup]:
        seen = ("fog", "fog", "rg", "northeurope", self.role_there, "CATCH_UP")
        return [FailoverGroup(*seen, primary="/mi-1", secondary="/mi-2")]

    async def poll(self, operation: Operation) -> OperationStatus:
        assert operation == JOB
        assert self.job is not None
        return OperationStatus(self.job)

    def cloud(self) -> Any:
        names = ("hsms", "operations", "storage", "sql")
        return SimpleNamespace(
            **dict.fromkeys(names, self), hsm=self.hsm, consumers=FakeConsumers()
        )


RETIRING = {
    "key": "tde",
    "whole": True,
    "newest": VERSION,
    "versions": [{"version": VERSION, "enabled": True, "created": 1}],
    "rows": [{"instance": "/mi-1", "name": "source_tde", "uri": OLD, "thumbprint": ""}],
    "instances": ["/mi-1"],
    "linked": ["mi-1"],
}

VALUES = {
    "name": "target",
    "resource_group": "rg",
    "location": "northeurope",
    "folder": "mhsm-source-2026111810120000",
    "exchange": "x5t",
    "group": {
        "name": "fog",
        "failover_group": {"name": "fog", "resource_group": "rg"},
        "members": [
            {"id": "/mi-1", "name": "mi-1", "resource_group": "rg", "location": "northeurope"}
        ],
    },
    "retiring": RETIRING,
    "state": "taken-over",
    "attempt": "last",
    "role": "Primary",
    "to": "North Europe",
    "members": [{"id": "/mi-1", "principals": ["p1"]}],
}


def version(name: str = VERSION, *, enabled: bool = True) -> KeyVersion:
    return KeyVersion("tde", name, f"{OLD}", "RSA-HSM", (), enabled, 1, 1, None, None)


def look(action: str, world: World, **more: Any) -> Any:
    """Probe an action; by default its intent is recorded and its answer lost."""
    return asyncio.run(REGISTRY.actions[action].probe(context(world, **more)))


def context(world: World, **more: Any) -> StepContext:
    """Return what an action is given; by default its intent is recorded and its answer lost."""
    sent: dict[str, Any] = {"intent_at_ms": SENT_MS, "sends": 1, "now_ms": SENT_MS + 200_000}
    sent["before"] = {"keys": 0}
    sent["operation"] = JOB if world.job else None
    return StepContext(
        run=RUN,
        root=RUN,
        step="step",
        run_class=RunClass.DRILL,
        cloud=with_lookups(world.cloud()),
        where=WHERE,
        objects=SimpleNamespace(get_object=lambda _: json.dumps(INVENTORY).encode()),  # type: ignore[arg-type]
        secret=Secret,
        values=VALUES,
        inputs={
            "resource_group": "rg",
            "target_hsm": "target",
            "source_hsm": "source",
            "container_url": "https://acct.blob.core.windows.net/backups",
            "inventory": {"sha256": digest(INVENTORY), "path": "inventory.json"},
        },
        plan={
            "abandoned": {"run": "r-another"},
            "original": {"run": "r-another"},
            "retiring": RETIRING,
        },
        **(sent | more),
    )


def role(name: str, principal: str) -> RoleAssignment:
    return RoleAssignment("r1", "/keys", name, principal)


LINKED = (World().rows[0], InstanceKey("target_tde", "AzureKeyVault", NEW, ""))
AS_BEFORE = {
    "bypass": "AzureServices",
    "defaultAction": "Deny",
    "ipRules": [{"value": "10.0.0.1/32"}],
}
SICK = (Database("hr", "Inaccessible"),)
ANOTHERS = (InstanceKey("other", "AzureKeyVault", NEW, ""),)
DISABLED, NEWER = version(enabled=False), version("f" * 32)
YOUNG, AGED = "mhsm-target-2026111900000000", "mhsm-target-2026010100000000"


def standby(source: str, state: str) -> HsmResource:
    return replace(ACTIVE, tags=Standby(source, "2026-11-18T10:12:00Z", state).tags)


DELETED = DeletedHsm("target", "northeurope", "", "2027-03-23T00:00:00Z", True, "/target")

TABLE: list[tuple[str, World, type, World, type, World, type]] = [
    ("hsm.create", World(None), Absent, World(), Present, World(THEIRS), Undecidable),
    ("hsm.adopt", World(THEIRS), Absent, World(), Present, World(STRANGE), Undecidable),
    ("hsm.claim", World(THEIRS), Absent, World(), Present, World(STRANGE), Undecidable),
    (
        "hsm.recover_deleted",
        *(World(None, deleted_there=[DELETED]), Absent),
        *(World(), Present),
        *(World(None), Busy),
    ),
    (
        "hsm.protect",
        *(World(replace(OURS, purge_protection=False)), Absent),
        *(World(replace(OURS, purge_protection=True)), Present),
        *(World(replace(OURS, provisioning_state="Updating")), Busy),
    ),
    (
        "hsm.configure_network",
        *(World(), Absent),
        *(World(replace(OURS, network=AS_BEFORE)), Present),
        *(World(replace(OURS, provisioning_state="Updating")), Busy),
    ),
    (
        "hsm.grant_identities",
        *(World(), Absent),
        *(World(roles=[role(CRYPTO_SERVICE_USER, "p1")]), Present),
        *(World(roles=[role(CRYPTO_SERVICE_USER, "p2")]), Absent),
    ),
    (
        "hsm.grant_self",
        *(World(), Absent),
        *(World(roles=[role(CRYPTO_AUDITOR, ME)]), Present),
        *(World(roles=[role(CRYPTO_AUDITOR, "p2")]), Absent),
    ),
    (
        "securitydomain.upload",
        *(World(), Absent),
        *(World(ACTIVE), Present),
        *(World(exchange="another"), Stale),
    ),
    (
        "hsm.backup",
        *(World(folders=[AGED]), Absent),
        *(World(folders=[AGED, YOUNG]), Present),
        *(World(), Absent),
    ),
    (
        "hsm.restore",
        *(World(ACTIVE), Absent),
        *(World(ACTIVE, keys_there=("beta", "alpha")), Present),
        *(World(ACTIVE, keys_there=("alpha", "theirs")), Undecidable),
    ),
    (
        "sql.link_keys",
        *(World(), Absent),
        *(World(rows=LINKED), Present),
        *(World(rows=(LINKED[0], InstanceKey("x", "AzureKeyVault", NEW + "0", ""))), Absent),
    ),
    (
        "sql.set_protector",
        *(World(), Absent),
        *(World(protector_uri=NEW), Present),
        *(World(busy_with=["UpdateServer"]), Busy),
    ),
    (
        "sql.reevaluate",
        *(World(databases_there=SICK), Absent),
        *(World(), Present),
        *(World(databases_there=(*SICK, Database("ok", "Online"))), Absent),
    ),
    (
        "key.unlink",
        *(World(), Absent),
        *(World(rows=()), Present),
        *(World(rows=(*World().rows, *ANOTHERS)), Absent),
    ),
    (
        "key.link_again",
        *(World(rows=()), Absent),
        *(World(), Present),
        *(World(rows=ANOTHERS), Absent),
    ),
    (
        "key.disable",
        *(World(versions_there=[version()]), Absent),
        *(World(versions_there=[DISABLED]), Present),
        *(World(versions_there=[version(), version("f" * 32, enabled=False)]), Absent),
    ),
    (
        "key.enable",
        *(World(versions_there=[DISABLED]), Absent),
        *(World(versions_there=[version()]), Present),
        *(World(versions_there=[DISABLED, NEWER]), Absent),
    ),
    (
        "key.new_version",
        *(World(rows=LINKED, protector_uri=NEW, versions_there=[version()]), Absent),
        *(World(protector_uri=NEW, versions_there=[version(), NEWER]), Present),
        *(World(versions_there=[version()]), Present),  # no instance needs one
    ),
    (
        "key.replace_protector",
        *(World(protector_uri=NEW, versions_there=[NEWER]), Absent),
        *(World(versions_there=[NEWER]), Present),
        *(World(protector_uri=NEW, versions_there=[NEWER], busy_with=["Update"]), Busy),
    ),
    (
        "key.delete",
        *(World(versions_there=[DISABLED]), Absent),
        *(World(versions_there=[]), Present),
        *(World(versions_there=[DISABLED, NEWER]), Absent),
    ),
    (
        "sqlmi.fail_over",
        *(World(role_there="Secondary"), Absent),
        *(World(), Present),
        *(World(role_there="Secondary", job=OperationState.SUCCEEDED), Undecidable),
    ),
    (
        "standby.mark",
        *(World(standby("source", "ready")), Absent),
        *(World(standby("source", "taken-over")), Present),
        *(World(standby("another", "ready")), Undecidable),
    ),
]
BY_JOB_OR_HARMLESS = {
    "readiness.backup": "it looks as `hsm.backup` does, at the living HSM",
    "recovery.backup": "it looks as `hsm.backup` does; `test_closing` has its failures",
    **dict.fromkeys(
        ("key.record_use", "key.disable_on_standbys", "key.unlink_standbys"),
        "they need tags, backups or a standby: `test_key_in_use` has their worlds",
    ),
    "resources.put_back": "it reads other resources: `test_restore_resources` has its worlds",
    "readiness.check_backup": "found by its recorded job; a second check changes nothing",
    **dict.fromkeys(
        ("hsm.delete_copy", "hsm.purge_copy", "backup.delete_copy"),
        "they need more of the journal: `test_delete_copy` has their worlds",
    ),
    "hsm.grant_temporary_roles": "it needs what a triage read first; its situations play it",
    "hsm.remove_temporary_roles": "it needs what a triage read first; its situations play it",
    "sql.restore_access": "it needs what the run read first: `test_restore_access` has its worlds",
    **dict.fromkeys(
        (
            name
            for name, spec in REGISTRY.specs.items()
            if name.startswith("practice.") and spec.changes
        ),
        "they look as the actions for the target do: `test_practice`, `test_practice_with_sql`",
    ),
    **dict.fromkeys(
        ("living.backup", "living.check_backup", "living.restore"),
        "they look as the actions for the target do, at an HSM without a tag: `test_restore_in_place`",
    ),
    **dict.fromkeys(
        ("standby.backup", "standby.check_backup", "standby.refresh", "standby.go_back"),
        "they compare two HSMs: `test_refresh` has their worlds",
    ),
    **dict.fromkeys(
        (
            name
            for name, action in REGISTRY.actions.items()
            if name.startswith("keyvault.") and action.spec.changes
        ),
        "they look at two vaults, not at an HSM: `test_vault_pair` has their worlds",
    ),
    **dict.fromkeys(
        ("consumer.link_keys", "consumer.repoint", "consumer.revalidate"),
        "they look at other services: `test_repoint_consumer` has their worlds",
    ),
    **dict.fromkeys(
        ("sql.revalidate_copies", "sql.drop_copies", "sqlmi.delete_group", "sqlmi.create_group"),
        "they compare two instances: `test_reseed` has their worlds",
    ),
    **dict.fromkeys(
        (
            *("sqlmi.grant_target", "sqlmi.link_backup_keys", "sqlmi.protect_empty_target"),
            "sqlmi.restore_database",
        ),
        "they look at a target that people have created: `test_sqlmi_geo_restore` has their worlds",
    ),
    "hsm.adopt_candidate": "as `hsm.adopt`, and it also reads the identities: `test_candidate`",
    "standby.attach": "it compares the tags with the plan: `test_old_standby` has its worlds",
    "hsm.add_region": "it reads the regions of an HSM without a tag: `test_regions`",
    "hsm.admit_operator": "it asks the HSM's firewall: `test_inferred_firewall` has its worlds",
    "hsm.restore_check": "found by its recorded job; a second check changes nothing",
    **dict.fromkeys(
        ("command", "command.checked"),
        "a runbook's author says how to look, or a person looks: `test_commands` has them",
    ),
    "sql.validate": "it changes nothing, and is simply asked again",
    "securitydomain.download": "a second download writes one more sealed copy",
}
"""Actions without an effect that could be looked for, and why that is no harm."""


def test_every_action_that_changes_something_has_its_row():
    changing = {name for name, action in REGISTRY.actions.items() if action.spec.changes}
    assert changing == {row[0] for row in TABLE} | BY_JOB_OR_HARMLESS.keys()


@pytest.mark.parametrize("row", TABLE, ids=lambda row: row[0])
def test_an_action_knows_nothing_from_its_own_effect_and_from_anothers(row):
    action, *worlds = row
    for world, expected in zip(worlds[::2], worlds[1::2], strict=True):
        found = look(action, world)
        assert isinstance(found, expected), f"{world}: {found}"


@pytest.mark.parametrize(
    "action", [row[0] for row in TABLE if row[0].startswith(("hsm.", "security"))]
)
def test_what_carries_another_runs_tag_is_never_taken_for_ours(action):
    if action == "hsm.recover_deleted":
        return  # what lived before has nobody's tag, or that of the run which once created it
    theirs = World(replace(THEIRS, activation_status="Active"))
    asks = ("hsm.create", "hsm.adopt", "hsm.claim", "hsm.backup", "hsm.grant_identities")
    if action in asks:
        # The first three ask the tag themselves; a backup's folders and a grant are not tagged.
        assert not isinstance(look(action, theirs), Present)
        return
    with pytest.raises(GuardError, match="it is not this run's"):
        look(action, theirs)


@pytest.mark.parametrize("keys", [("alpha", "beta"), ("alpha",), ()])
def test_a_restore_that_this_run_did_not_send_is_never_adopted(keys):
    found = look("hsm.restore", World(ACTIVE, keys_there=keys), intent_at_ms=None, sends=0)
    assert isinstance(found, Absent)


@pytest.mark.parametrize("before", [{}, {"keys": 2}, {"keys": 1}])
def test_keys_prove_a_restore_only_where_none_was_there_before_it(before):
    world = World(ACTIVE, keys_there=("alpha", "beta"))
    found = look("hsm.restore", world, before=before)
    assert isinstance(found, Undecidable)
    assert "before the request" in found.why


def test_keys_that_were_others_before_and_are_the_backups_now_prove_a_restore():
    world = World(ACTIVE, keys_there=("alpha", "beta"))
    others, same = ({"keys": 2, "names": digest(names)} for names in (["late"], ["alpha", "beta"]))
    assert isinstance(look("hsm.restore", world, before=others), Present)
    assert isinstance(look("hsm.restore", world, before=same), Undecidable)


def test_the_keys_of_the_target_are_read_before_a_restore_is_sent():
    restore = REGISTRY.actions["hsm.restore"]
    both = {"keys": 2, "names": digest(["alpha", "beta"])}
    for there, before in (((), {"keys": 0}), (("beta", "alpha"), both)):
        world = World(ACTIVE, keys_there=there)
        assert asyncio.run(restore.before(context(world))) == before
    barred = World(ACTIVE, keys_there=NotAuthorized("403", status=403))
    assert asyncio.run(restore.before(context(barred))) == {}


def test_an_active_hsm_to_which_this_run_uploaded_nothing_is_for_a_person():
    found = look("securitydomain.upload", World(ACTIVE), intent_at_ms=None, sends=0)
    assert isinstance(found, Undecidable)
    assert "Find out who activated it" in found.advice


def test_a_restore_that_took_our_role_away_cannot_be_told():
    world = World(ACTIVE, keys_there=NotAuthorized("403", status=403))
    assert isinstance(look("hsm.restore", world), Undecidable)


@pytest.mark.parametrize(
    ("state", "expected"),
    [(OperationState.RUNNING, InProgress), (OperationState.SUCCEEDED, Present)],
)
@pytest.mark.parametrize("action", ["hsm.backup", "hsm.restore", "hsm.restore_check"])
def test_a_recorded_job_is_asked_before_anything_else(action, state, expected):
    assert isinstance(look(action, World(ACTIVE, job=state), operation=JOB), expected)


@pytest.mark.parametrize("state", [OperationState.FAILED, OperationState.LOST])
def test_a_job_that_failed_or_vanished_decides_nothing(state):
    world = World(ACTIVE, job=state, keys_there=("alpha", "beta"))
    assert isinstance(look("hsm.restore", world, operation=JOB), Present), "the keys decide"


@dataclass
class Refusing(World):
    """A cloud whose HSM refuses every restore."""

    async def start_restore(self, *_: Any) -> Operation:
        raise AzureError("400 BadParameter", status=400)


@pytest.mark.parametrize(
    ("folders", "hint"),
    [
        ([YOUNG, AGED], "In case that is the cause, resume after 2026-11-19T00:30:00Z"),
        ([AGED], ""),
    ],
)
def test_a_refused_restore_says_when_the_targets_backup_is_old_enough(folders, hint):
    world = Refusing(ACTIVE, folders=folders)
    now_ms = 1_795_046_400_000 + 60_000  # a minute after the young backup
    with pytest.raises(AzureError) as refused:
        asyncio.run(REGISTRY.actions["hsm.restore"].start(context(world, now_ms=now_ms)))
    assert hint in refused.value.hint
    assert bool(hint) == bool(refused.value.hint)


def test_a_refused_restore_stays_refused_when_no_more_can_be_told():
    class Mute(Refusing):
        async def list_folders(self, *_: Any) -> list[str]:
            raise AzureError("503", status=503, transient=True)

    with pytest.raises(AzureError) as refused:
        asyncio.run(REGISTRY.actions["hsm.restore"].start(context(Mute(ACTIVE))))
    assert (refused.value.status, refused.value.transient) == (400, False)


@dataclass
class RefusingTheCheck(World):
    """A cloud whose HSM refuses the pre-restore check, or the read of its job."""

    error: Exception | None = None

    def checks_restores(self) -> bool:
        return True

    async def start_restore_check(self, *_: Any) -> Operation:
        raise self.error

    async def poll(self, operation: Operation) -> OperationStatus:
        if self.error:
            raise self.error
        return await super().poll(operation)


def refusal(status: int, code: str, quotation: str, *, transient: bool = False) -> AzureError:
    return AzureError(
        str(status),
        operation="checking the folder in the container",
        status=status,
        service_code=code,
        quotation=quotation,
        transient=transient,
    )


CHECK = REGISTRY.actions["hsm.restore_check"]
BUSY = refusal(409, "Conflict", "Another job runs.", transient=True)


@pytest.mark.parametrize(
    ("error", "more"),
    [
        (refusal(404, "NotFound", "The requested path was not found."), {}),
        (refusal(403, "AccessDenied", "Not authorized to access restore/start/action"), {}),
        (refusal(400, "BadParameter", "The api-version is not supported."), {}),
        (BUSY, {"is_retried": lambda _: False}),
        (UnknownOutcome("500"), {"sends": 2}),
    ],
)
def test_a_refusal_of_the_restore_check_itself_lets_the_run_go_on_with_a_warning(error, more):
    world = RefusingTheCheck(ACTIVE, error=error)
    outputs = asyncio.run(CHECK.start(context(world, **more)))
    verified = asyncio.run(CHECK.verify(context(world, outputs={"step": outputs})))
    assert outputs == {"not_checked": error.message}
    assert [finding.severity for finding in verified.findings] == [Severity.WARN]


@pytest.mark.parametrize(
    "error",
    [
        refusal(400, "BadParameter", "The SAS token has expired."),
        refusal(400, "InvalidStorageUri", "Not valid."),
        refusal(404, "NotFound", "No backup in that folder."),
        BUSY,
        UnknownOutcome("the first response is lost"),
    ],
)
def test_a_refusal_about_the_backup_or_one_that_is_retried_is_raised_by_the_check(error):
    with pytest.raises(type(error)) as raised:
        asyncio.run(CHECK.start(context(RefusingTheCheck(ACTIVE, error=error))))
    assert raised.value is error


@pytest.mark.parametrize(
    ("job", "error", "state", "outputs"),
    [
        (OperationState.FAILED, None, OperationState.FAILED, []),
        (OperationState.SUCCEEDED, None, OperationState.SUCCEEDED, []),
        (OperationState.LOST, None, OperationState.SUCCEEDED, ["not_checked"]),
        (None, refusal(403, "AccessDenied", "No."), OperationState.SUCCEEDED, ["not_checked"]),
    ],
)
def test_only_a_job_that_has_failed_fails_the_restore_check(job, error, state, outputs):
    status = asyncio.run(CHECK.poll(context(RefusingTheCheck(ACTIVE, job=job, error=error)), JOB))
    assert (status.state, list(CHECK.outputs_of(status))) == (state, outputs)


@pytest.mark.parametrize("action", ["securitydomain.exchange_key", "sql.roles"])
def test_a_read_that_a_person_marked_as_done_was_not_made(action):
    """What only the step itself can read out is missing then; that is no error of the engine."""
    seen = asyncio.run(REGISTRY.actions[action].verify(context(World(), outputs={"step": {}})))
    assert not all_hold(seen.findings)


def test_no_switch_is_sent_to_a_key_whose_link_was_left_out():
    """A person may skip the link; the service would refuse the switch at every resume."""
    action = REGISTRY.actions["sql.set_protector"]
    with pytest.raises(GuardError, match="nothing was sent") as refused:
        asyncio.run(action.before(context(World())))
    assert f"az sql mi key create -g RG --mi mi-1 -k {NEW}" in refused.value.hint
    linked = InstanceKey(instance_key_name(NEW).upper(), "AzureKeyVault", NEW, "")
    there = World(rows=(World().rows[0], linked))
    assert asyncio.run(action.before(context(there))) == {}


@pytest.mark.parametrize("name", ["hsm.grant_self", "hsm.grant_identities", "hsm.restore"])
def test_a_role_that_takes_the_documented_ten_minutes_is_waited_for(name):
    assert REGISTRY.actions[name].spec.settle_ms >= 11 * 60_000
