"""A practice tries updates on its own HSM, and goes on whatever Azure does with them."""

import ast
import asyncio
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, ours

import drengine
from drengine.actions.action import Absent, Present, StepContext
from drengine.actions.lookup.hsm_update import settings_of
from drengine.actions.registry import REGISTRY
from drengine.actions.rehearsal.delete_copy import against_delete, against_purge
from drengine.common.errors import AzureError, GuardError, UnknownOutcome
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.engine.state.run import WORK_LEFT, StepState
from drengine.estate.azure_resources import DeletedHsm
from drengine.runbook.types.findings import Severity

TRY = REGISTRY.actions["practice.try_update"]
SENT_MS, CREATED = 1_795_000_000_000, "2026-11-18T11:06:40Z"
RULES = {"bypass": "AzureServices", "defaultAction": "Deny", "ipRules": [{"value": "203.0.113.7"}]}
HSM = ours(id="/rg/target", purge_protection=False, created_at=CREATED, network=RULES)
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job", "1", HSM.id)
MADE = StepState("create", sends=1, operation=JOB, outputs={"id": HSM.id, "created_at": CREATED})


class Azure:
    """One HSM; `response` is what an update or a poll returns or raises."""

    def __init__(self, hsm: Any = HSM, response: Any = JOB) -> None:
        self.hsm, self.response = hsm, response
        self.sent: list[Any] = []

    async def get(self, *_: str) -> Any:
        return self.hsm

    async def start_update(self, _group: str, _name: str, patch: Any) -> Any:
        self.sent.append(patch)
        return await self.poll(JOB)

    async def poll(self, _: Operation) -> Any:
        if isinstance(self.response, Exception):
            raise self.response
        return self.response


def given(azure: Azure, kind: str = "tags", minutes: int = 1, **more: Any) -> StepContext:
    cloud = SimpleNamespace(hsms=azure, operations=azure)
    found = context(cloud, values={"kind": kind}, by_action={"hsm.create": MADE})
    times = {"intent_at_ms": SENT_MS, "now_ms": SENT_MS + minutes * 60_000}
    return replace(found, **{"before": {"settings": settings_of(HSM)}, **times, **more})


def network(access: str, **rules: str) -> dict[str, Any]:
    return {"properties": {"networkAcls": {**RULES, **rules}, "publicNetworkAccess": access}}


@pytest.mark.parametrize(
    ("kind", "patch"),
    [
        ("tags", {"tags": {**HSM.tags, "drengine-trial": "1"}}),
        ("firewall", network("Enabled", bypass="None")),
        ("public-access", network("Disabled")),
    ],
)
def test_a_trial_keeps_the_tags_and_opens_nothing(kind: str, patch: Any) -> None:
    azure = Azure()
    assert asyncio.run(TRY.start(given(azure, kind))) == JOB
    assert azure.sent == [patch]


@pytest.mark.parametrize(
    "change", [{"purge_protection": True}, {"tags": {}}, {"created_at": "2026-11-18T12:00:00Z"}]
)
def test_nothing_is_tried_on_an_hsm_that_may_be_in_use(change: Any) -> None:
    azure = Azure(replace(HSM, **change))
    with pytest.raises(GuardError):
        asyncio.run(TRY.start(given(azure)))
    assert azure.sent == []


def test_a_trial_is_sent_once() -> None:
    assert isinstance(asyncio.run(TRY.probe(given(Azure()))), Absent)
    assert isinstance(asyncio.run(TRY.probe(given(Azure(), sends=1))), Present)


@pytest.mark.parametrize("error", [AzureError("said no", status=400), UnknownOutcome("said no")])
def test_a_refused_trial_is_a_warning_and_a_manual_task(error: Exception) -> None:
    outputs = asyncio.run(TRY.start(given(Azure(response=error))))
    seen = asyncio.run(TRY.verify(given(Azure(), outputs={"step": outputs})))
    assert [found.severity for found in seen.findings] == [Severity.WARN]
    assert "said no; Azure does not show the change" in str(seen.outputs[WORK_LEFT])


@pytest.mark.parametrize(
    ("response", "minutes", "failure"),
    [
        (OperationStatus(OperationState.FAILED, "it broke"), 1, "it broke"),
        (OperationStatus(OperationState.RUNNING), 15, "running"),
        (AzureError("no access", status=403), 1, "no access"),
    ],
)
def test_an_operation_that_fails_or_never_ends_is_left_to_the_verification(
    response: Any, minutes: int, failure: str
) -> None:
    status = asyncio.run(TRY.poll(given(Azure(response=response), minutes=minutes), JOB))
    assert status.state is OperationState.SUCCEEDED
    assert failure in str(TRY.outputs_of(status)["failure"])


@pytest.mark.parametrize(("minutes", "severity"), [(14, Severity.BLOCK), (15, Severity.WARN)])
def test_a_change_that_is_not_shown_is_awaited_for_15_minutes(minutes: int, severity: Any) -> None:
    seen = asyncio.run(TRY.verify(given(Azure(), minutes=minutes)))
    assert [found.severity for found in seen.findings] == [severity]


def test_only_a_setting_that_the_trial_was_not_meant_to_change_is_reported() -> None:
    changed = replace(HSM, network={**RULES, "bypass": "None"})
    assert asyncio.run(TRY.verify(given(Azure(changed), "firewall"))).outputs == {}
    tagged = replace(changed, tags={**HSM.tags, "drengine-trial": "1"})
    seen = asyncio.run(TRY.verify(given(Azure(tagged))))
    assert "firewall was" in seen.findings[-1].message


def test_an_hsm_without_tags_is_deleted_only_after_a_trial_and_if_it_is_the_one_created() -> None:
    bare, untried = replace(HSM, tags={}), given(Azure())
    tried = {"hsm.create": MADE, "practice.try_update": StepState("try-tags", sends=1)}
    ctx = replace(untried, by_action=tried)
    assert [*against_delete(ctx, bare)] == []
    assert any(against_delete(untried, bare))
    assert any(against_delete(ctx, replace(bare, created_at="2026-11-18T12:00:00Z")))
    assert any(against_delete(ctx, replace(bare, tags={"drengine-run": "another"})))


@pytest.mark.parametrize(
    ("tags", "minutes_since_request", "is_purged"),
    [
        ({}, 9, True),
        ({}, 13, False),
        ({}, -13, False),
        ({"drengine-holder": "0.ours"}, 2, True),
        ({"drengine-holder": "0.theirs"}, 2, False),
        ({"owner": "ada"}, 2, False),
        ({"drengine-run": "another", "drengine-holder": "0.ours"}, 2, False),
    ],
)
def test_a_deleted_hsm_without_the_run_tag_is_proved_by_its_id_and_time(
    tags: Any, minutes_since_request: int, is_purged: bool
) -> None:
    gone = StepState(
        "delete",
        sends=1,
        intent_at_ms=SENT_MS - minutes_since_request * 60_000,
        before={"id": HSM.id},
        outputs={"deleted_at": CREATED},
    )
    ctx = given(Azure(), by_action={"hsm.delete_copy": gone}, holder="0.ours")
    deleted = DeletedHsm("target", "northeurope", CREATED, "2026-11-25", False, HSM.id, tags)
    assert any(against_purge(ctx, deleted)) is not is_purged
    assert any(against_purge(ctx, replace(deleted, hsm_id="/other/target")))
    assert any(against_purge(ctx, replace(deleted, deletion_date="2026-11-18T11:08:00Z")))


def test_every_module_that_updates_an_hsm_compares_the_other_settings_afterwards() -> None:
    compares = {}
    for file in Path(drengine.__file__).parent.rglob("*.py"):
        if ".hsms.start_update(" in (text := file.read_text(encoding="utf-8")):
            calls = (one.func for one in ast.walk(ast.parse(text)) if isinstance(one, ast.Call))
            compares[file.stem] = bool(
                {"self.report_side_effects", "side_effects"} & {*map(ast.unparse, calls)}
            )
    assert compares["add_region"]
    # `AdoptCandidate.verify` calls that of `AdoptHsm`, which compares them.
    assert compares["adopt"]
    assert [name for name, does in compares.items() if not does] == ["candidate"]
