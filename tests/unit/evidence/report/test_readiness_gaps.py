"""Which recorded resources are behind a gap."""

from drengine.estate.complete_inventory import unsearched_users
from drengine.evidence.report.readiness import hidden_by

APPS, HR = (f"{digit * 8}-0000-4000-8000-{digit * 12}" for digit in "12")
DISKS = f"/subscriptions/{APPS}/resourcegroups/g/disks"


def test_only_the_consumers_of_a_subscription_that_was_not_searched_count_as_unsearched():
    consumers = [{"id": DISKS.upper()}, {"id": f"/subscriptions/{HR}/resourceGroups/g/files"}]
    assert unsearched_users({"subscriptions": [HR], "consumers": consumers}) == [DISKS]


def test_a_resource_is_behind_the_gap_of_its_subscription_and_not_that_of_a_neighbour():
    messages = {
        "apps": f"the subscription {APPS} can be read only in part",
        "endpoint": f"the private endpoint /subscriptions/{APPS}/pe can't be read",
        "general": "listing the subscriptions: 403",
    }
    assert hidden_by(messages, [DISKS], ()) == {"apps": (DISKS,), "endpoint": (), "general": ()}


def test_an_unexplained_resource_is_behind_a_general_gap_until_it_has_its_own():
    messages = {"hr": f"listing the subscription {HR}: 403", "general": "listing: 403"}
    assert hidden_by(messages, [DISKS], ()) == {"hr": (), "general": (DISKS,)}
    assert set(hidden_by({**messages, "own": "reading disks: 403"}, [DISKS], ()).values()) == {()}
