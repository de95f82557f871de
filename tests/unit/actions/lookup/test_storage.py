"""How az is told the same way to the storage that a run goes."""

import asyncio
import json
import shlex
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, ours

from drengine.actions.discovery import discover_backup
from drengine.actions.lookup.storage import az_options, sas_facts
from drengine.actions.registry import REGISTRY
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.secret import Secret
from drengine.engine.state.operations import Operation, OperationKind
from drengine.estate.azure_resources import BlobItem, StorageAccount
from drengine.estate.consumers.key_users import KeyUsers

URL = "https://contosobackups.blob.core.windows.net/hsm"
NOW_MS = 1_795_341_600_000  # 2026-11-22T10:00:00Z


def options(rights: str = "rl", **inputs: Any) -> str:
    ctx = SimpleNamespace(inputs={"container_url": URL, **inputs}, now_ms=NOW_MS)
    return az_options(ctx, rights)  # type: ignore[arg-type]


def test_an_identity_and_a_given_sas_are_named_as_az_names_them():
    assert options() == f"--storage-resource-uri {URL} --use-managed-identity true"
    assert options(storage_sas="env:SAS") == f"--storage-resource-uri {URL} -t $SAS"


def test_a_sas_that_the_sign_in_makes_is_made_by_az_in_place():
    said = options(storage_sas="mint:user-delegation")
    place, _, made = said.partition(" -t ")
    assert place == f"--storage-resource-uri {URL}"
    assert shlex.split(made[3:-2]) == [
        *("az", "storage", "container", "generate-sas", "--as-user", "--auth-mode", "login"),
        *("--https-only", "-o", "tsv", "--account-name", "contosobackups", "--name", "hsm"),
        *("--permissions", "rl", "--expiry", "2026-11-23T10:00:00Z"),
    ]


@pytest.mark.parametrize("sas", [None, "env:SAS", "mint:user-delegation"])
def test_what_an_address_holds_is_never_a_command(sas):
    said = options(container_url="https://a$(id).blob.x/c;reboot`id`", storage_sas=sas)
    assert "'https://a$(id).blob.x/c;reboot`id`'" in said
    if sas == "mint:user-delegation":
        assert "--account-name 'a$(id)' --name 'c;reboot`id`'" in said


FOLDER = "mhsm-source-2026111810120000"


class Minting:
    """A storage that makes SAS, and an HSM that takes them; with which rights is kept."""

    def __init__(self) -> None:
        self.made: list[str] = []
        self.used: list[str] = []
        self.account: StorageAccount | None = None
        self.refusal = ""

    async def storage_account(self, _: str) -> StorageAccount | None:
        return self.account

    async def refusal_of_sas(self, target: Any, *, any_counts: bool = False) -> str:
        assert target.sas is not None
        return self.refusal if any_counts else ""

    async def get(self, *_: str) -> Any:
        return ours(activation_status="Active")

    async def instances(self, *_: str) -> list[Any]:
        return []

    all = subscriptions = instances

    async def using(self, *_: Any) -> KeyUsers:
        return KeyUsers((), ())

    async def delegated_sas(self, _url: str, rights: str, _now_ms: int) -> Secret:
        self.made.append(rights)
        return Secret(f"sr=c&sp={rights}&se=2026-11-23&sig=x")

    async def list_folders(self, target: Any, _: str) -> list[str]:
        self.used.append(sas_facts(target.sas)["rights"])
        return [FOLDER]

    async def list_blobs(self, target: Any, prefix: str) -> list[BlobItem]:
        self.used.append(sas_facts(target.sas)["rights"])
        return [BlobItem(f"{prefix}b", 1, "e")]

    async def start(self, target: Any, *_: str) -> Operation:
        self.used.append(sas_facts(target.sas)["rights"])
        return Operation(OperationKind.HSM_JOB, "u")

    start_backup = start_restore = start_restore_check = start

    def checks_restores(self) -> bool:
        return True

    def given(self, **values: Any) -> Any:
        cloud = SimpleNamespace(storage=self, hsms=self, hsm=lambda _: self, subscription=self)
        cloud.sql = cloud.consumers = self
        values = {"folder": FOLDER, "source_hsm": "source", "container_url": URL, **values}
        sas = "mint:user-delegation"
        return context(cloud, values={**values, "storage_sas": sas}, inputs={"storage_sas": sas})


@pytest.mark.parametrize(
    ("action", "rights"),
    [("hsm.backup", "crdw"), ("hsm.restore", "rl"), ("hsm.restore_check", "crdwl")],
)
def test_a_sas_that_is_made_for_the_hsm_allows_what_is_documented_for_that_use(action, rights):
    world = Minting()
    asyncio.run(REGISTRY.actions[action].start(world.given()))
    assert world.used == ["".join(sorted(rights))]


def test_a_sas_that_is_made_for_our_own_looks_lists_only():
    world = Minting()
    asyncio.run(discover_backup(world.given(folder="latest")))
    asyncio.run(REGISTRY.observers["backup-folder"](world.given()))
    asyncio.run(REGISTRY.observers["storage-access"](world.given()))
    outputs = {"step": {"folder": FOLDER}}
    asyncio.run(REGISTRY.actions["hsm.backup"].verify(replace(world.given(), outputs=outputs)))
    asyncio.run(
        REGISTRY.actions["hsm.backup"].probe(replace(world.given(), intent_at_ms=1, sends=1))
    )
    assert set(world.made) == {"l"}


@pytest.mark.parametrize(("known", "told"), [({}, True), ({"external_keys_known": True}, False)])
def test_the_plan_says_where_the_inventory_does_not_know_of_external_keys(known, told):
    ctx = Minting().given()
    text = json.dumps({"schema": "drengine/inventory/v1", "hsm": {}, "keys": [], **known}).encode()
    given = {"sha256": sha256_hex(text), "path": "inventory.json"}
    objects = SimpleNamespace(get_object=lambda _: text)
    ctx = replace(ctx, objects=objects, values={**ctx.values, "inventory": given})
    assert ("external_keys" in asyncio.run(discover_backup(ctx))) is told


def problems_of(world: Minting, **inputs: Any) -> list[str]:
    ctx = world.given()
    ctx = replace(ctx, inputs={**ctx.inputs, **inputs})
    found: list[str] = asyncio.run(REGISTRY.observers["storage-access"](ctx))["problems"]
    return found


def test_a_sas_of_the_sign_in_that_the_storage_refuses_is_a_problem():
    world = Minting()
    assert problems_of(world) == []
    world.refusal = "403: only for a user"
    (problem,) = problems_of(world)
    assert problem == (
        "the storage does not take a SAS that your sign-in makes: 403: only for a user"
    )


def test_a_sas_that_lasts_longer_than_its_account_allows_is_a_problem_where_it_is_refused():
    world = Minting()
    lasting = "sr=c&sp=cdlrw&st=2026-11-18T10:00Z&se=2026-11-22T10:00Z&sig=x"
    world.refusal = "403"
    assert problems_of(world, storage_sas=lasting) == []  # it may be a firewall
    world.account = StorageAccount("/a", shuts_out=False, sas_lasts_ms=36 * 3_600_000)
    (problem,) = problems_of(world, storage_sas=lasting)
    assert "takes no SAS for more than 36 hours, and this one is for 96" in problem
    world.refusal = ""
    assert problems_of(world, storage_sas=lasting) == []


IDENTITY = (
    "/subscriptions/s/resourceGroups/rg/providers"
    "/Microsoft.ManagedIdentity/userAssignedIdentities/backups"
)


def seen_of_an_identity(answer: str | AzureError | None) -> dict[str, Any]:
    async def principal_of(identity: str) -> str | None:
        assert identity == IDENTITY
        if isinstance(answer, AzureError):
            raise answer
        return answer

    cloud = SimpleNamespace(subscription=SimpleNamespace(principal_of=principal_of))
    given = context(cloud, inputs={"storage_identity": IDENTITY})
    return asyncio.run(REGISTRY.observers["storage-access"](given))


def test_whether_an_identity_exists_is_read():
    assert seen_of_an_identity("p")["exists"] is True
    assert seen_of_an_identity(None)["exists"] is False


def test_an_identity_that_cannot_be_read_is_not_known_and_holds_nothing_up():
    for error in (
        NotAuthorized("no right", status=403),
        AzureError("later", status=503, transient=True),
    ):
        seen = seen_of_an_identity(error)
        assert (seen["problems"], seen["exists"], seen["unread"]) == ([], True, error.message)


@pytest.mark.parametrize(
    ("status", "why", "has_advice"),
    [
        (403, "refused", True),
        (503, "Azure responded with 503", False),
        (0, "request failed", False),
    ],
)
def test_only_a_403_for_the_identity_advises_to_ask_someone_else(status, why, has_advice):
    async def principal_of(_identity: str) -> str:
        raise AzureError("refused", status=status)

    cloud = SimpleNamespace(subscription=SimpleNamespace(principal_of=principal_of))
    given = context(cloud, inputs={"storage_identity": IDENTITY})
    names = ("storage-access", "backup-identity")
    facts = {name: asyncio.run(REGISTRY.observers[name](given)) for name in names}
    (finding,) = REGISTRY.rules["H05"].check(facts, given)
    assert finding.message.endswith(why)
    assert (bool(finding.advice), IDENTITY in finding.message) == (has_advice, has_advice)
