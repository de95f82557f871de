"""A pair of Key Vaults: what each action finds done, what it leaves to people, and the rules."""

import asyncio
import base64
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
from support import fake_reads

from drengine.actions.action import Absent, Busy, Present, StepContext, Undecidable
from drengine.actions.gate_wording.describe_fact import describe
from drengine.actions.gate_wording.fact_wordings import FACT_WORDINGS
from drengine.actions.lookup.target import instance_key_name
from drengine.actions.registry import REGISTRY
from drengine.actions.vault_pair.vault_keys import GRANT_KEYS
from drengine.common.errors import AzureError, GuardError, InputError, NotAuthorized
from drengine.estate.azure_resources import (
    Database,
    FailoverGroup,
    Instance,
    InstanceKey,
    KeyVersion,
    Protector,
    Vault,
)
from drengine.runbook.types.findings import Severity

WEST, NORTH = (
    Vault(f"/vaults/{name}", name, region, f"https://{name}.vault.azure.net", "t", True)
    for name, region in (("kv-we", "westeurope"), ("kv-ne", "northeurope"))
)
CAN_USE = {"p-a": ("get", "unwrapkey", "wrapkey"), "p-b": ("all",)}
V1, V2 = "1" * 32, "2" * 32


def kid(vault: Vault, name: str, version: str) -> str:
    return f"{vault.uri}/keys/{name}/{version}"


def key(
    vault: Vault, name: str = "tde", version: str = V1, *, bits: int = 2048, **more: Any
) -> Any:
    """Return a version of a key; its public part depends on the version only."""
    n = (1 << (bits - 1)) + int(version[0], 16)
    text = base64.urlsafe_b64encode(n.to_bytes(bits // 8, "big")).decode().rstrip("=")
    at = int(version[0], 16)
    made = KeyVersion(
        name, version, kid(vault, name, version), "RSA", (), True, at, n=text, e="AQAB"
    )
    return replace(made, **more)


def row(vault: Vault, name: str = "tde", version: str = V1) -> InstanceKey:
    uri = kid(vault, name, version)
    return InstanceKey(instance_key_name(uri), "AzureKeyVault", uri, "")


@dataclass
class Pair:
    """Two vaults and the two instances of a failover group."""

    first: list[KeyVersion] = field(default_factory=lambda: [key(WEST)])
    second: list[KeyVersion] = field(default_factory=list)
    vaults_there: tuple[Vault, ...] = (WEST, NORTH)
    deleted_names: tuple[str, ...] = ()
    rows: dict[str, list[InstanceKey]] = field(
        default_factory=lambda: {"/mi-a": [row(WEST)], "/mi-b": [row(WEST)]}
    )
    protectors: dict[str, str] = field(
        default_factory=lambda: dict.fromkeys(("/mi-a", "/mi-b"), kid(WEST, "tde", V1))
    )
    rotates: bool = False
    busy_with: tuple[str, ...] = ()
    sick: tuple[Database, ...] = ()
    copied: list[str] = field(default_factory=list)
    refusal: AzureError | None = None

    async def all(self, _: str = "") -> tuple[Vault, ...]:
        return self.vaults_there

    async def subscriptions(self) -> list[str]:
        return ["workloads", "security"]

    async def get(self, instance: str) -> Instance:
        return next(member for member in await Pair.instances(self) if member.id == instance)

    async def versions(self, vault: Vault, name: str) -> list[KeyVersion]:
        found = self.first if vault.name == WEST.name else self.second
        return [one for one in found if one.name == name]

    async def has_deleted(self, vault: Vault, name: str) -> bool:
        return vault.name == NORTH.name and name in self.deleted_names

    async def may_use_keys(self, vault: Vault, principal: str) -> bool:
        return principal in vault.policies

    async def keys_with_own_role(self, vault: Vault, _: str) -> frozenset[str]:
        return frozenset({"tde"} if vault.name == WEST.name else ())

    async def create_key(
        self, vault: Vault, name: str, *_: object, expires: int | None, operations: Any
    ) -> None:
        self.first.append(key(vault, name, exp=expires, key_ops=tuple(operations)))

    async def put_copy(self, _: Vault, __: Vault, name: str) -> None:
        if self.refusal:
            raise self.refusal
        self.copied.append(name)

    async def instances(self, _: str = "") -> list[Instance]:
        return [
            Instance(f"/mi-{one}", f"mi-{one}", "rg", region, "Ready", "", "", (f"p-{one}",))
            for one, region in (("a", "westeurope"), ("b", "northeurope"))
        ]

    async def failover_groups(self, asked: list[Instance]) -> list[FailoverGroup]:
        role = "Primary" if asked[0].location == "westeurope" else "Secondary"
        names = ("/fog", "fog", "rg", asked[0].location, role, "CATCH_UP")
        return [FailoverGroup(*names, "/mi-a", "/mi-b", "northeurope")]

    async def keys(self, instance: str) -> list[InstanceKey]:
        return self.rows[instance]

    async def protector(self, instance: str) -> Protector:
        return Protector("name", "AzureKeyVault", self.protectors[instance], "", self.rotates)

    async def databases(self, _: str) -> list[Database]:
        return [Database("orders", "Online")]

    async def inaccessible(self, _: str) -> tuple[Database, ...]:
        return self.sick

    async def busy(self, _: str) -> tuple[str, ...]:
        return self.busy_with

    async def geographies(self) -> dict[str, str]:
        return {"westeurope": "Europe", "northeurope": "Europe", "eastus": "United States"}


def context(
    world: Pair, *, new_key: str = "", role: str = "Secondary", chosen: Any = None, **more: Any
) -> StepContext:
    ports = SimpleNamespace(vaults=world, sql=world, subscription=world, consumers=world)
    given = {"first_vault": "kv-we", "second_vault": "kv-ne", "failover_group": "fog"}
    bare = fake_reads.context(ports, values={**given, "new_key": new_key, **(chosen or {})})
    pair = asyncio.run(REGISTRY.discoverers["keyvault.pair"](bare))
    values = {"group": pair["group"], "role": role}
    return replace(bare, plan={"pair": pair}, values=values, **more)


def look(action: str, world: Pair, **more: Any) -> Any:
    return asyncio.run(REGISTRY.actions[action].probe(context(world, **more)))


COPY = [key(NORTH)]
BOTH = {one: [row(WEST), row(NORTH)] for one in ("/mi-a", "/mi-b")}
OURS, THEIRS = ({"drengine-run": run} for run in (str(fake_reads.RUN), "r-another"))
GRANTED = tuple(replace(one, policies=CAN_USE) for one in (WEST, NORTH))


@pytest.mark.parametrize(
    ("action", "world", "expected"),
    [
        ("keyvault.copy_keys", Pair(), Absent),
        ("keyvault.copy_keys", Pair(second=COPY), Present),
        ("keyvault.copy_keys", Pair(second=[key(NORTH, version=V2)]), Undecidable),
        ("keyvault.copy_keys", Pair(second=[key(NORTH, n="AQ")]), Undecidable),
        ("keyvault.copy_keys", Pair(deleted_names=("tde",)), Undecidable),
        ("keyvault.grant_identities", Pair(), Absent),
        ("keyvault.grant_identities", Pair(vaults_there=GRANTED), Present),
        ("keyvault.grant_identities", Pair(vaults_there=(GRANTED[0], NORTH)), Absent),
        ("keyvault.link_keys", Pair(second=COPY), Absent),
        ("keyvault.link_keys", Pair(second=COPY, rows=BOTH), Present),
        ("keyvault.set_protector", Pair(second=COPY, rows=BOTH), Absent),
        (
            "keyvault.set_protector",
            Pair(second=COPY, protectors={"/mi-a": kid(WEST, "tde", V1), "/mi-b": COPY[0].kid}),
            Present,
        ),
        (
            "keyvault.set_protector",
            Pair(second=COPY, protectors=dict.fromkeys(BOTH, COPY[0].kid), rotates=True),
            Absent,
        ),
        ("keyvault.set_protector", Pair(second=COPY, busy_with=("UpdateServer",)), Busy),
        (
            "keyvault.set_protector",
            Pair(second=COPY, sick=(Database("orders", "Inaccessible"),)),
            Undecidable,
        ),
    ],
)
def test_an_action_knows_nothing_from_its_own_effect_and_from_anothers(action, world, expected):
    assert isinstance(look(action, world), expected)


@pytest.mark.parametrize(("tags", "expected"), [(OURS, Present), (THEIRS, Undecidable)])
def test_a_new_key_is_taken_for_done_only_with_this_runs_tag(tags, expected):
    world = Pair()
    assert isinstance(look("keyvault.create_key", world, new_key="tde-2"), Absent)
    world.first.append(key(WEST, "tde-2", tags=tags))
    assert isinstance(look("keyvault.create_key", world, new_key="tde-2"), expected)


@pytest.mark.parametrize("validity", [None, 400 * 86_400])
def test_a_new_key_is_valid_for_as_long_as_the_old_one_was(validity):
    world = Pair([key(WEST, created=1_000, exp=validity and 1_000 + validity)])
    ctx = replace(
        context(world, new_key="tde-2"), values={"kind": "RSA", "size": 3072}, now_ms=9_000_000
    )
    create = REGISTRY.actions["keyvault.create_key"]
    asyncio.run(create.start(ctx))
    assert world.first[-1].exp == (validity and 9_000 + validity)
    assert ("--expires 1971-02-05T02:30:00Z" in create.manual(ctx)) is bool(validity)


def test_a_conflict_is_done_where_the_keys_are_equal_and_stops_the_run_else():
    conflict = AzureError("409 Conflict", status=409, service_code="Conflict")
    copy, before = REGISTRY.actions["keyvault.copy_keys"], {"key": "tde"}
    equal = context(Pair(second=COPY, refusal=conflict), before=before)
    assert asyncio.run(copy.start(equal)) == {}
    other = context(Pair(second=[key(NORTH, n="AQ")], refusal=conflict), before=before)
    with pytest.raises(GuardError, match="another key of the name tde") as refused:
        asyncio.run(copy.start(other))
    assert "keyvault-pair-rotate" in refused.value.hint


def test_no_switch_is_sent_while_the_partner_lacks_the_key():
    one_side = {**BOTH, "/mi-a": []}
    switch = REGISTRY.actions["keyvault.set_protector"]
    with pytest.raises(GuardError, match=r"mi-a does not have tde/1+ linked"):
        asyncio.run(switch.before(context(Pair(second=COPY, rows=one_side))))
    ready = context(Pair(second=COPY, rows=BOTH))
    assert asyncio.run(switch.before(ready)) == {"kid": COPY[0].kid}


def test_older_versions_that_are_linked_are_linked_from_the_other_vault_too():
    versions = [[key(one, version=v) for v in (V1, V2)] for one in (WEST, NORTH)]
    linked = [row(WEST), row(WEST, version=V2)]
    world = Pair(*versions, rows={"/mi-a": linked, "/mi-b": linked})
    seen = look("keyvault.link_keys", world)
    assert seen.why == "2 of 4 keys are not linked"


def findings(rule: str, world: Pair, **more: Any) -> Any:
    ctx = context(world, **more)
    facts = {
        name: asyncio.run(REGISTRY.observers[name](ctx)) for name in REGISTRY.rules[rule].needs
    }
    return REGISTRY.rules[rule].check(facts, ctx)


@pytest.mark.parametrize(
    ("rule", "world", "text"),
    [
        ("vault-pair", {"location": "eastus"}, "not in one geography"),
        ("vault-pair", {"tenant": "other"}, "belongs to the tenant other"),
        ("vault-pair", {"lets_in": False}, "firewall of kv-ne lets no instance in"),
        ("vault-pair", {"premium": False}, "kv-ne is of the Standard tier"),
        ("vault-protection", {"purge_protection": False}, "kv-ne has no purge protection"),
    ],
)
def test_a_second_vault_that_does_not_fit_is_refused_before_the_first_change(rule, world, text):
    hsm_key = [key(WEST, kty="RSA-HSM")]
    found = findings(rule, Pair(hsm_key, vaults_there=(WEST, replace(NORTH, **world))))
    assert text in " ".join(one.message for one in found if one.severity is Severity.BLOCK)
    assert all(one.holds for one in findings(rule, Pair()))


@pytest.mark.parametrize(
    ("changed", "text"),
    [
        ({"bits": 4096}, "RSA with 4096 bits"),
        ({"enabled": False}, "is disabled"),
        ({"exp": 1}, "has expired"),
    ],
)
def test_a_key_that_sql_cannot_use_is_refused_before_the_first_change(changed, text):
    (found,) = findings("vault-keys", Pair(first=[key(WEST, **changed)]))
    assert (found.severity, text in found.message) == (Severity.BLOCK, True)


def test_a_name_that_a_deleted_key_keeps_is_refused_with_the_command_that_brings_it_back():
    (found,) = findings("vault-names", Pair(deleted_names=("tde",)))
    assert "has a deleted key tde" in found.message
    assert "az keyvault key recover --vault-name kv-ne -n tde" in found.advice
    (taken,) = findings("vault-names", Pair(deleted_names=("tde-2",)), new_key="tde-2")
    assert taken.severity is Severity.BLOCK


def test_another_teams_failover_groups_that_cannot_be_listed_do_not_stop_the_plan():
    class Shared(Pair):
        async def instances(self, _: str = "") -> list[Instance]:
            theirs = Instance("/mi-x", "mi-x", "theirs", "eastus", "Ready", "", "", ())
            return [theirs, *await super().instances()]

        async def failover_groups(self, asked: list[Instance]) -> list[FailoverGroup]:
            if any(instance.name == "mi-x" for instance in asked):
                raise AzureError("answered 500", status=500, transient=True)
            return await super().failover_groups(asked)

    members = context(Shared()).plan["pair"]["group"]["members"]
    assert [member["name"] for member in members] == ["mi-a", "mi-b"]


class Apart(Pair):
    """Neither the vaults nor the instances are in the session's subscription."""

    async def all(self, subscription: str = "") -> tuple[Vault, ...]:
        in_security = (
            replace(vault, id=f"/subscriptions/security{vault.id}") for vault in self.vaults_there
        )
        return tuple(in_security) if subscription == "security" else ()

    async def instances(self, subscription: str = "") -> list[Instance]:
        if subscription == "security":
            raise NotAuthorized("answered 403", status=403)
        return await super().instances() if subscription == "workloads" else []


def test_the_vaults_and_the_group_are_found_in_other_subscriptions():
    pair = context(Apart()).plan["pair"]
    assert [member["name"] for member in pair["group"]["members"]] == ["mi-a", "mi-b"]
    assert pair["second"]["id"] == "/subscriptions/security/vaults/kv-ne"
    assert isinstance(look("keyvault.copy_keys", Apart()), Absent)


def test_a_group_that_may_be_in_an_unread_subscription_is_not_called_absent():
    with pytest.raises(NotAuthorized):
        context(Apart(), chosen={"failover_group": "other"})


def test_a_plan_needs_two_vaults_of_one_subscription_and_a_group_that_uses_one():
    with pytest.raises(InputError, match="no vault kv-we in the readable subscriptions"):
        context(Pair(vaults_there=(NORTH,)))
    with pytest.raises(InputError, match="no vault kv-ne in the subscription of kv-we"):
        context(Pair(vaults_there=(WEST,)))
    on_hsm = dict.fromkeys(("/mi-a", "/mi-b"), f"https://h.managedhsm.azure.net/keys/k/{V1}")
    with pytest.raises(InputError, match="neither in kv-we nor in kv-ne") as refused:
        context(Pair(protectors=on_hsm))
    assert "sqlmi-repoint" in refused.value.hint


@pytest.mark.parametrize("name", ["tde 2027", "tde_2027", "t" * 90])
def test_a_name_that_vaults_or_sql_refuse_makes_no_plan(name):
    with pytest.raises(InputError, match="nothing was sent"):
        context(Pair(), new_key=name)


def test_exchanged_vaults_are_told_as_such_and_not_as_a_name_that_is_taken():
    world = Pair(first=[], second=COPY)
    (found,) = findings("vault-keys", world)
    assert "the two vaults exchanged" in found.advice
    assert all(one.holds for one in findings("vault-names", world))


def test_who_may_not_read_the_keys_is_told_when_the_plan_is_made():
    class Closed(Pair):
        async def versions(self, vault: Vault, name: str) -> list[KeyVersion]:
            raise NotAuthorized(f"{vault.name} answered 403 for {name}", status=403)

    with pytest.raises(NotAuthorized, match="kv-we answered 403 for tde"):
        context(Closed())


WRAPS = ("unwrapKey", "wrapKey")


def rotation(kind: str = "RSA", size: int = 3072, *defaulted: str) -> dict[str, Any]:
    """Return the arguments of `context` for a rotation."""
    chosen = {"key_type": kind, "key_size": size, "defaulted": defaulted}
    return {"new_key": "tde-2", "chosen": chosen}


@pytest.mark.parametrize(
    ("versions", "new", "option"),
    [
        ([key(WEST, kty="RSA-HSM")], rotation("RSA", 3072, "key_type"), "key_type=RSA-HSM"),
        (  # the protector counts, not the newest version
            [key(WEST, kty="RSA-HSM"), key(WEST, version=V2)],
            rotation("RSA", 3072, "key_type"),
            "key_type=RSA-HSM",
        ),
        ([key(WEST, bits=3072)], rotation("RSA", 2048, "key_size"), "key_size=3072"),
    ],
)
def test_a_default_that_may_weaken_the_protector_makes_no_plan(versions, new, option):
    with pytest.raises(InputError) as refused:
        context(Pair(versions), **new)
    assert f"--input {option}" in refused.value.hint


def test_a_disabled_protector_may_be_in_an_hsm_only_in_a_premium_vault():
    disabled, new = [key(WEST, kty="", enabled=False)], rotation("RSA", 3072, "key_type")
    with pytest.raises(InputError) as refused:
        context(Pair(disabled), **new)
    assert "--input key_type=RSA-HSM" in refused.value.hint
    standard = Pair(disabled, vaults_there=(replace(WEST, premium=False), NORTH))
    assert context(standard, **new).plan["pair"]["replacement"]["new"]["kind"] == "RSA"


def test_the_defaults_replace_a_software_key_without_a_warning():
    world = Pair([key(WEST, key_ops=WRAPS)])
    (finding,) = findings("new-key", world, **rotation("RSA", 3072, "key_type", "key_size"))
    assert finding.severity is Severity.OK


def test_a_weaker_key_that_a_person_chose_is_a_warning_for_each_change():
    world = Pair([key(WEST, kty="RSA-HSM", bits=3072, key_ops=WRAPS)])
    found = findings("new-key", world, **rotation("RSA", 2048))
    assert [(finding.severity, finding.message) for finding in found] == [
        ("warn", f"the new key is a software key (RSA), and tde/{V1} is RSA-HSM"),
        ("warn", f"the new key has 2048 bits, and tde/{V1} has 3072"),
    ]


def test_the_gate_names_every_change_and_shows_no_json():
    world = Pair([key(WEST, key_ops=("export", *WRAPS), exportable=True)])
    ctx = context(world, **rotation("RSA-HSM"))
    shown = {
        name: describe(name, asyncio.run(REGISTRY.observers[name](ctx)), FACT_WORDINGS[name])
        for name in ("vault-pair", "new-key")
    }
    assert shown["new-key"] == [
        "The new key tde-2 is RSA-HSM with 3072 bits, and permits unwrapKey and wrapKey.",
        f"The new key is RSA-HSM, and tde/{V1} is RSA.",
        f"The new key has 3072 bits, and tde/{V1} has 2048.",
        f"The new key does not permit export, and tde/{V1} does.",
        f"The new key is not exportable, and tde/{V1} is.",
    ]
    assert [line[-1] for line in shown["vault-pair"]] == ["."] * 4


@pytest.mark.parametrize("operations", [WRAPS, ("sign", *WRAPS)])
def test_a_new_key_permits_only_the_operations_of_the_old_one(operations):
    world = Pair([key(WEST, key_ops=operations)])
    ctx = replace(context(world, new_key="tde-2"), values={"kind": "RSA", "size": 3072})
    create = REGISTRY.actions["keyvault.create_key"]
    asyncio.run(create.start(ctx))
    assert world.first[-1].key_ops == operations
    assert create.manual(ctx).endswith(f"--ops {' '.join(operations)}")


@pytest.mark.parametrize(
    ("world", "text"),
    [
        (Pair(), "kv-ne lacks the older key tde"),
        (Pair(deleted_names=("tde",)), "kv-ne has only a deleted key tde"),
        (Pair(second=[key(NORTH, n="AQ")]), "kv-ne has another key of the name tde"),
        (Pair([key(WEST), key(WEST, version=V2)], COPY), "lacks versions of it"),
        (Pair([], COPY), "kv-we lacks the older key tde"),
    ],
)
def test_a_rotation_warns_of_an_older_key_that_only_one_vault_has(world, text):
    (found,) = findings("vault-old-keys", world, new_key="tde-2")
    assert (found.severity, text in found.message) == (Severity.WARN, True)
    (copied,) = findings("vault-old-keys", Pair(second=COPY), new_key="tde-2")
    assert copied.severity is Severity.OK
    assert copied.message.endswith("linked from kv-we")


@pytest.mark.parametrize(
    ("kty", "bits", "is_accepted"),
    [("RSA-HSM", 3072, True), ("RSA", 3072, False), ("RSA-HSM", 2048, False)],
)
def test_a_key_that_someone_else_created_must_be_as_strong_as_approved(kty, bits, is_accepted):
    world = Pair([key(WEST, kty="RSA-HSM", key_ops=WRAPS)])
    ctx = context(world, **rotation("RSA-HSM"))
    world.first.append(key(WEST, "tde-2", kty=kty, bits=bits, key_ops=WRAPS))
    world.second.append(key(NORTH, "tde-2", kty=kty, bits=bits, key_ops=WRAPS))
    verified = asyncio.run(REGISTRY.actions["keyvault.create_key"].verify(ctx))
    assert verified.findings[0].holds is is_accepted
    switch = REGISTRY.actions["keyvault.set_protector"]
    if is_accepted:
        assert isinstance(asyncio.run(switch.probe(ctx)), Absent)
    else:  # also if the step that creates it was skipped
        with pytest.raises(GuardError):
            asyncio.run(switch.probe(ctx))


@pytest.mark.parametrize(
    ("new_key", "grant"), [("", ["kv-ne", "p-a", "tde"]), ("tde-2", ["kv-we", "p-a", "tde-2"])]
)
def test_a_role_on_a_single_key_is_not_widened_to_a_vault(new_key, grant):
    with_roles = tuple(replace(vault, uses_roles=True) for vault in (WEST, NORTH))
    ctx = context(Pair(vaults_there=with_roles), new_key=new_key)
    assert asyncio.run(GRANT_KEYS.before(ctx)) == {"grant": grant}
