"""Whose the target is, is read before every effect; ids and states are read in any case."""

import asyncio
import shlex
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import RUN, context, ours, target

from drengine.actions.action import Absent, Busy, Present, Undecidable
from drengine.actions.hsm.create import CREATE
from drengine.actions.lookup.target import HOLDER_TAG, RUN_TAG
from drengine.actions.registry import CATALOGUE, REGISTRY
from drengine.common.errors import AzureError, GuardError, HandedOver
from drengine.engine.state.run import WORK_LEFT, StepState
from drengine.estate.azure_resources import RoleAssignment
from drengine.estate.hsm.roles import CRYPTO_AUDITOR, CRYPTO_SERVICE_USER, DAILY_JOB
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.findings import all_hold

THEIRS = target(tags={RUN_TAG: "r-another"})
GRANT = REGISTRY.actions["hsm.grant_identities"]
P1 = "0a1b2c3d-aaaa-bbbb-cccc-0123456789ab"


class World:
    """A target with its role assignments; what is asked for and sent is kept."""

    def __init__(self, hsm: Any, *roles: RoleAssignment) -> None:
        self.there, self.roles = hsm, list(roles)
        self.sent: list[str] = []

    async def get(self, *_: str) -> Any:
        return self.there

    async def role_assignments(self, *keys: str) -> list[RoleAssignment]:
        listed = ("/", "/keys", *(f"/keys/{key}" for key in keys))
        return [one for one in self.roles if one.scope in listed]

    async def put_role_assignment(self, grant: RoleAssignment) -> None:
        self.sent.append(f"grant {grant.principal}")

    async def transfer_key(self) -> Any:
        self.sent.append("transfer key")
        return SimpleNamespace(x5t_256="x5t")

    def cloud(self) -> Any:
        return SimpleNamespace(hsms=self, hsm=lambda _: self)


def granted(world: World, **inputs: Any) -> None:
    members = [{"id": "/mi-1", "principals": [P1]}]
    asyncio.run(GRANT.start(context(world.cloud(), values={"members": members}, inputs=inputs)))


@pytest.mark.parametrize("hsm", [THEIRS, target(tags={}), None])
def test_no_role_is_granted_on_a_target_that_is_not_this_runs_any_more(hsm):
    world = World(hsm)
    with pytest.raises(GuardError):
        granted(world, own_target=True)
    assert world.sent == []


def test_no_role_is_granted_where_another_host_took_the_run_over():
    world = World(ours(tags={**ours().tags, HOLDER_TAG: "7.abc"}))
    with pytest.raises(HandedOver):
        granted(world, own_target=True)
    assert world.sent == []


@pytest.mark.parametrize("hsm", [THEIRS, target(tags={})])
def test_a_repoint_of_its_own_grants_on_the_hsm_that_was_named(hsm):
    world = World(hsm)
    granted(world)
    assert world.sent == [f"grant {P1}"]


ONE_KEY = {"id": "/mi-1", "principals": [P1], "keys": ["source_tde_1", "source_tde_2"]}


def grants(world: World, **inventory: Any) -> list[Any]:
    """Send what is missing, one after the other, and return identities and scopes."""
    sent = []
    while True:
        given = context(world.cloud(), values={"members": [ONE_KEY]}, inventory=inventory)
        before = asyncio.run(GRANT.before(given))
        if not before:
            return sent
        sent.append(tuple(before["grant"]))
        asyncio.run(GRANT.start(replace(given, before=before)))
        waited = asyncio.run(GRANT.verify(replace(given, before=before)))
        assert not all_hold(waited.findings), "it is not listed yet"
        world.roles.append(RoleAssignment("n", sent[-1][1], CRYPTO_SERVICE_USER, sent[-1][0]))
        assert all_hold(asyncio.run(GRANT.verify(replace(given, before=before))).findings)


def test_an_instance_that_had_rights_on_one_key_gets_none_on_the_others():
    assert grants(World(ours())) == [(P1, "/keys/tde")]


def test_a_grant_that_a_later_list_lacks_again_is_waited_for_and_not_sent_again():
    """The lists of a service that was just changed need not agree."""
    other = "0a1b2c3d-aaaa-bbbb-cccc-ba9876543210"
    members = [{"id": "/mi-1", "principals": [P1]}, {"id": "/mi-2", "principals": [other]}]
    world = World(ours(), RoleAssignment("n", "/keys", CRYPTO_SERVICE_USER, other))
    given = context(
        world.cloud(),
        values={"members": members},
        outputs={"step": {"made": [[P1, "/keys"]]}},
    )
    seen = asyncio.run(GRANT.verify(replace(given, before={"grant": [other, "/keys"]})))
    assert not all_hold(seen.findings)
    assert not seen.more
    assert f"{P1} at /keys is not listed yet" in seen.findings[0].message


def test_an_instance_that_had_rights_on_all_keys_gets_them_again():
    everywhere = {"name": "n", "scope": "/keys", "role": CRYPTO_SERVICE_USER, "principal": P1}
    assert grants(World(ours()), roles=[everywhere]) == [(P1, "/keys")]


@pytest.mark.parametrize("scope", ["/", "/keys", "/keys/tde"])
def test_an_instance_that_may_use_its_key_already_gets_nothing(scope):
    there = RoleAssignment("n", scope, CRYPTO_SERVICE_USER, P1.upper())
    assert grants(World(ours(), there)) == []


def test_a_repoint_of_its_own_says_what_to_check_where_that_hsm_is_not_there():
    with pytest.raises(GuardError, match="does not exist; nothing was sent") as refused:
        granted(World(None))
    assert "Check its name" in refused.value.hint


def shipped(name: str) -> Any:
    file = Path(__file__).parents[4] / "runbooks" / f"{name}.yaml"
    return load_runbook(file.read_bytes(), str(file), CATALOGUE)


def test_only_the_recovery_that_makes_the_target_says_that_it_is_its_own():
    assert shipped("mhsm-full-recovery").step("repoint").with_["own_target"] is True
    repoint = shipped("sqlmi-repoint")
    assert repoint.inputs["own_target"].default is False
    assert repoint.step("groups").with_["own_target"] == "${inputs.own_target}"


@pytest.mark.parametrize("hsm", [THEIRS, target(tags={})])
def test_the_exchange_key_of_another_runs_hsm_is_not_asked_for(hsm):
    world = World(hsm)
    with pytest.raises(GuardError, match="it is not this run's"):
        asyncio.run(REGISTRY.observers["exchange-key"](context(world.cloud())))
    assert world.sent == []


def test_the_exchange_key_of_the_own_target_is_observed():
    found = asyncio.run(REGISTRY.observers["exchange-key"](context(World(ours()).cloud())))
    assert found == {"x5t_256": "x5t"}
    assert asyncio.run(REGISTRY.observers["exchange-key"](context(World(None).cloud()))) == {
        "x5t_256": ""
    }


def role(name: str, principal: str) -> RoleAssignment:
    return RoleAssignment("r1", "/keys", name, principal)


def test_roles_are_compared_in_any_case():
    world = World(ours(), role(CRYPTO_SERVICE_USER.upper(), P1.upper()))
    known = [{"scope": "/keys", "role": CRYPTO_SERVICE_USER, "principal": P1}]
    ctx = context(world.cloud(), inventory={"roles": known}, values={"uri": "u"})
    assert all_hold(asyncio.run(REGISTRY.actions["proof.roles"].verify(ctx)).findings)
    members = [{"id": "/mi-1", "principals": [P1]}]
    probed = asyncio.run(GRANT.probe(context(world.cloud(), values={"members": members})))
    assert isinstance(probed, Present)
    world = World(ours(), role(CRYPTO_AUDITOR.upper(), "ME"))
    probed = asyncio.run(REGISTRY.actions["hsm.grant_self"].probe(context(world.cloud())))
    assert isinstance(probed, Present)


def test_missing_and_further_roles_are_shown_as_they_were_written():
    world = World(ours(), role("R", "Other"))
    known = [{"scope": "/keys", "role": "R", "principal": "P-Gone"}]
    ctx = context(world.cloud(), inventory={"roles": known}, values={"uri": "u"})
    found = asyncio.run(REGISTRY.actions["proof.roles"].verify(ctx)).evidence
    assert (found["missing"], found["extra"]) == (
        [["/keys", "R", "P-Gone"]],
        [["/keys", "R", "Other"]],
    )


def test_the_daily_jobs_role_is_named_and_no_command_removes_it():
    world = World(ours(), role(DAILY_JOB, "job"))
    ctx = context(world.cloud(), inventory={"roles": []}, values={"uri": "u"})
    (task,) = asyncio.run(REGISTRY.actions["proof.roles"].verify(ctx)).outputs[WORK_LEFT]
    assert "daily job" in task
    assert task.endswith(": az ad sp show --id job")


@pytest.mark.parametrize(
    ("on_source", "is_missing"),
    [
        pytest.param([], False, id="it was removed after the inventory"),
        pytest.param([role("R", "LEAVER")], True, id="the restore has lost it"),
        pytest.param(AzureError("forbidden", status=403), True, id="the source can't be read"),
    ],
)
def test_a_copy_of_a_working_hsm_needs_only_the_roles_that_its_source_has(on_source, is_missing):
    def data_plane(uri: str) -> Any:
        response = [] if uri == "u" else on_source
        return SimpleNamespace(role_assignments=AsyncMock(side_effect=[response]))

    ctx = context(
        SimpleNamespace(hsm=data_plane),
        inventory={"roles": [{"scope": "/keys", "role": "R", "principal": "leaver"}]},
        values={"uri": "u"},
        by_action={"readiness.backup": StepState("backup-source")},
    )
    evidence = asyncio.run(REGISTRY.actions["proof.roles"].verify(ctx)).evidence
    assert (bool(evidence["missing"]), "gone" in evidence) == (is_missing, not is_missing)


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        *((state, Undecidable) for state in ("Failed", "failed", "Canceled", "cancelled")),
        *((state, Undecidable) for state in ("CANCELED", "Deleting")),
        *((state, Present) for state in ("Succeeded", "succeeded")),
        *((state, Busy) for state in ("Provisioning", "updating")),
    ],
)
def test_a_create_that_ended_badly_is_not_waited_for(state, expected):
    probed = asyncio.run(
        REGISTRY.actions["hsm.create"].probe(context(World(ours(provisioning_state=state)).cloud()))
    )
    assert isinstance(probed, expected)
    assert not isinstance(probed, Absent)


def test_that_the_service_works_on_our_own_tag_is_no_fact_that_people_approve():
    """A host that takes over sets the tag of the holder: for minutes the target is Updating."""

    def shown(state: str) -> Any:
        cloud = World(ours(provisioning_state=state)).cloud()
        return asyncio.run(REGISTRY.observers["target-hsm"](context(cloud)))

    assert shown("Updating") == shown("Succeeded")
    assert shown("SecurityDomainRestore") == shown("Activated") == shown("Succeeded")
    assert shown("Succeeded")["provisioned"] is True
    assert shown("Provisioning")["provisioned"] is False


def test_an_hsm_that_is_created_by_hand_gets_the_tags_by_which_the_run_knows_it():
    values = {"name": "target", "resource_group": "rg", "location": "northeurope"}
    told = REGISTRY.actions["hsm.create"].manual(context(World(None).cloud(), values=values))
    words = shlex.split(told)
    assert f"{RUN_TAG}={RUN}" in words[words.index("--tags") :]
    assert f"{HOLDER_TAG}=" in "".join(words[words.index("--tags") :])
    assert words[words.index("--sku") + 1] == "Standard_B1"


def test_an_hsm_that_is_not_the_target_of_the_run_is_not_created():
    values = {"resource_group": "RG", "name": "other", "location": "l", "sku": "Standard_B1"}
    with pytest.raises(GuardError, match="creating RG/other: the run's target is rg/target"):
        asyncio.run(CREATE.start(context(SimpleNamespace(), values=values)))
