"""Whoever came into the backup without the inventory knowing is shown before a switch."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.registry import REGISTRY
from drengine.actions.rules.catalogue import RULES
from drengine.estate.azure_resources import RoleAssignment
from drengine.runbook.types.findings import Findings, Severity

ADMINISTRATOR, AUDITOR = (
    "a290e904-7015-4bba-90c8-60543313cdb4",
    "2c18b078-7c48-4d3a-af88-5a3a1b3f82b3",
)
KNOWN = RoleAssignment("1", "/", ADMINISTRATOR, "ada")


def judged(*assignments: RoleAssignment, key_roles_known: bool = True, **inputs: Any) -> Findings:
    async def role_assignments(*keys: str) -> list[RoleAssignment]:
        listed = ("/", "/keys", *(f"/keys/{key}" for key in keys))
        return [one for one in (KNOWN, *assignments) if one.scope in listed]

    cloud = SimpleNamespace(hsm=lambda _: SimpleNamespace(role_assignments=role_assignments))
    plan = {"groups": [{"members": [{"principals": ["instance"], "keys": ["source_TDE_1"]}]}]}
    given = {"own_target": True, **inputs}
    inventory = {
        "roles": [KNOWN.to_json()],
        "keys": [{"name": "tde"}, {"name": "other"}],
        "key_roles_known": key_roles_known,
    }
    ctx = context(cloud, inventory=inventory, plan=plan, inputs=given)
    facts = {"unknown-roles": asyncio.run(REGISTRY.observers["unknown-roles"](ctx))}
    return RULES["unknown-roles"].check(facts, ctx)  # type: ignore[arg-type]


def test_an_administrator_whom_the_inventory_does_not_know_is_named_with_the_way_to_remove_him():
    (finding,) = judged(RoleAssignment("2", "/", ADMINISTRATOR, "mallory"))
    assert finding.severity is Severity.WARN
    assert "mallory" in finding.message
    assert (
        "az keyvault role assignment delete --hsm-name target --assignee-object-id mallory"
        f" --role {ADMINISTRATOR} --scope /" in finding.advice
    )


@pytest.mark.parametrize(("known", "severity"), [(True, Severity.WARN), (False, Severity.OK)])
def test_a_stranger_at_a_key_of_the_databases_is_named_where_the_inventory_could_know_him(
    known, severity
):
    stranger = RoleAssignment("2", "/keys/tde", "use", "mallory")
    (finding,) = judged(stranger, key_roles_known=known)
    assert finding.severity is severity


def test_readers_instances_and_the_operator_are_no_strangers():
    (finding,) = judged(
        RoleAssignment("2", "/keys", AUDITOR, "reader"),
        RoleAssignment("3", "/keys", "use", "instance"),
        RoleAssignment("4", "/", ADMINISTRATOR, "me"),
    )
    assert finding.severity is Severity.OK


def test_an_hsm_that_was_there_before_has_its_own_people():
    (finding,) = judged(RoleAssignment("2", "/", ADMINISTRATOR, "bob"), own_target=False)
    assert finding.severity is Severity.OK


def test_of_thousands_of_strangers_the_first_are_named():
    found = judged(*(RoleAssignment(str(n), "/", ADMINISTRATOR, f"p{n:05}") for n in range(5_000)))
    assert len(found) == 21
    assert found[-1].message.startswith("and 4980 more")


def test_roles_that_were_not_read_are_not_said_to_be_known():
    (finding,) = judged(RoleAssignment("2", "/", ADMINISTRATOR, "mallory"), own_target=False)
    assert "not compared" in finding.message
