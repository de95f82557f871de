"""Only the activity log proves that a consumer was inaccessible before its vault's deletion."""

from types import SimpleNamespace

import pytest

from drengine.actions.vault_repair.earlier_outages import find_earlier_outage
from drengine.common.errors import InputError
from drengine.common.times import instant_ms
from drengine.estate.access.left_out import EarlierOutage, LeftOut
from drengine.estate.azure_resources import Database, KeyLoss
from drengine.estate.consumers.kinds import MANAGED_INSTANCE

BEFORE, HEALED, DELETED, AFTER = (f"2026-11-0{day}T00:00:00Z" for day in (1, 2, 3, 4))
INSTANCE = SimpleNamespace(id="/managedInstances/mi", name="mi", type=MANAGED_INSTANCE)
OLD_LOSS = KeyLoss("mi", "sales", BEFORE, ended=False)


@pytest.mark.parametrize(
    ("other_status", "other_loss", "is_proved"),
    [
        ("Inaccessible", KeyLoss("mi", "hr", BEFORE, ended=False), True),
        ("Inaccessible", KeyLoss("mi", "hr", AFTER, ended=False), False),
        ("Inaccessible", KeyLoss("mi", "hr", BEFORE, ended=False, healed_at=HEALED), False),
        ("Inaccessible", KeyLoss("another", "hr", BEFORE, ended=False), False),
        ("Online", KeyLoss("mi", "hr", BEFORE, ended=False), False),
    ],
)
def test_every_database_must_have_been_inaccessible(other_status, other_loss, is_proved):
    databases = [Database("sales", "Inaccessible"), Database("hr", other_status)]

    outage = find_earlier_outage(INSTANCE, databases, [OLD_LOSS, other_loss], instant_ms(DELETED))

    assert (outage is not None) is is_proved


def test_a_failed_read_proves_nothing():
    assert find_earlier_outage(INSTANCE, [], [OLD_LOSS], instant_ms(DELETED)) is None


def test_such_a_consumer_is_left_out_unless_it_is_included():
    outages = [EarlierOutage("/managedinstances/mi", 0)]

    assert LeftOut.choose((), (), (), outages).has(INSTANCE.id)
    assert not LeftOut.choose((), ["MI"], (), outages).has(INSTANCE.id)
    with pytest.raises(InputError):
        LeftOut.choose((), ["another"], (), outages)
