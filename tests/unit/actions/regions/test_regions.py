"""A second region is added once, where Azure can do it, and counts once its keys were used."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.action import Absent, Busy, Present, Undecidable
from drengine.actions.regions import add_region
from drengine.actions.regions.add_region import region_changes
from drengine.actions.rules.regions import extendable
from drengine.common.errors import AzureError
from drengine.engine.state.operations import Operation, OperationKind
from drengine.engine.state.run import StepStatus
from drengine.estate.azure_resources import DeletedHsm, HsmOffer
from drengine.estate.recovery.missing_resources import Next
from drengine.runbook.types.findings import Severity

ACTIVE = target(activation_status="Active", sku="Standard_B1")
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job", "1")
VALUES = {"region": "Sweden Central", "since_ms": 0}


class Azure:
    """A subscription with one living HSM, and the states of its regions."""

    def __init__(self, hsm: Any = ACTIVE, **states: str) -> None:
        self.live, self.states = hsm, states
        self.hsms = self.subscription = self
        self.sent: list[Any] = []
        self.soft_deleted: list[Any] = []

    async def all(self) -> list[Any]:
        return [self.live] if self.live else []

    async def deleted(self) -> list[Any]:
        return self.soft_deleted

    async def regions(self, group: str, name: str) -> dict[str, str]:
        assert (group, name) == ("rg", "target")
        return {"northeurope": "Succeeded", **self.states}

    async def start_update(self, *asked: Any) -> Operation:
        self.sent.append(asked)
        return JOB

    async def hsm_offer(self) -> HsmOffer:
        return HsmOffer("Registered", ("northeurope", "swedencentral", "westeurope", "uksouth"))

    async def geographies(self) -> dict[str, str]:
        return {"northeurope": "Europe", "swedencentral": "Europe", "uksouth": "UK"}


def look(azure: Azure) -> Any:
    return asyncio.run(add_region.ADD_REGION.probe(context(azure, values=VALUES)))


@pytest.mark.parametrize(
    ("state", "found"),
    [("Succeeded", Present), ("Provisioning", Busy), ("Failed", Undecidable)],
)
def test_a_region_that_is_there_is_not_asked_for_again(state, found):
    assert isinstance(look(Azure(swedencentral=state)), found)


def test_a_region_that_is_not_there_is_absent_but_not_while_the_hsm_is_changed():
    assert isinstance(look(Azure()), Absent)
    changed = target(provisioning_state="Updating")
    assert isinstance(look(Azure(changed)), Busy)


def test_the_request_names_the_region_and_nothing_else():
    azure = Azure()
    asyncio.run(add_region.ADD_REGION.start(context(azure, values=VALUES)))
    patch = {"properties": {"regions": [{"name": "swedencentral"}]}}
    assert azure.sent == [("rg", "target", patch)]


def judged(region: str, hsm: Any = ACTIVE, **inputs: Any) -> dict[Severity, str]:
    given = {"second_region": region, "excluded_regions": ["westeurope"], **inputs}
    ctx = context(Azure(hsm), inputs=given)
    facts = asyncio.run(add_region.observe_extension(ctx))
    return {one.severity: one.message for one in extendable({"extension": facts}, ctx)}


@pytest.mark.parametrize(
    ("region", "hsm", "why"),
    [
        ("swedencentral", None, "target is in no subscription that you can read"),
        ("swedencentral", target(), "target is NotActivated"),
        ("northeurope", ACTIVE, "northeurope is the region of target already"),
        ("westeurope", ACTIVE, "no HSM can be extended to westeurope"),
        ("japaneast", ACTIVE, "not offered in japaneast"),
        (
            "swedencentral",
            target(activation_status="Active", regions=("uksouth",)),
            "extended to uksouth, and there can be one further region only",
        ),
    ],
)
def test_what_azure_would_refuse_is_refused_before_anybody_pays(region, hsm, why):
    assert why in judged(region, hsm)[Severity.BLOCK]


def test_a_soft_deleted_hsm_is_to_be_recovered_before_it_is_extended():
    azure = Azure(None)
    azure.soft_deleted.append(DeletedHsm("target", "northeurope", "", "", False, ""))
    ctx = context(azure, inputs={"second_region": "swedencentral"})
    facts = asyncio.run(add_region.observe_extension(ctx))
    (finding,) = extendable({"extension": facts}, ctx)
    assert finding.severity is Severity.BLOCK
    assert "mhsm-recover-deleted" in finding.advice


def test_the_price_and_another_geography_are_told():
    assert "is billed twice" in judged("swedencentral")[Severity.WARN]
    assert "its keys leave their geography" in judged("uksouth")[Severity.WARN]


def test_an_exclusion_that_azure_has_lifted_can_be_left_out():
    assert Severity.BLOCK not in judged("westeurope", excluded_regions=[])


UNKNOWN_HOST = AzureError("no such host", transient=True)
FIREWALL = AzureError("Public network access is disabled", status=403)


def proved(now_ms: int, error: AzureError) -> Any:
    """Prove an HSM without keys whose second region can't be reached at its own address."""

    async def unknown_host() -> None:
        raise error

    async def nothing() -> list[str]:
        return []

    azure = Azure()
    at = {
        "https://target.managedhsm.azure.net/": SimpleNamespace(key_names=nothing),
        "https://swedencentral.target.managedhsm.azure.net/": SimpleNamespace(ask=unknown_host),
    }
    azure.hsm = at.__getitem__  # type: ignore[attr-defined]
    ctx = context(azure, values=VALUES, now_ms=now_ms)
    return asyncio.run(add_region.PROVE_REGION.verify(ctx))


@pytest.mark.parametrize("error", [UNKNOWN_HOST, FIREWALL])
def test_a_region_that_cannot_be_asked_gets_the_time_that_replication_takes(error):
    early, late = proved(60_000, error), proved(360_000, error)
    assert len(late.outputs["work_left"]) == 1
    assert (early.findings[0].severity, early.again_ms) == (Severity.BLOCK, 300_000)
    assert late.findings[0].severity is Severity.WARN
    assert "which region responded is not known" in late.findings[0].message


@pytest.mark.parametrize(
    ("status", "needs"), [(StepStatus.SUCCEEDED, Next.NOTHING), (StepStatus.SKIPPED, Next.PEOPLE)]
)
def test_a_region_whose_keys_failed_their_test_counts_as_missing(status, needs):
    ctx = context(
        Azure(swedencentral="Succeeded"),
        inventory={"hsm": {"name": "source", "regions": ["swedencentral"]}},
        by_action={"proof.region": SimpleNamespace(status=status, error={"message": "no key"})},
    )
    assert [change.next for change in asyncio.run(region_changes(ctx))] == [needs]
