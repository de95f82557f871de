"""What a run concludes from Azure's late or unclear responses about its new HSM."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from support.fake_reads import target

from drengine.actions.hsm import await_shown
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.own_upload import AWAIT_ACTIVATION, find_own_upload
from drengine.actions.registry import REGISTRY
from drengine.azure import hsms
from drengine.common.errors import DrError, UnknownOutcome
from drengine.common.traits import Trait
from drengine.engine.state.run import StepState, StepStatus
from drengine.estate.azure_resources import HsmTrace, NewHsm
from drengine.runbook.types.findings import all_hold

FULL = "503: Pool creation is disabled in this region"


@pytest.mark.parametrize(
    ("update", "is_shown", "asks"),
    [
        (StepStatus.RUNNING, True, True),
        (StepStatus.RUNNING, False, False),
        (StepStatus.SKIPPED, False, True),
        (StepStatus.FAILED, False, True),
    ],
)
def test_the_gate_waits_only_for_protection_that_is_under_way(monkeypatch, update, is_shown, asks):
    target = AsyncMock(return_value=Mock(purge_protection=is_shown))
    monkeypatch.setattr(await_shown, "require_own_target", target)
    ctx = Mock(by_action={"hsm.protect": StepState("protect-hsm", update)})
    verified = asyncio.run(REGISTRY.actions["hsm.await_protection"].verify(ctx))
    assert verified.findings, "evidence needs a finding for each success"
    assert all_hold(verified.findings) is asks


@pytest.mark.parametrize(
    ("upload", "counts"),
    [
        (StepState("upload", StepStatus.SUCCEEDED, sends=1), True),
        (StepState("upload", StepStatus.RUNNING, sends=1), False),
        (StepState("upload", StepStatus.SUCCEEDED, sends=1, refused=1), False),
        (StepState("upload", StepStatus.VERIFYING, sends=1, is_overridden=True), False),
    ],
)
def test_only_an_upload_that_azure_has_confirmed_activates_early(upload, counts):
    released = {"hsm.create": StepState("create"), "securitydomain.upload": upload}
    assert bool(find_own_upload([{}, {**released, AWAIT_ACTIVATION: StepState("wait")}])) is counts
    assert find_own_upload([released]) is None


@pytest.mark.parametrize(("is_own", "status"), [(True, "Active"), (False, "NotActivated")])
def test_a_revalidation_finds_the_hsm_active_after_its_parents_upload(is_own, status):
    shown = target(activation_status="NotActivated", created_at="2026-11-04T10:00:00Z")
    creation = StepState("create", outputs={"created_at": shown.created_at})
    upload = Mock(creation=creation, upload=StepState("upload", StepStatus.SUCCEEDED))
    ctx = Mock(own_upload=lambda: upload if is_own else None)
    ctx.cloud.hsms.trace = AsyncMock(return_value=HsmTrace(shown))

    assert asyncio.run(find_hsm(ctx, shown.name)).live.activation_status == status


@pytest.mark.parametrize(
    ("response", "hsm", "is_full"),
    [(FULL, None, True), (FULL, Mock(), False), ("503: try later", None, False)],
)
def test_only_no_capacity_without_an_hsm_is_a_known_outcome(response, hsm, is_full):
    client = Mock(
        _start=AsyncMock(side_effect=UnknownOutcome(response)), get=AsyncMock(return_value=hsm)
    )
    new = NewHsm("group", "new", "westeurope", "tenant", (), True, 90)
    with pytest.raises(DrError) as raised:
        asyncio.run(hsms.ArmHsms.create_hsm(client, new))
    assert (Trait.NO_CAPACITY in raised.value.traits) is is_full
    assert isinstance(raised.value, UnknownOutcome) is not is_full
