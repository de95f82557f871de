"""What is read of databases and failover groups so that it can be restored later."""

import pytest

from drengine.azure.sql import parse_database, parse_failover_group
from drengine.estate.azure_resources import group_policy

AUTOMATIC = {"failoverPolicy": "Automatic", "failoverWithDataLossGracePeriodMinutes": 120}


def test_a_database_has_its_creation_date():
    doc = {"name": "hr", "properties": {"creationDate": "2024-03-01T10:00:00.5Z"}}
    assert parse_database(doc).to_json()["created"] == "2024-03-01T10:00:00.5Z"


def test_a_failover_group_has_the_settings_that_creating_it_again_needs():
    policy = {
        "readWriteEndpoint": AUTOMATIC,
        "readOnlyEndpoint": {"failoverPolicy": "Enabled"},
        "secondaryType": "Standby",
    }
    own = {**policy, "replicationRole": "Primary", "managedInstancePairs": []}
    assert parse_failover_group({"properties": own}).to_json()["policy"] == policy


def test_a_manual_policy_has_no_grace_period_and_unknown_fields_are_dropped():
    manual = {**AUTOMATIC, "failoverPolicy": "manual", "other": 1}
    recorded = {"readWriteEndpoint": manual, "secondaryType": "x", "managedInstancePairs": [{}]}
    assert group_policy(recorded) == {"readWriteEndpoint": {"failoverPolicy": "Manual"}}


@pytest.mark.parametrize("recorded", [None, [], {}, {"readWriteEndpoint": "Manual"}])
def test_a_policy_without_a_valid_failover_policy_is_not_known(recorded):
    assert group_policy(recorded) == {}
