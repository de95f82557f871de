"""Work counts as somebody else's only if the plan saw it undone, and Azure now shows it done."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.access_readings import (
    GROUP,
    HOST,
    KID,
    ZONE,
    behind,
    healthy,
    with_access,
    with_fault,
    with_firewall,
    with_reason,
    with_roles,
    with_version,
)

from drengine.actions import planned_work
from drengine.actions.access.found_causes import is_repaired, list_found_causes
from drengine.actions.action import Present
from drengine.common.addresses import NamedKeyStore
from drengine.estate.access.reading import Barrier, Unread
from drengine.estate.consumers.kinds import DISK_SET

BROKEN = {
    f"the key tde/{'a' * 32}": (with_version(healthy(), enabled=False), "sql.restore_access"),
    "the role of shop on /keys/tde": (with_roles(healthy()), "sql.restore_access"),
    "the firewall of contoso": (with_firewall(healthy(), bypass="None"), ""),
    "the identity of shop": (with_access(healthy(), identity_principal=""), ""),
    "the private endpoint pe": (with_fault(healthy(), "missing"), "resources.put_back"),
    "the DNS record contoso": (with_fault(healthy(), "approved", ZONE), "resources.put_back"),
}


@pytest.mark.parametrize("subject", BROKEN)
def test_a_cause_is_gone_when_the_configuration_shows_it(subject):
    reading, sent_by = BROKEN[subject]
    (cause,) = list_found_causes(reading)
    assert (cause.subject, cause.sent_by) == (subject, sent_by)
    assert is_repaired(cause, reading) is False
    assert is_repaired(cause, with_reason(healthy(), "AzureKeyVaultMissingPermissions")) is True
    assert is_repaired(cause, with_access(healthy(), unread=Unread(Barrier.NETWORK, ""))) is None


def test_a_key_or_role_that_can_no_longer_be_read_isnt_repaired():
    causes = list_found_causes(with_roles(with_version(healthy(), enabled=False)))
    shut_out = behind(healthy(), Barrier.NETWORK)
    assert [is_repaired(cause, shut_out) for cause in causes] == [None, None]


@pytest.mark.parametrize("action", ["sql.set_protector", "consumer.repoint", "sqlmi.fail_over"])
@pytest.mark.parametrize(
    ("was_done", "sends", "refused", "is_theirs"),
    [(False, 0, 0, True), (False, 1, 1, True), (False, 1, 0, False), (True, 0, 0, False)],
)
def test_a_switch_that_a_step_finds_done(monkeypatch, action, was_done, sends, refused, is_theirs):
    planned_key = KID if was_done else KID.replace("contoso", "lost")
    member = {"id": f"{GROUP}/shop", "name": "shop", "location": "northeurope"}
    member |= {
        "role": "Primary" if was_done else "Secondary",
        "protector": {"uri": planned_key, "moves": True},
    }
    consumer = healthy(DISK_SET).consumers[0].resource.to_json() | {"key_uri": planned_key}
    read = AsyncMock(
        return_value=SimpleNamespace(uri=KID, key_uri=KID, id="/fog", name="shop", role="Primary")
    )
    monkeypatch.setattr(planned_work, "instance_of", AsyncMock(return_value=member["id"].upper()))
    monkeypatch.setattr(planned_work, "read_group_in_region", read)
    ctx = SimpleNamespace(
        sends=sends,
        refused=refused,
        target=NamedKeyStore(*HOST.split(".", 1)),
        values={"group": {"members": [member]}, "consumer": consumer, "to": "North Europe"},
        cloud=SimpleNamespace(
            sql=SimpleNamespace(protector=read), consumers=SimpleNamespace(read=read)
        ),
    )
    states = asyncio.run(planned_work.read_step_work(ctx, action, Present()))
    assert [state[:3] for state in states] == ([(action, "shop", True)] if is_theirs else [])
