"""A deleted HSM comes back under its own name, and nothing that lives is changed for it."""

import asyncio
import json
import shlex
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context, target

from drengine.actions.action import Absent, Busy, InProgress, Kept, Present, Undecidable
from drengine.actions.hsm.policies import undelete_findings
from drengine.actions.hsm.undelete import RECOVER_DELETED, discover_deleted, observe_deleted
from drengine.actions.rules.undelete import is_recovered, recoverable
from drengine.common.errors import AzureError, GuardError, InputError
from drengine.engine.state.operations import Operation, OperationKind, OperationState
from drengine.engine.state.operations import OperationStatus as Status
from drengine.estate.azure_resources import DeletedHsm, NameCheck
from drengine.runbook.types.findings import Refusal, all_hold

DELETED = DeletedHsm(
    name="target",
    location="northeurope",
    deletion_date="2026-11-18T00:00:00Z",
    scheduled_purge_date="2027-02-16T00:00:00Z",
    purge_protection=True,
    hsm_id="/subscriptions/s/resourceGroups/rg/providers/Microsoft.KeyVault/managedHSMs/target",
)
ACTIVE = target(activation_status="Active")
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job", "1")


class Azure:
    """A subscription with one HSM, alive, deleted or gone; what is sent is kept."""

    def __init__(self, live: Any = None, deleted: Any = None, *, refuses: Any = None) -> None:
        self.live, self.there, self.refuses = live, deleted, refuses
        self.hsms = self.subscription = self.operations = self
        self.state = OperationState.RUNNING
        self.sent: list[Any] = []
        self.keeps_group = True
        self.policies: dict[str, Any] = {}

    async def policies_against(self, request: Any) -> list[str]:
        return [name for name, allows in self.policies.items() if not allows(request.body)]

    async def all(self) -> list[Any]:
        return [self.live] if self.live else []

    async def check_name(self, _: str) -> NameCheck:
        return NameCheck(available=True)

    async def deleted(self) -> list[Any]:
        return [self.there] if self.there else []

    async def has_group(self, resource_group: str) -> bool:
        assert resource_group == "rg"
        return self.keeps_group

    async def who_deleted(self, resource: str, since: str) -> str:
        assert (resource, since) == (DELETED.hsm_id, "2026-11-17T23:00:00.000Z")
        if self.refuses:
            raise self.refuses
        return "eve@contoso.com"

    async def start_recover(self, *asked: Any, is_full: bool) -> Operation:
        assert not is_full
        self.sent.append(asked)
        return JOB

    async def poll(self, _: Operation) -> Status:
        return Status(self.state)

    def hsm(self, _: str) -> Any:
        async def ask() -> None:
            if self.refuses:
                raise self.refuses

        return SimpleNamespace(ask=ask)


def probe(azure: Azure, **more: Any) -> Any:
    return asyncio.run(RECOVER_DELETED.probe(context(azure, **more)))


def found(azure: Azure) -> dict[str, Any]:
    return asyncio.run(discover_deleted(context(azure, values={"hsm": "Target"})))


def test_a_deleted_hsm_is_found_with_its_last_day_and_who_deleted_it():
    facts = found(Azure(deleted=DELETED))
    assert facts["scheduled_purge_date"] == "2027-02-16T00:00:00Z"
    assert facts["deleted_by"] == "eve@contoso.com"


def test_an_activity_log_that_may_not_be_read_holds_nothing_up():
    facts = found(Azure(deleted=DELETED, refuses=AzureError("no right", status=403)))
    assert (facts["deleted_by"], facts["unread"]) == ("", "no right")


def test_a_purged_hsm_leads_to_the_full_recovery():
    with pytest.raises(InputError, match="neither alive nor soft-deleted") as caught:
        found(Azure())
    assert "drengine recover" in caught.value.hint


def test_for_a_wrong_name_the_deleted_hsms_are_named():
    azure = Azure(deleted=DELETED)
    with pytest.raises(InputError, match="other is neither alive nor soft-deleted") as caught:
        asyncio.run(discover_deleted(context(azure, values={"hsm": "other"})))
    assert caught.value.hint.startswith("Soft-deleted here: target.")


def test_a_living_hsm_is_not_recovered():
    with pytest.raises(InputError, match="target is not deleted: it is Succeeded"):
        found(Azure(ACTIVE))


def test_a_request_that_is_under_way_is_followed_and_not_repeated():
    azure = Azure(deleted=DELETED)
    assert probe(azure, operation=JOB) == InProgress(JOB, "the recorded operation still runs")
    azure.state = OperationState.FAILED
    assert isinstance(probe(azure, operation=JOB), Absent)


def test_what_is_listed_nowhere_is_waited_for_after_a_send_and_else_left_to_a_person():
    assert isinstance(probe(Azure(), sends=1), Busy)
    assert isinstance(probe(Azure()), Undecidable)


def test_an_hsm_that_somebody_else_brought_back_is_taken_as_it_is():
    assert isinstance(probe(Azure(ACTIVE)), Present)


def test_the_request_names_the_tenant_and_the_size_of_the_hsm():
    azure = Azure(deleted=DELETED)
    sku = {"hsm": {"name": "target", "sku": "Standard_B5v2"}}
    assert asyncio.run(RECOVER_DELETED.start(context(azure, inventory=sku))) == JOB
    assert azure.sent == [(DELETED, "t", "Standard_B5v2")]


def test_nothing_is_sent_to_an_hsm_that_is_alive():
    azure = Azure(ACTIVE)
    with pytest.raises(GuardError, match="nothing was sent"):
        asyncio.run(RECOVER_DELETED.start(context(azure)))
    assert azure.sent == []


@pytest.mark.parametrize(
    ("refusal", "answers"),
    [
        (None, True),
        (AzureError("no role", status=403), True),
        (AzureError("no such host", transient=True), False),
    ],
)
def test_it_is_back_once_the_hsm_itself_answers_and_a_refusal_is_an_answer(refusal, answers):
    seen = asyncio.run(RECOVER_DELETED.verify(context(Azure(ACTIVE, refuses=refusal))))
    assert all_hold(seen.findings) is answers
    assert seen.outputs["uri"] == ACTIVE.uri


def test_a_sign_in_without_mfa_is_not_sent_for_a_policy_exemption():
    azure = Azure(deleted=DELETED)
    refusal = AzureError("no", status=401, service_code="RequestDisallowedByAzure", hint="az login")
    azure.start_recover = AsyncMock(side_effect=refusal)
    with pytest.raises(AzureError) as caught:
        asyncio.run(RECOVER_DELETED.start(context(azure)))
    assert (caught.value.hint, caught.value.commands) == ("az login", ())


def test_a_rollback_never_deletes_what_lived_before():
    kept = asyncio.run(RECOVER_DELETED.may_undo(context(Azure(ACTIVE))))
    assert kept == Kept("target existed before this run: it is not deleted again")


def judged(rule: Any, azure: Azure, **more: Any) -> Any:
    plan = {"deleted": {"deleted_by": "eve@contoso.com", "deletion_date": DELETED.deletion_date}}
    ctx = context(azure, plan=plan, **more)
    return rule({"deleted-hsm": asyncio.run(observe_deleted(ctx))}, ctx)


def test_a_purge_that_is_near_is_told_loudly():
    day_before = 1_802_649_600_000  # 2027-02-15
    (far,) = judged(recoverable, Azure(deleted=DELETED))
    (near,) = judged(recoverable, Azure(deleted=DELETED), now_ms=day_before)
    assert far.message == "target can be recovered until 2027-02-16T00:00:00Z"
    assert near.message.startswith("SOON PURGED: Azure destroys target with all its keys")


def test_a_resource_group_that_was_deleted_too_is_made_again_first():
    azure = Azure(deleted=DELETED)
    azure.keeps_group = False
    (_, lost) = judged(recoverable, azure)
    assert not lost.holds
    assert lost.advice.endswith("az group create -g rg -l northeurope")


def test_an_hsm_that_was_purged_since_the_plan_is_not_asked_for():
    (finding,) = judged(recoverable, Azure())
    assert not finding.holds
    assert "drengine plan mhsm-full-recovery --class drill" in finding.advice


def test_it_is_recovered_when_it_is_active():
    assert all_hold(judged(is_recovered, Azure(ACTIVE)))
    assert not all_hold(judged(is_recovered, Azure(deleted=DELETED)))
    assert not all_hold(judged(is_recovered, Azure(target())))


def with_policies(deleted: DeletedHsm) -> Azure:
    azure = Azure(deleted=deleted)
    azure.policies = {
        "tagged": lambda body: "cost" in body.get("tags", {}),
        "protected": lambda body: body["properties"].get("enablePurgeProtection"),
    }
    return azure


def test_the_manual_command_repeats_only_the_tags_and_protection_that_the_hsm_had():
    azure = with_policies(replace(DELETED, tags={"cost": "it's 1"}))
    planned = found(azure)
    assert "denied_by" not in planned
    manual = RECOVER_DELETED.manual(context(azure, plan={"deleted": planned}))
    assert json.loads(shlex.split(manual)[-1]) == {
        "location": "northeurope",
        "sku": {"family": "B", "name": "Standard_B1"},
        "tags": {"cost": "it's 1"},
        "properties": {
            "tenantId": "t",
            "createMode": "Recover",
            "enableSoftDelete": True,
            "enablePurgeProtection": True,
        },
    }


def test_the_plan_names_a_policy_that_the_hsm_did_not_obey():
    azure = with_policies(replace(DELETED, tags={"cost": "1"}, purge_protection=False))
    ctx = context(azure, plan={"deleted": found(azure)})
    denial = recoverable({"deleted-hsm": asyncio.run(observe_deleted(ctx))}, ctx)[-1]
    assert denial.message.endswith("the undelete of target: protected")
    assert (denial.holds, denial.refusal) == (True, Refusal.CERTAIN)


@pytest.mark.parametrize(("tags", "named"), [({}, ["tagged"]), ({"cost": "1"}, [])])
def test_the_daily_check_names_a_policy_that_would_deny_both_requests(tags, named):
    hsm = replace(ACTIVE, tags=tags, purge_protection=True)
    findings = asyncio.run(undelete_findings(context(with_policies(DELETED)), hsm))
    assert [finding.message.split()[-1] for finding in findings] == named


@pytest.mark.parametrize(("listed", "sent"), [({}, "old"), ({"cost": "new"}, "new")])
def test_recorded_tags_are_used_only_if_azure_lists_none(listed, sent):
    azure = Azure(deleted=replace(DELETED, tags=listed))
    inventory = {"hsm": {"name": "target", "tags": {"cost": "old", "drengine-run": "r"}}}
    asyncio.run(RECOVER_DELETED.start(context(azure, inventory=inventory)))
    assert azure.sent[0][0].tags == {"cost": sent}


@pytest.mark.parametrize("default", ["Allow", "Deny"])
@pytest.mark.parametrize(
    "known",
    [
        {"inventory": {"hsm": {"name": "target", "network": {"defaultAction": "Deny"}}}},
        {"plan": {"deleted": {"full_request": "{}"}}},
    ],
)
def test_a_firewall_that_may_have_opened_is_named_and_blocks_nothing(default, known):
    hsm = replace(ACTIVE, network={"defaultAction": default, "bypass": "AzureServices"})
    findings = asyncio.run(RECOVER_DELETED.verify(context(Azure(hsm), **known))).findings
    assert all_hold(findings)
    assert ("firewall" in [finding.rule for finding in findings]) is (default == "Allow")
