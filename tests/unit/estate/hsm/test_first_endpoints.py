"""A rebuild first creates the private endpoint through which this machine reaches the HSM."""

from dataclasses import replace

import pytest

from drengine.estate.hsm.private_endpoints import Endpoint, choose_first_endpoints

NORTH = Endpoint("north", "hsm", "northeurope", zones=("north-zone",))
WEST = Endpoint("west", "hsm", "westeurope", records={"west-zone": 10})


@pytest.mark.parametrize(
    ("resolved", "needs_endpoint", "region", "first"),
    [
        ([WEST], True, "northeurope", [WEST]),
        ([WEST], False, "northeurope", [WEST]),
        ([], True, "West Europe", [WEST]),
        ([], True, "swedencentral", [NORTH]),
        ([], False, "westeurope", []),
    ],
    ids=["DNS decides", "also with an IP rule", "by region", "no evidence", "public path"],
)
def test_the_best_evidence_chooses_the_first_endpoint(resolved, needs_endpoint, region, first):
    evidence = {"resolved": resolved, "needs_endpoint": needs_endpoint, "region": region}
    assert choose_first_endpoints([NORTH, WEST], **evidence) == first


def test_endpoints_that_write_the_same_record_come_first_together_and_keep_their_order():
    spoke = replace(NORTH, id="spoke", zones=("NORTH-ZONE", "spoke-zone"))
    branch = replace(NORTH, id="branch", zones=("spoke-zone",))
    endpoints = [branch, spoke, WEST, NORTH]
    first = choose_first_endpoints(endpoints, resolved=[NORTH], needs_endpoint=True, region="")
    assert first == [branch, spoke, NORTH]
