"""Each recovery reminds people to pause their pipelines, and that is no warning."""

from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from drengine.actions.rules.catalogue import RULES
from drengine.cli.runs.write_plan import USUAL_AUTH, show_plan
from drengine.host.home import Home
from drengine.host.runbooks.library import Document
from drengine.host.sign_in import SignIn
from drengine.runbook.types.findings import warnings_of
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import RunClass
from drengine.runs.decisions.question import request_lines
from drengine.runs.plans.make_plan import PlanRequest, load_runbook, make_plan

PAUSE = "pipelines: pause the Terraform and Bicep pipelines that deploy this HSM or its consumers."
RUNBOOK = b"""
apiVersion: drengine/v1
kind: Runbook
name: ours
title: Declare the incident
steps:
  - {id: declare, title: Declare it, gate: {ask: "Is it lost?", rules: [pipelines]}}
  - {id: confirm, title: Confirm it, gate: {ask: "Is it really?", rules: [pipelines]}}
"""


@pytest.mark.parametrize(
    "name",
    [
        "mhsm-failback",
        "mhsm-full-recovery",
        "mhsm-recover-deleted",
        "mhsm-region-failover",
        "mhsm-rollback-restore",
        "mhsm-standby-catch-up",
        "mhsm-standby-takeover",
    ],
)
def test_the_first_gate_of_a_recovery_has_the_rule(name):
    runbook, _ = load_runbook(name)
    assert "pipelines" in next(step.gate for step in runbook.steps if step.gate).rules


def test_the_approver_reads_it_and_a_standing_approval_sees_no_warning():
    request = {"findings": [one.to_json() for one in RULES["pipelines"].check({}, None)]}
    assert list(request_lines(request))[-1].startswith(f"  · {PAUSE} Their next apply can destroy")
    assert warnings_of(request) == ()


def test_the_plan_shows_it_once_and_not_among_the_warnings(tmp_path, monkeypatch, capsys):
    @asynccontextmanager
    async def signed_in(*_, **__):
        where = CloudIdentity("AzureCloud", "t", "s", "p")
        yield SimpleNamespace(cloud=Mock(), identity=where, warnings=())

    monkeypatch.setattr("drengine.runs.plans.make_plan.signed_in", signed_in)
    request = PlanRequest(Document("ours.yaml", RUNBOOK), RunClass.DRILL)
    planned = make_plan(Home(tmp_path), request, SignIn(subscription="s"))
    show_plan(planned, Path("plan.json"), USUAL_AUTH, 0)
    shown = " ".join(capsys.readouterr().out.split())
    assert f"Before you approve ○ {PAUSE}" in shown
    assert (shown.count(PAUSE), planned.warnings, planned.blocking) == (1, {}, {})
