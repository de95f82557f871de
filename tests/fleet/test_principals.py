"""People plan and submit as themselves, and workers without a secret act as another principal."""

import subprocess
import sys
from contextlib import closing

import pytest
from campaigns.fleet.estate import _plan
from support.brokers import Redis
from support.managed_identity import managed_identity

from drengine.actions.gate_wording.context import describe_context
from drengine.actions.gate_wording.principals import Principals
from drengine.drills.people import Cast, create_cast
from drengine.engine.trust.signatures import key_signer
from drengine.evidence.bundle.seal import SealRequest, seal
from drengine.lab import commands, entra
from drengine.lab.arm.resource import HSM
from drengine.lab.blob.domain import grant_role
from drengine.lab.home import LabHome
from drengine.lab.store import Store
from drengine.runbook.planning.plan_file import read_plan
from drengine.runs.status.result import result_from_evidence
from drengine.runs.status.view import read_run
from drengine.runs.status.waits import approver_names

PLANNER = "00000000-0000-4000-8000-00000000000a"
WORKLOAD = "00000000-0000-4000-8000-00000000000b"


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.parametrize("fleet", [Redis], indirect=True)
def test_workers_rebuild_an_hsm_that_another_principal_planned(fleet):
    lab, store, trust = LabHome(fleet.home), fleet.store, fleet.folder / "trust"
    workers, usual = lab.identity().object_id, fleet.env
    with closing(Store(lab.database, int)) as azure, azure.transaction() as tx:
        entra.register_app(tx, PLANNER, PLANNER, usual["AZURE_CLIENT_SECRET"])
        entra.register_app(tx, WORKLOAD, workers, "")  # the lab doesn't check an assertion
        grant_role(tx, fleet.lab["storage"]["account"], PLANNER, "Storage Blob Data Reader")
    cast = fleet.people.cast = create_cast(trust)
    commands.disaster(fleet.home, "hsm-purged", "contoso--hsm")
    person = fleet.env = {**usual, "AZURE_CLIENT_ID": PLANNER, "LOGNAME": "paula"}
    target, plan = _plan(fleet, "contoso--hsm")
    run = read_plan(plan.read_bytes()).run_id
    fleet.env = usual
    assert PLANNER in fleet.do("run", plan, code=None)
    assert not store.exists(run)
    fleet.env = {**person, "LOGNAME": "sam"}
    (hooks := fleet.folder / "notify.yaml").write_text("- apprise: env:NOT_SET")
    said = fleet.do("fleet", "submit", plan, "--approvers", trust, "--notify", hooks, code=None)
    assert "NOT_SET" in said
    assert store.exists(run), said

    (token := fleet.folder / "token").write_text("a.b.c")
    fleet.env = {**usual, "AZURE_CLIENT_ID": WORKLOAD, "AZURE_FEDERATED_TOKEN_FILE": str(token)}
    del fleet.env["AZURE_CLIENT_SECRET"]
    first = fleet.start("workload")
    fleet.until(lambda: fleet.status(run) == "waiting")
    first.end()
    context = read_run(store, run).requests[run, "declare"]["context"]
    assert (context["principal"], context["planned_as"]) == (workers, PLANNER)
    assert workers in next(describe_context(context, Principals(context)))

    later, head = Cast.name("incident-commander", 1), store.head(run)
    fleet.env = {**person, "LOGNAME": later}
    assert workers in fleet.do("resume", run, code=None)
    assert store.head(run) == head
    fleet.do("fleet", "submit", run)
    assert later not in approver_names(read_run(store, run), ["incident-commander"])
    with managed_identity(usual, workers) as fleet.env:
        fleet.start("managed")
        fleet.until_over(250)

    view = read_run(store, run)
    assert result_from_evidence(store, view).verdict.startswith("recovered")
    starters = {"planner:paula", "submitter:sam", f"submitter:{later}", f"worker:{workers}"}
    assert all(
        one.principal == workers and starters <= one.begun_by for one in view.states.values()
    )
    with closing(Store(lab.database, int)) as azure, azure.transaction() as tx:
        (created,) = (str(one) for name, one in tx.find(HSM) if target in name)
    assert (workers in created, PLANNER in created) == (True, False)
    fleet.env = usual
    request = SealRequest(run, fleet.folder / "out", key_signer(cast.sealing))
    bundle = seal(store, request)
    fleet.do("verify", bundle, "--trust", trust)
    subprocess.run([sys.executable, bundle / "verify.py", bundle, trust], check=True)
