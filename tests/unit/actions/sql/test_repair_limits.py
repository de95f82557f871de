"""A repair overwrites no DNS record, and a temporary role that remains prevents the protection."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.access_readings import ZONE
from support.fake_reads import context

from drengine.actions.access.lost_endpoints import _keep_existing
from drengine.actions.follow_up.compare_estate import _leftover_roles
from drengine.common.errors import NotAuthorized
from drengine.estate.hsm.roles import CRYPTO_OFFICER, temporary_assignment
from drengine.estate.recovery.missing_resources import Change, Next

OFFICER = temporary_assignment("/keys/tde", CRYPTO_OFFICER, "me")
REFUSAL = NotAuthorized("403", status=403)


@pytest.mark.parametrize(
    ("wanted", "record", "expected"),
    [
        (Next.PUT, None, Next.PUT),
        (Next.PUT, {"properties": {"aRecords": [{"ipv4Address": "10.0.0.9"}]}}, Next.PEOPLE),
        (Next.PUT, REFUSAL, Next.PEOPLE),
        (Next.DELETE, None, Next.PEOPLE),
    ],
)
def test_only_what_is_known_to_be_missing_is_created(wanted, record, expected):
    cloud = SimpleNamespace(resources=SimpleNamespace(get=AsyncMock(side_effect=[record])))
    change = Change("id", "the record", "network team", wanted, parties=(ZONE,))
    assert asyncio.run(_keep_existing(context(cloud), change)).next is expected


@pytest.mark.parametrize(
    ("listed", "commands_per_task"),
    [([OFFICER], [1]), ([replace(OFFICER, name="permanent")], []), (REFUSAL, [0])],
)
def test_a_temporary_role_that_remains_or_may_is_a_missing_item(listed, commands_per_task):
    hsm = SimpleNamespace(role_assignments=AsyncMock(side_effect=[listed]))
    plan = {"recovery": {"temporary_role_keys": ["tde"]}}
    tasks = asyncio.run(_leftover_roles(context(SimpleNamespace(hsm=lambda _: hsm), plan=plan)))
    assert [len(change.commands) for _, change in tasks] == commands_per_task
