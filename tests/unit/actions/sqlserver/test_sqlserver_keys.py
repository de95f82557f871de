"""The gate checks each key version that is listed for a SQL Server."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from drengine.actions.rules.consumers import ekm_roles, ekm_versions
from drengine.actions.sqlserver.repoint import (
    REPOINT,
    observe_key_versions,
    observe_roles,
    observe_sqlservers,
)
from drengine.common.errors import NotAuthorized
from drengine.estate.azure_resources import KeyVersion, RoleAssignment
from drengine.estate.consumers.sql_servers import parse_servers
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER
from drengine.runbook.types.findings import Severity
from drengine.runs.plans.make_plan import load_runbook

V1, V2, V3 = "1" * 32, "2" * 32, "3" * 32
HOST = "new.managedhsm.azure.net"


def version(name: str, number: str, *, enabled: bool = True, exp: int | None = None) -> KeyVersion:
    return KeyVersion(name, number, "", "", (), enabled, exp=exp)


KEYS = {
    "rotated": [version("rotated", V1), version("rotated", V2)],
    "partly": [version("partly", V1, enabled=False), version("partly", V2)],
    "off": [version("off", V1, enabled=False)],
    "old": [version("old", V1, exp=1)],
}


def context(*keys: str) -> SimpleNamespace:
    """Return the context of a step for one instance with a managed identity and these keys."""

    async def versions(name):
        if name == "hidden":
            raise NotAuthorized("403")
        return KEYS.get(name, [])

    async def find(_name):
        return SimpleNamespace(activation_status="Active", uri=f"https://{HOST}/")

    row = {"instance": "SQL01", "kind": "standalone", "key": keys, "sign_in": "managed-identity"}
    [instance], _ = parse_servers([row])
    return SimpleNamespace(
        cloud=SimpleNamespace(
            hsms=SimpleNamespace(find=find), hsm=lambda _uri: SimpleNamespace(versions=versions)
        ),
        source=SimpleNamespace(name="new", host=HOST, uri=f"https://{HOST}/"),
        plan={"sqlservers": {"first": [], "then": [instance]}},
        values={"instance": instance, "client_id": None, "changed_since": "2026-12-23T06:00:00Z"},
        objects=SimpleNamespace(put_object=bytes.decode),
        now_ms=5000,
        run="r-0123456789ab/others/SQL01",
        step="scripts",
    )


@pytest.mark.parametrize(
    ("key", "severity", "text"),
    [
        ("rotated", Severity.OK, "each listed key version"),
        (f"partly/{V2}", Severity.OK, "each listed key version"),
        (f"rotated/{V3}", Severity.BLOCK, f"rotated/{V3} is missing"),
        (f"partly/{V1}", Severity.BLOCK, f"partly/{V1} is disabled"),
        ("off", Severity.BLOCK, "off is disabled"),
        ("partly", Severity.WARN, f"partly/{V1} is disabled"),
        (f"old/{V1}", Severity.WARN, f"old/{V1} has expired"),
        ("hidden", Severity.WARN, "were not checked"),
    ],
)
def test_the_second_key_of_an_instance_is_checked_too(key, severity, text):
    ctx = context(f"rotated/{V1}", key)
    [finding] = ekm_versions({"sqlserver-versions": asyncio.run(observe_key_versions(ctx))}, ctx)
    assert finding.severity is severity
    assert text in finding.message


def test_the_gate_checks_all_instances_and_the_step_of_an_instance_only_its_own():
    ctx = context("rotated")
    ctx.plan["sqlservers"]["first"] = context("off").plan["sqlservers"]["then"]
    assert asyncio.run(observe_key_versions(ctx))["unusable"] == []
    ctx.values = {}
    assert asyncio.run(observe_key_versions(ctx))["unusable"] == ["off is disabled"]


def test_an_approval_does_not_get_an_instance_its_scripts_while_a_version_is_missing():
    runbook, _ = load_runbook("sqlserver-ekm-repoint-instance")
    assert runbook.step("scripts").guards_before == ("ekm-versions",)


@pytest.mark.parametrize(
    ("response", "severity", "text"),
    [
        ([RoleAssignment("", "/keys/tde", CRYPTO_SERVICE_USER, "abc")], Severity.OK, "SQL01"),
        ([], Severity.WARN, "SQL01: its principal abc has no role on tde"),
        (NotAuthorized("403"), Severity.WARN, "were not checked"),
    ],
)
def test_the_gate_shows_whether_a_named_server_has_its_role(response, severity, text):
    ctx = context("tde")
    ctx.cloud.hsm = lambda _: SimpleNamespace(role_assignments=AsyncMock(side_effect=[response]))
    assert ekm_roles({"sqlserver-roles": asyncio.run(observe_roles(ctx))}, ctx) == ()
    ctx.values["instance"]["principal"] = "abc"
    [finding] = ekm_roles({"sqlserver-roles": asyncio.run(observe_roles(ctx))}, ctx)
    assert (finding.severity, text in finding.message) == (severity, True)


def test_after_a_rotation_the_script_tries_each_enabled_version():
    outputs = asyncio.run(REPOINT.start(context("rotated", "partly")))
    script = outputs["scripts"]["SQL01.change.sql"]
    names = (f"rotated/{V1}", f"rotated/{V2}", f"partly/{V1}", f"partly/{V2}")
    assert [name in script for name in names] == [True, True, False, True]
    assert (outputs["expects"]["client_id"], outputs["expects"]["credentials"]) == ("", [HOST])


def test_the_scripts_are_written_even_if_the_versions_cannot_be_listed():
    outputs = asyncio.run(REPOINT.start(context("hidden")))
    assert "(1, N'hidden', N'hidden');" in outputs["scripts"]["SQL01.change.sql"]


def test_the_case_of_a_listed_key_does_not_matter():
    ctx = context("EKM", f"backup/{V1}", "Gone")
    ctx.cloud.hsm = lambda _uri: AsyncMock(key_names=AsyncMock(return_value=["ekm", "Backup"]))
    assert asyncio.run(observe_sqlservers(ctx))["missing_keys"] == ["Gone"]
