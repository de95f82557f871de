"""An HSM that no list shows is called purged, and its name free, only with evidence."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context, target

from drengine.actions.action import Undecidable
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError, InputError, NotAuthorized
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.engine.state.run import Effect, StepState
from drengine.estate.azure_resources import DeletedHsm, HsmTrace
from drengine.estate.session_knowledge import recorded_hsm
from drengine.runbook.types.findings import Severity

WHY = "deletedManagedHsms/read is missing"
UNKNOWN = HsmTrace(why_unknown=WHY)
REFUSED = NotAuthorized("refused", status=403)
SOFT_DELETED = DeletedHsm("source", "westeurope", "2026-11-18", "2027-02-16", True, "/source", {})
CREATED = {"hsm.create": StepState("create", sends=1, effect=Effect.TOOK_EFFECT)}


def filtered(trace: HsmTrace = UNKNOWN) -> Any:
    """Return a cloud whose lists are empty, and which refuses the name check."""
    hsms = SimpleNamespace(
        all=AsyncMock(return_value=[]),
        deleted=AsyncMock(return_value=[]),
        get=AsyncMock(return_value=None),
        check_name=AsyncMock(side_effect=REFUSED),
        trace=AsyncMock(return_value=trace),
    )
    running = AsyncMock(return_value=OperationStatus(OperationState.RUNNING))
    return SimpleNamespace(hsms=hsms, operations=SimpleNamespace(poll=running))


def judge(name: str, ctx: Any) -> Any:
    rule = REGISTRY.rules[name]
    return rule.check(
        {need: asyncio.run(REGISTRY.observers[need](ctx)) for need in rule.needs}, ctx
    )


def test_a_failure_that_may_pass_is_raised_so_that_the_engine_reads_again():
    outage = AzureError("503", status=503, transient=True)
    cloud = filtered(HsmTrace(why_unknown="503", is_silent=True, failure=outage))
    with pytest.raises(AzureError, match="503"):
        asyncio.run(find_hsm(context(cloud), "source"))


@pytest.mark.parametrize("rule", ["source-not-recoverable", "standby-needed"])
def test_a_gate_shows_that_a_person_stated_the_loss_of_a_silent_region(rule):
    recorded = recorded_hsm({"hsm": target(name="source", location="westeurope").to_json()})
    cloud = filtered(HsmTrace(live=recorded, is_silent=True))
    (finding,) = judge(rule, context(cloud, inputs={"written_off": "source"}))
    assert finding.severity is Severity.WARN
    assert "westeurope doesn't respond. A person has stated that it is lost" in finding.message


def test_a_soft_deleted_hsm_that_no_list_shows_is_not_rebuilt():
    (finding,) = judge("source-not-recoverable", context(filtered(HsmTrace(deleted=SOFT_DELETED))))
    assert finding.severity is Severity.BLOCK
    assert finding.message.startswith("source is only soft-deleted (until 2027-02-16)")


@pytest.mark.parametrize(
    ("rule", "severity"),
    [
        ("source-not-recoverable", Severity.WARN),
        ("standby-needed", Severity.WARN),
        ("source-active", Severity.BLOCK),
    ],
)
def test_a_source_that_cannot_be_read_is_not_called_lost_and_stops_no_recovery(rule, severity):
    (finding,) = judge(rule, context(filtered()))
    assert finding.severity is severity
    assert finding.message == f"whether source exists or is soft-deleted is not known: {WHY}"


def test_what_people_approve_of_the_source_does_not_change_when_a_read_fails():
    observe = REGISTRY.observers["source-hsm"]
    gone = asyncio.run(observe(context(filtered(HsmTrace()))))
    assert asyncio.run(observe(context(filtered()))) == gone


def test_the_old_name_is_not_used_again_without_evidence_that_it_is_free():
    (finding,) = judge("name-available", context(filtered(), inputs={"source_hsm": "target"}))
    assert finding.severity is Severity.BLOCK
    assert finding.message.endswith(f"whether it is free is not known: {WHY}")


@pytest.mark.parametrize(
    ("rule", "text"),
    [
        ("recoverable", "whether target is still soft-deleted is not known"),
        ("copy-purged", "whether target is soft-deleted is not known"),
        ("failback-target", "whether target exists or is soft-deleted is not known"),
    ],
)
def test_a_guard_refuses_a_target_that_cannot_be_read_and_says_why(rule, text):
    (finding,) = judge(rule, context(filtered(), plan={"original": {"alive": False}}))
    assert (finding.severity, finding.message) == (Severity.BLOCK, f"{text}: {WHY}")


def test_an_undelete_names_the_missing_permission_instead_of_a_rebuild():
    ctx = context(filtered(), values={"hsm": "target"})
    with pytest.raises(InputError, match="whether target is soft-deleted is not known") as refusal:
        asyncio.run(REGISTRY.discoverers["hsm.deleted"](ctx))
    assert refusal.value.hint.endswith(WHY)
    probe = asyncio.run(REGISTRY.actions["hsm.recover_deleted"].probe(ctx))
    assert probe.why == f"whether target is soft-deleted is not known: {WHY}"


def test_a_copy_that_cannot_be_read_counts_neither_as_deleted_nor_as_purged():
    ctx = context(filtered(), by_action=CREATED)
    delete, purge = REGISTRY.actions["hsm.delete_copy"], REGISTRY.actions["hsm.purge_copy"]
    assert isinstance(asyncio.run(purge.probe(ctx)), Undecidable)
    operation = Operation(OperationKind.ARM, "https://management.azure.com/job", "1")
    assert asyncio.run(purge.poll(ctx, operation)).state is OperationState.RUNNING
    for action in (delete, purge):
        (finding,) = asyncio.run(action.verify(ctx)).findings
        assert finding.severity is Severity.BLOCK
        assert finding.message == f"whether target is soft-deleted is not known: {WHY}"
