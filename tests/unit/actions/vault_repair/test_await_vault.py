"""What a vault's run asks of people while it waits."""

import asyncio
from unittest.mock import Mock

import pytest
from support.access_readings import with_access
from support.vault_readings import healthy_vault, with_unread_key

from drengine.actions.vault_repair.await_vault import require_no_cause
from drengine.common.errors import Waiting
from drengine.estate.access.reading import Barrier


def advice_for(reading):
    ctx = Mock(where=Mock(principal="operator"))
    with pytest.raises(Waiting) as wait:
        asyncio.run(require_no_cause(ctx, reading))
    return wait.value.hint.splitlines()


def test_an_unread_key_is_checked_before_a_deleted_identity_is_replaced():
    reading = with_access(healthy_vault(), identity_principal="")
    (replacement,) = advice_for(reading)
    grant, last = advice_for(with_unread_key(reading, Barrier.ROLE))
    assert '"objectId": "operator"' in grant
    assert last == replacement
