"""Which consumers a vault's run counts as having their key."""

from dataclasses import replace

import pytest
from support.access_readings import with_access
from support.vault_readings import healthy_vault, with_settings

from drengine.actions.vault_repair import prove_vault
from drengine.estate.access.diagnose import diagnose
from drengine.estate.consumers.kinds import DISK_SET, MANAGED_INSTANCE

CLOSED = {"defaultAction": "Deny", "bypass": "None", "ipRules": [{"value": "192.0.2.1"}]}


@pytest.mark.parametrize(("network", "has_key"), [({}, True), (CLOSED, False)])
def test_without_a_validation_an_online_instance_counts_if_the_firewall_admits_it(network, has_key):
    reading = with_access(with_settings(healthy_vault(), network=network), validation=None)
    (chain,) = diagnose(reading).chains
    assert prove_vault._is_open(chain) != has_key


@pytest.mark.parametrize(("kind", "is_listed"), [(DISK_SET, True), (MANAGED_INSTANCE, False)])
def test_the_recovery_time_waits_for_this_step_unless_databases_show_a_consumer(kind, is_listed):
    (chain,) = diagnose(healthy_vault()).chains
    access = replace(chain.access, resource=replace(chain.consumer, type=kind))
    listed = prove_vault._list_other_consumers([replace(chain, access=access)])
    assert listed == [chain.consumer.name] * is_listed
