"""The screen of `recover` leaves out the warnings that are about the runbook, not the estate."""

from drengine.cli.runs.write_plan import plan_cautions
from drengine.common.cautions import Audience
from drengine.host.runbooks.library import catalogue
from drengine.runbook.loading.loader import load_planned
from drengine.runbook.types.plan import CloudIdentity, Plan, PlanPart
from drengine.runbook.types.runbook import RunClass
from drengine.runs.plans.make_plan import Planned

TEXT = """
apiVersion: drengine/v1
kind: Runbook
name: small
title: Small
steps:
  - {id: declare, gate: {ask: "Lost?"}}
"""


def test_a_step_without_items_is_named_only_in_the_full_plan():
    warning = "step 'databases' has no items; it starts no child run"
    cloud, part = CloudIdentity("AzureCloud", "t", "s", "p"), PlanPart("small", TEXT, "0", {})
    summary = {
        "warnings": [warning],
        "objectives": {},
        "critical_path": [],
        "foreach": {"databases": {}},
    }
    plan = Plan(RunClass.INCIDENT, "2026-12-01T09:58:00.000Z", "0", cloud, part, summary)
    planned = Planned(plan, load_planned(TEXT, (), catalogue()), {}, False, [])
    (caution,) = plan_cautions(planned, 0)
    assert (caution.text, caution.audience) == (warning, Audience.DETAILS)
