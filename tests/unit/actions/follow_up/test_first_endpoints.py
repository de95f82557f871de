"""The plan finds this machine's private endpoint, and the first step creates only that one."""

from dataclasses import replace

from unit.actions.fake_endpoints import BY_GROUP, BY_HAND, HUB, NEW, ZONE, Azure, planned, put_back

OTHER_ZONE = ZONE.replace("/net/", "/other/")
OTHER = replace(
    BY_GROUP, id=f"{HUB}/privateEndpoints/a-source", address="10.1.0.4", zones=(OTHER_ZONE,)
)
NEW_OTHER = f"{HUB}/privateEndpoints/a-target"


def two_hubs(lacks: str = "") -> Azure:
    azure = Azure({OTHER_ZONE: {}}, lacks=lacks)
    azure.dns["source.privatelink.managedhsm.azure.net"] = [BY_HAND.address]
    return azure


def test_the_endpoint_to_which_this_machine_resolves_the_lost_hsm_comes_first():
    network = planned(two_hubs(), OTHER, BY_HAND).plan["network"]
    assert (network["first_endpoints"], network["later_endpoints"]) == ([NEW], [NEW_OTHER])


def test_the_first_step_creates_that_endpoint_with_its_record_and_the_second_step_the_rest():
    azure = two_hubs()
    ctx = planned(azure, OTHER, BY_HAND)
    put_back(replace(ctx, values={"kind": "endpoints", "only_first": True}))
    assert [resource for _, resource in azure.sent] == [NEW, f"{ZONE}/A/target"]
    azure.sent.clear()
    put_back(ctx)
    group = f"{NEW_OTHER}/privateDnsZoneGroups/dns"
    assert [resource for _, resource in azure.sent] == [NEW_OTHER, group]


def test_a_permission_that_only_a_later_endpoint_lacks_keeps_the_first_from_being_created():
    azure = two_hubs(lacks="Microsoft.Network/privateDnsZones/join/action")
    ctx = planned(azure, OTHER, BY_HAND)
    put_back(replace(ctx, values={"kind": "endpoints", "only_first": True}))
    assert azure.sent == []
