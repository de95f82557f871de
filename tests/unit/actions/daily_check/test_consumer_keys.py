"""The daily check names the consumers that lack their key, also those left on a predecessor."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_reads import context, target

from drengine.actions.daily_check.consumer_keys import (
    ConsumerCheck,
    check_consumers,
    separate_lost_groups,
)
from drengine.common.errors import NotAuthorized
from drengine.estate.access.left_out import LeftOut
from drengine.estate.access.restored_instances import RestoredInstance
from drengine.estate.azure_resources import Consumer, KeyVersion, RoleAssignment
from drengine.estate.consumers.kinds import SQL_SERVER, STORAGE_ACCOUNT
from drengine.estate.differences.check_snapshot import Protected, Resource
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.runbook.types.findings import STOPS, Severity
from drengine.runs.past_checks.lost_resources import ResourceTracker

OLD, NEW = (f"https://{name}.managedhsm.azure.net/keys/data/1" for name in ("first", "target"))
FILES = Consumer("/subscriptions/s/files", STORAGE_ACCOUNT, "files", "rg", "x", "s", NEW, ("p",))
STRANDED = replace(FILES, id="/subscriptions/s/left", name="left", key_uri=OLD)
TAGS = {"drengine-predecessor": "first@2026-01-01T00:00:00Z"}


def check(*consumers: Consumer, roles: Any = ("p",), hsms: Any = ()) -> ConsumerCheck:
    return asyncio.run(check_consumers(checking(*consumers, roles=roles, hsms=hsms), hsms))


def checking(*consumers: Consumer, roles: Any = ("p",), hsms: Any = (), **recorded: Any) -> Any:
    assigned = roles
    if isinstance(roles, tuple):
        assigned = lambda _: [RoleAssignment("r", "/", CRYPTO_SERVICE_USER, it) for it in roles]  # noqa: E731
    hsm = SimpleNamespace(
        version=AsyncMock(return_value=None),
        versions=AsyncMock(return_value=[KeyVersion("data", "1", NEW, "RSA", (), enabled=True)]),
        role_assignments=AsyncMock(side_effect=assigned),
    )
    sql = SimpleNamespace(instances=AsyncMock(return_value=[]))
    cloud = SimpleNamespace(consumers=FakeConsumers([*consumers]), sql=sql, hsm=lambda _: hsm)
    cloud.hsms = SimpleNamespace(
        all=AsyncMock(return_value=[*hsms, target(activation_status="Active")])
    )
    own = [consumer.to_json() for consumer in consumers if "//target." in consumer.key_uri]
    inventory = {"hsm": {"name": "target", "tags": TAGS}, "consumers": own, **recorded}
    return context(cloud, inventory=inventory, inputs={"source_hsm": "target"})


def weights(result: ConsumerCheck) -> list[tuple[Severity, bool]]:
    return [(finding.severity, STOPS in (finding.facts or {})) for finding in result.findings]


@pytest.mark.parametrize(
    ("roles", "expected"),
    [
        (("p",), []),
        ((), [(Severity.WARN, True)]),
        (NotAuthorized("403", status=403), [(Severity.INFO, False)]),
    ],
)
def test_a_consumer_without_its_key_is_a_finding_and_an_unknown_one_is_reported(roles, expected):
    assert weights(check(FILES, roles=roles)) == expected


def test_a_stranded_consumer_whose_key_version_is_missing_is_not_advised_to_switch():
    (finding,) = check(replace(STRANDED, key_uri=OLD.replace("/1", "/2"))).findings
    assert finding.rule == "unrecovered-key"
    assert finding.message.endswith("target lacks the key version data/2")
    assert "az " not in finding.advice


def test_a_stranded_consumer_is_without_its_key_and_is_not_missed_as_deleted():
    result = check(STRANDED)
    (finding,) = result.findings
    assert weights(result) == [(Severity.WARN, True)]
    assert "az storage account update" in finding.advice

    followed = ResourceTracker(frozenset({Resource(STRANDED.id, "storage account")})).handed_to(
        "target", "source"
    )
    found_today = Protected(frozenset(), {}, frozenset({"s"}), frozenset())
    followed.compare(ReadinessCheck("run", "target", False, 1, ()), result.add_to(found_today))
    assert followed.missing == {}


@pytest.mark.parametrize(
    ("own", "created_at", "expected"),
    [
        ([FILES], "2025-01-01T00:00:00Z", [(Severity.WARN, False)]),
        ([FILES], "2026-06-01T00:00:00Z", []),
        ([], "2025-01-01T00:00:00Z", []),
    ],
    ids=["it was replaced", "another HSM has its name", "this one is only its standby"],
)
def test_a_consumer_of_a_predecessor_that_exists_is_not_called_down(own, created_at, expected):
    first = replace(target(), name="first", created_at=created_at)
    assert weights(check(*own, STRANDED, hsms=[first])) == expected


@pytest.mark.parametrize(
    ("is_replaced", "is_deleted", "expected", "advises_switch"),
    [
        (True, True, (Severity.INFO, False), False),
        (True, False, (Severity.WARN, False), False),
        (False, True, (Severity.WARN, True), True),
    ],
    ids=["it is empty", "it has old copies", "it has other databases"],
)
def test_what_a_geo_restore_has_replaced_is_a_finding_only_while_it_has_data(
    is_replaced, is_deleted, expected, advises_switch
):
    old = RestoredInstance(STRANDED.id, "/managedInstances/new", ("hr",), is_replaced, is_deleted)
    summary = {"left_out_consumers": LeftOut(restored=(old,)).to_json()}
    result = asyncio.run(check_consumers(replace(checking(STRANDED), requested=summary), ()))
    assert weights(result) == [expected]
    assert ("az " in result.findings[0].advice) is advises_switch


UNRESTORED = NEW.replace("/1", "/2")


@pytest.mark.parametrize(
    ("recorded", "rule"),
    [
        ({}, "unrecovered-key"),
        (
            {"lost": [{"key": {"version": "2"}, "seen_at": "2025-12-31T00:00:00Z"}]},
            "unrecovered-key",
        ),
        ({"lost": [{"key": {"version": "2"}, "seen_at": "2026-01-02T00:00:00Z"}]}, "consumer-key"),
        ({"hsm": {"name": "target", "tags": {}}}, "consumer-key"),
    ],
    ids=["never recorded", "not restored", "deleted since the restore", "no restore"],
)
def test_under_the_old_name_only_a_version_that_was_not_restored_can_be_accepted(recorded, rule):
    ctx = checking(replace(FILES, key_uri=UNRESTORED), **recorded)
    assert [finding.rule for finding in asyncio.run(check_consumers(ctx, ())).findings] == [rule]


def test_an_instance_whose_version_was_not_restored_is_kept_from_the_rules_of_a_recovery():
    groups: Any = [
        {
            "members": [
                {"id": f"/subscriptions/s/resourceGroups/g/x/{name}", "protector": {"uri": uri}}
            ]
        }
        for name, uri in (("up", NEW), ("down", UNRESTORED))
    ]
    remaining, (finding,) = asyncio.run(separate_lost_groups(checking(), groups))
    assert (remaining, finding.rule) == (groups[:1], "unrecovered-key")
    assert "down is without its key: target lacks the key version data/2" in finding.message


@pytest.mark.parametrize(
    ("roles", "expected"),
    [(("p",), []), (NotAuthorized("403", status=403), [(Severity.INFO, False)])],
)
def test_online_databases_do_not_hide_that_a_servers_role_is_unchecked(roles, expected):
    ctx = checking(replace(FILES, type=SQL_SERVER), roles=roles)
    ctx.cloud.consumers.databases = AsyncMock(return_value=[])
    assert weights(asyncio.run(check_consumers(ctx, ()))) == expected
