"""A restored key is compared whole: also its expiry, its tags and what it may be used for."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context, ours

from drengine.actions.hsm import undelete
from drengine.actions.hsm.prove_restore import _key_findings, observe_unknown_roles
from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError, NotAuthorized
from drengine.engine.state.run import WORK_LEFT
from drengine.estate.azure_resources import KeyVersion, RoleAssignment
from drengine.runbook.types.findings import Severity, all_hold

KEY = KeyVersion(
    name="tde",
    version="1",
    kid="https://target.managedhsm.azure.net/keys/tde/1",
    kty="RSA-HSM",
    key_ops=("unwrapKey", "wrapKey"),
    enabled=True,
    exp=1_800_000_000,
    n="n",
    e="AQAB",
    tags={"owner": "sql"},
)


def findings(found: KeyVersion, *, lacks: str = "", before: KeyVersion = KEY) -> Any:
    async def keys() -> list[KeyVersion]:
        return [found]

    recorded = {name: value for name, value in before.to_json().items() if name != lacks}
    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(keys=keys))
    ctx = context(cloud, inventory={"keys": [recorded]}, values={"uri": KEY.kid})
    seen = asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx))
    return {finding.rule: finding for finding in seen.findings}


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"exp": None}, "expiry"),
        ({"enabled": False}, "state (enabled or disabled)"),
        ({"nbf": 1}, "activation date"),
        ({"tags": {}}, "tags"),
        ({"key_ops": ()}, "allowed operations"),
    ],
)
def test_what_a_key_lost_beside_its_public_part_is_named(change, said):
    assert "attributes" not in findings(KEY)
    finding = findings(replace(KEY, **change))["attributes"]
    assert finding.severity is Severity.WARN
    assert f"differs from the inventory in {said}: tde/1" in finding.message


def test_an_aes_key_is_not_said_to_have_an_equal_public_key():
    aes = replace(KEY, kty="oct-HSM", n="", e="")
    assert (
        "0 with an equal public key and 1 without any" in findings(aes, before=aes)["K06"].message
    )


@pytest.mark.parametrize("public", [{"n": "other"}, {"n": "", "e": ""}])
def test_a_public_key_that_differs_or_is_not_shown_blocks(public):
    async def keys() -> list[KeyVersion]:
        return [replace(KEY, **public)]

    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(keys=keys))
    ctx = context(cloud, inventory={"keys": [KEY.to_json()]}, values={"uri": KEY.kid})
    first, *_ = asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx)).findings
    assert (first.rule, first.severity) == ("K06", Severity.BLOCK)


def test_what_an_old_inventory_does_not_record_is_not_compared():
    assert "attributes" not in findings(replace(KEY, exp=None), lacks="exp")


BACKUP = {"backup": {"taken_at": "2026-11-19T00:00:00Z"}}
OLDER, YOUNGER = "2026-11-18T00:00:00Z", "2026-11-20T00:00:00Z"


@pytest.mark.parametrize("taken_at", [OLDER, YOUNGER])
def test_what_the_backup_lacks_is_named_and_stops_nothing(taken_at):
    async def keys() -> list[KeyVersion]:
        return [KEY]

    async def key_names() -> list[str]:
        return ["tde"]

    async def role_assignments(*_: str) -> list[Any]:
        return []

    hsm = SimpleNamespace(keys=keys, key_names=key_names, role_assignments=role_assignments)
    cloud = SimpleNamespace(hsm=lambda _: hsm, hsms=SimpleNamespace(get=found_ours))
    retired = {**KEY.to_json(), "name": "retired"}
    left = {"scope": "/keys", "role": "r", "principal": "somebody who left"}
    inventory = {"taken_at": taken_at, "keys": [KEY.to_json(), retired], "roles": [left]}
    ctx = context(cloud, inventory=inventory, values={"uri": KEY.kid}, plan=BACKUP)
    lacking = {"hsm.restore": "retired", "proof.keys": "retired/1", "proof.roles": "who left"}
    for action, name in lacking.items():
        seen = asyncio.run(REGISTRY.actions[action].verify(ctx))
        assert all(finding.holds for finding in seen.findings), action
        (told,) = (
            one for one in seen.findings if one.severity is Severity.WARN and name in one.message
        )
        assert "ssign" not in told.advice


async def found_ours(*_: str) -> Any:
    return ours()


def test_a_key_that_was_disabled_before_the_backup_fails_no_canary():
    async def keys() -> list[KeyVersion]:
        return [replace(KEY, enabled=False)]

    async def unwrap(*_: Any) -> bytes:
        raise AzureError("the key is disabled", status=403)

    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(keys=keys, unwrap=unwrap))
    canary = {"name": "tde", "version": "1", "kind": "unwrap", "algorithm": "a", "ciphertext": ""}
    inventory = {"taken_at": OLDER, "keys": [KEY.to_json()], "canaries": [canary]}
    ctx = context(cloud, inventory=inventory, values={"uri": KEY.kid}, plan=BACKUP)
    seen = asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx))
    assert all(finding.holds for finding in seen.findings)


@pytest.mark.parametrize("status", [0, 429, 503])
def test_a_service_that_is_busy_or_out_of_reach_fails_no_canary(status):
    async def keys() -> list[KeyVersion]:
        return [KEY]

    async def unwrap(*_: Any) -> bytes:
        raise AzureError("not now", status=status, transient=True)

    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(keys=keys, unwrap=unwrap))
    canary = {"name": "tde", "version": "1", "kind": "unwrap", "algorithm": "a", "ciphertext": ""}
    inventory = {"taken_at": OLDER, "keys": [KEY.to_json()], "canaries": [canary]}
    ctx = context(cloud, inventory=inventory, values={"uri": KEY.kid}, plan=BACKUP)
    with pytest.raises(AzureError, match="not now"):
        asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx))


def test_a_missing_key_is_left_to_people_with_what_uses_it():
    async def keys() -> list[KeyVersion]:
        return [KEY]

    gone = {**KEY.to_json(), "name": "disk-key"}
    user = {
        "id": "/des-1",
        "name": "des-1",
        "type": "microsoft.compute/diskencryptionsets",
        "key_uri": "https://source.managedhsm.azure.net/keys/Disk-Key/1",
    }
    inventory = {"taken_at": OLDER, "keys": [KEY.to_json(), gone], "consumers": [user]}
    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(keys=keys))
    ctx = context(cloud, inventory=inventory, values={"uri": KEY.kid}, plan=BACKUP)
    names, users = asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx)).outputs[WORK_LEFT]
    assert names.endswith("not in the backup: disk-key/1")
    assert users == "key owner: des-1 uses the key Disk-Key, which is not in the backup"


def test_an_inventory_of_which_an_undeleted_hsm_has_no_key_may_be_of_another_one():
    async def keys() -> list[KeyVersion]:
        return [replace(KEY, version="another")]

    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(keys=keys))
    ctx = context(cloud, inventory={"keys": [KEY.to_json()]}, values={"uri": KEY.kid})
    (gone, *_) = asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx)).findings
    assert not gone.holds
    assert "it may be the inventory of another HSM of this name" in gone.advice
    assert f"drengine skip {ctx.run} {ctx.step} --reason TEXT" in gone.advice


@pytest.mark.parametrize(
    ("known", "told"), [(True, "not in the backup"), (False, "records none of single keys")]
)
def test_rights_on_single_keys_are_compared_where_the_inventory_records_them(known, told):
    async def role_assignments(*keys: str) -> list[Any]:
        asked.extend(keys)
        return []

    asked: list[str] = []
    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(role_assignments=role_assignments))
    lost = {"scope": "/keys/tde", "role": "r", "principal": "p"}
    inventory = {"keys": [KEY.to_json()], "roles": [lost] * known, "key_roles_known": known}
    ctx = context(cloud, inventory=inventory, values={"uri": KEY.kid}, plan=BACKUP)
    (finding,) = asyncio.run(REGISTRY.actions["proof.roles"].verify(ctx)).findings
    assert told in finding.message
    assert asked == ["tde"] * known


def by_use(**hsm: Any) -> Any:
    """Prove the key without an inventory, on an HSM that wraps by reversing."""

    async def keys() -> list[KeyVersion]:
        return [KEY, replace(KEY, version="0", kid=f"{KEY.kid[:-1]}0", created=1)]

    async def reversed_(_kid: str, _algorithm: str, value: bytes) -> bytes:
        return value[::-1]

    port = SimpleNamespace(**{"keys": keys, "wrap": reversed_, "unwrap": reversed_, **hsm})
    cloud = SimpleNamespace(hsm=lambda _: port)
    ctx = context(cloud, inputs={"inventory": None}, values={"uri": KEY.kid})
    return asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx))


def test_without_an_inventory_a_key_is_proved_by_its_use_alone():
    seen = by_use()
    assert all_hold(seen.findings)
    assert "missing keys can't be detected" in seen.findings[0].message
    assert [row["canary"] for row in seen.evidence["keys"]] == ["unwrapped"]
    assert seen.evidence["without_inventory"] is True


def test_without_an_inventory_a_key_that_does_not_work_is_no_success():
    async def refused(*_: Any) -> bytes:
        raise AzureError("the HSM lost it", status=500)

    seen = by_use(unwrap=refused)
    assert not all_hold(seen.findings)
    assert "the HSM lost it" in " ".join(finding.message for finding in seen.findings)


def compared(role_assignments: Any, roles: list[dict[str, str]]) -> list[str]:
    """Compare role assignments with an inventory; return what is warned of."""
    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(role_assignments=role_assignments))
    keys = [{**KEY.to_json(), "name": f"key-{number}"} for number in range(5_000)]
    inventory = {"keys": keys, "roles": roles, "key_roles_known": True}
    ctx = context(cloud, inventory=inventory, values={"uri": KEY.kid})
    seen = asyncio.run(REGISTRY.actions["proof.roles"].verify(ctx)).findings
    assert all(finding.holds for finding in seen)
    return [finding.message for finding in seen if finding.severity is Severity.WARN]


def test_databases_do_not_wait_until_thousands_of_keys_were_asked_for_their_roles():
    asked: list[str] = []

    async def role_assignments(*keys: str) -> list[Any]:
        asked.extend(keys)
        return [RoleAssignment(f"r{key}", f"/keys/{key}", "r", "p") for key in keys]

    roles = [{"scope": f"/keys/key-{n}", "role": "r", "principal": "p"} for n in range(300)]
    assert compared(role_assignments, roles[:1]) == []
    assert asked == ["key-0"]
    (warning,) = compared(role_assignments, roles)
    assert warning.startswith("50 role assignments of single keys are not compared")


def test_a_stranger_with_a_role_for_any_key_is_left_to_people_with_the_command():
    async def role_assignments(*keys: str) -> list[Any]:
        return [RoleAssignment("a", f"/keys/{key}", "user", "eve") for key in keys]

    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(role_assignments=role_assignments))
    leaver = {"scope": "/", "role": "r", "principal": "p"}
    inventory = {"keys": [KEY.to_json()], "roles": [leaver], "key_roles_known": True}
    ctx = context(cloud, inventory=inventory, values={"uri": KEY.kid})
    seen = asyncio.run(REGISTRY.actions["proof.roles"].verify(ctx))
    assert "not in the inventory: eve (user at /keys/tde)" in seen.findings[1].message
    (work,) = seen.outputs[WORK_LEFT]
    assert work.endswith("--assignee-object-id eve --role user --scope /keys/tde")


def test_a_gate_is_not_asked_before_the_roles_could_be_read():
    async def role_assignments(*_: str) -> list[Any]:
        raise AzureError("not now", status=503, transient=True)

    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(role_assignments=role_assignments))
    with pytest.raises(AzureError, match="not now"):
        asyncio.run(observe_unknown_roles(context(cloud, inputs={"own_target": True})))


def test_a_refused_list_of_a_single_keys_roles_stops_no_recovery():
    async def role_assignments(*keys: str) -> list[Any]:
        if keys:
            raise AzureError("no such scope", status=400)
        return []

    (warning,) = compared(role_assignments, [{"scope": "/keys/a", "role": "r", "principal": "p"}])
    assert warning == "1 role assignment of single keys is not compared: no such scope"


def test_missing_key_versions_count_in_the_total():
    present = {"status": "present", "public_key_equal": True, "canary": "equal"}
    *_, summary = _key_findings([present, {"status": "missing"}])
    assert summary.message.startswith("1 of 2 ")


@pytest.mark.parametrize(
    ("status", "text", "access", "endpoints", "is_undelete", "has_remedy"),
    [
        (403, "Client address is not authorized", "Enabled", (), True, True),
        (0, "no response", "Disabled", (), True, True),
        (0, "no response", "Enabled", (), True, False),
        (403, "a role is missing", "Disabled", (), True, False),
        (403, "Client address is not authorized", "Enabled", ("/pe",), True, False),
        (403, "Client address is not authorized", "Enabled", (), False, False),
    ],
)
def test_an_undeleted_hsm_that_lost_its_endpoints_gets_the_commands_that_replace_them(
    monkeypatch, status, text, access, endpoints, is_undelete, has_remedy
):
    hsm = SimpleNamespace(name="h", id="/h", public_access=access, private_endpoints=endpoints)
    monkeypatch.setattr(undelete, "find_hsm", AsyncMock(return_value=SimpleNamespace(live=hsm)))
    error = (NotAuthorized if status else AzureError)(text, status=status)
    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(keys=AsyncMock(side_effect=error)))
    plan = {"deleted": {"name": "h"}} if is_undelete else {}
    ctx = context(cloud, inputs={"inventory": None}, plan=plan, values={"uri": KEY.kid})
    with pytest.raises(AzureError) as raised:
        asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx))
    assert ("h has no private endpoint" in raised.value.message) is has_remedy
    creates = [line for line in raised.value.commands if "resource-id /h " in line]
    assert len(creates) == has_remedy


def test_a_backup_that_was_not_restored_excuses_no_missing_key_and_is_named_for_it():
    hsm = SimpleNamespace(keys=AsyncMock(return_value=[KEY]))
    payments = {**KEY.to_json(), "name": "Payments", "created": 1}
    folder = "mhsm-source-2026111900000000"
    ctx = context(
        SimpleNamespace(hsm=lambda _: hsm),
        inventory={"taken_at": OLDER, "keys": [KEY.to_json(), payments]},
        values={"uri": KEY.kid},
        plan={
            "backup": {**BACKUP["backup"], "folder": folder},
            "adopted_candidate": {"has_keys": True},
        },
    )
    proof = asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx))
    assert "gone" not in proof.evidence
    statuses = {row["name"]: row["status"] for row in proof.evidence["keys"]}
    assert statuses == {"Payments": "missing", "tde": "present"}
    assert folder in proof.findings[0].message
    assert f"--backup-folder {folder}" in proof.outputs[WORK_LEFT][0]
