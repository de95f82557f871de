"""SQL responds to one request of a simulated run with an error code, once or always.

The code comes as the response or as the operation's result. CI plays a seeded sample;
`DRENGINE_SQL_CODES=all` plays every request with each of its codes, and a number plays that many.
"""

import itertools
import os
import random
import re
from collections import Counter
from functools import cache

import pytest
from campaigns.simulation.consumers import SimConsumers
from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimHsm
from campaigns.simulation.scene import plan, source_keys, source_roles
from campaigns.simulation.trace import Written
from campaigns.simulation.world import Simulation
from support.sql_error_codes import FAILOVER, KEY_REQUEST, REVALIDATION, STATUS_OF

from drengine.common.errors import AzureError, UnknownOutcome
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_error_codes import SERVICE_CODES, look_up_code, revalidation_retry_ms
from drengine.estate.azure_resources import Database, NewHsm
from drengine.estate.consumers.key_validation import UNTESTED

pytestmark = pytest.mark.slow

VALIDATION = "sql.start_validate"
RUNBOOK_OF = {
    "sql.put_key": "sqlmi-repoint",
    VALIDATION: "sqlmi-repoint",
    "sql.put_protector": "sqlmi-repoint",
    "sql.start_reevaluate": "sqlmi-repoint",
    "sql.start_failover": "mhsm-region-failover",
    "consumers.put_key": "consumers-repoint",
    "consumers.put_protector": "consumers-repoint",
    "consumers.start_revalidate": "consumers-repoint",
}
CODES_OF = {"sql.start_reevaluate": REVALIDATION, "sql.start_failover": FAILOVER}
READS = ("sql.keys", "sql.protector", "sql.databases", "sql.busy", "sql.failover_groups")
LOSES_SOMETHING = re.compile("cancel|geo-restore|drop")
UNKNOWN = "NewInAzure"
FORMS = ("response", "operation")
FAILED_URL = "https://jobs/failed"
REFUSED_SECONDARY = ("sql.put_protector", "CMKOperationNotAllowed", "operation")


def choose_cases():
    cases = [
        (sent, code, form)
        for sent, form in itertools.product(RUNBOOK_OF, FORMS)
        for code in CODES_OF.get(sent, KEY_REQUEST)
        if code in SERVICE_CODES
    ]
    size = os.environ.get("DRENGINE_SQL_CODES", "24")
    if size == "all":
        return cases
    return sorted({REFUSED_SECONDARY, *random.Random(85).sample(cases, int(size))})


class LateServer(SimConsumers):
    """Its database is inaccessible until it is revalidated."""

    status = "Inaccessible"

    async def databases(self, _):
        return [Database("shop", self.status)]

    async def put_protector(self, server, key_name):
        if key_name not in self.linked:
            raise AzureError("no such key", status=404, service_code="ServerKeyNotFound")
        return await super().put_protector(server, key_name)

    async def start_revalidate(self, _):
        self._cloud.ledger.append("revalidate")
        self.status = "Online"


def prepare(runbook):
    """Return a simulation in which a primary's databases need a revalidation after the switch."""
    has_instances = runbook != "consumers-repoint"
    fate = Fate(0, sql=has_instances, groups=1)
    simulation = Simulation(plan(sql=has_instances, groups=1, runbook=runbook), fate)
    cloud = simulation.cloud
    new = NewHsm("rg", cloud.target, "northeurope", "t", (), True, 90)
    hsm = SimHsm(new, 0, 0, active_ms=0, keys=list(source_keys()), roles=source_roles())
    cloud.hsms_by_name[cloud.target] = hsm
    cloud.sql.needs_revalidation = ("mi-one",)
    if runbook == "mhsm-region-failover":
        cloud.sql.heal()
        cloud.sql.is_region_lost = True
    if not has_instances:
        cloud.consumers = LateServer(cloud)
    return simulation


@cache
def count_usual_effects(runbook):
    return Counter(prepare(runbook).until_over(0, "").cloud.ledger)


def fail_once(cloud, request, code, form):
    """Make the first such request fail without an effect. The list is empty once it has."""
    port, method = request.split(".")
    send, poll = getattr(getattr(cloud, port), method), cloud.operations.poll
    pending = [STATUS_OF.get(code, 400)]

    async def send_or_fail(*arguments, **options):
        if not pending:
            return await send(*arguments, **options)
        status = pending.pop()
        if form == "operation":
            resource = "/sql/encryptionProtector/current" if method == "put_protector" else "/sql"
            return Operation(OperationKind.ARM, FAILED_URL, resource=resource)
        if status < 500:
            raise AzureError(code, status=status, service_code=code, transient=status == 429)
        error = UnknownOutcome(code)
        error.service_code = code
        raise error

    async def poll_or_fail(operation):
        if operation.url == FAILED_URL:
            return OperationStatus(OperationState.FAILED, error_code=code)
        return await poll(operation)

    setattr(getattr(cloud, port), method, send_or_fail)
    cloud.operations.poll = poll_or_fail
    return pending


@pytest.mark.parametrize(("sent", "code", "form"), choose_cases())
def test_a_temporary_code_is_survived_and_any_other_is_shown_with_a_remedy(sent, code, form):
    simulation = prepare(RUNBOOK_OF[sent])
    pending = fail_once(simulation.cloud, sent, code, form)
    story = simulation.until_over(0, "")  # people resume a run that has stopped
    bodies = [entry.record.body for entry in story.trace.entries if isinstance(entry, Written)]
    effects, usual = Counter(story.cloud.ledger), count_usual_effects(RUNBOOK_OF[sent]).copy()
    row = look_up_code(code)

    assert not pending
    assert story.state.status is RunStatus.FINISHED
    assert story.cloud.sql.wrongs == []
    if (sent, code) == ("sql.put_protector", "CMKOperationNotAllowed"):
        usual["reevaluate"] += 1  # the remedy for this code
    if any(UNTESTED in body.get("outputs", ()) for body in bodies):
        assert not row.proves
        usual["ask"] -= 1
    is_too_early = sent.endswith(("reevaluate", "revalidate")) and revalidation_retry_ms(code)
    if row.is_temporary or is_too_early or (sent == VALIDATION and not row.proves):
        assert "failed" not in story.stop_reasons
        assert effects == usual
        return

    error = next(body["error"] for body in bodies if "error" in body)
    assert code in error["message"]
    if code in SERVICE_CODES and sent != "sql.start_reevaluate":  # that one looks for the cause
        assert row.remedy in error["hint"]
    assert "drengine " in error["hint"] or "az " in error["hint"]
    if sent.startswith("consumers."):  # one server blocks no run, and becomes a manual task
        assert effects < usual
        assert any(code in str(body.get("outputs")) for body in bodies)
    else:
        assert story.stop_reasons.count("failed") == 1
        assert effects == usual


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("sent", RUNBOOK_OF)
def test_after_one_unknown_code_the_run_finishes_by_itself(sent, form):
    simulation = prepare(RUNBOOK_OF[sent])
    pending = fail_once(simulation.cloud, sent, UNKNOWN, form)
    story = simulation.until_over(0, "")

    assert not pending
    assert story.state.status is RunStatus.FINISHED
    assert "failed" not in story.stop_reasons
    missing = count_usual_effects(RUNBOOK_OF[sent]) - Counter(story.cloud.ledger)
    assert missing == ({"ask": 1} if sent == VALIDATION else {})


def refuse_until_stopped(simulation, request):
    """Refuse a request with an unknown code until the run has stopped; return the refusals."""
    port, method = request.split(".")
    send, refusals = getattr(getattr(simulation.cloud, port), method), []

    async def send_or_refuse(*arguments, **options):
        if "failed" in simulation.stop_reasons:
            return await send(*arguments, **options)
        refusals.append(arguments)
        raise AzureError("Azure's own text", status=400, service_code=UNKNOWN)

    setattr(getattr(simulation.cloud, port), method, send_or_refuse)
    return refusals


@pytest.mark.parametrize("sent", [*RUNBOOK_OF, *READS])
def test_a_lasting_unknown_code_is_shown_and_the_run_can_be_continued(sent):
    runbook = RUNBOOK_OF.get(sent, "sqlmi-repoint")
    simulation = prepare(runbook)
    refusals = refuse_until_stopped(simulation, sent)
    story = simulation.until_over(0, "")
    bodies = [entry.record.body for entry in story.trace.entries if isinstance(entry, Written)]
    errors = [body["error"] for body in bodies if "error" in body]
    effects = Counter(story.cloud.ledger)

    assert story.state.status is RunStatus.FINISHED
    assert story.cloud.sql.wrongs == []
    assert effects <= count_usual_effects(runbook)
    if sent == VALIDATION:
        assert "failed" not in story.stop_reasons
        assert any(UNKNOWN in body.get("outputs", {}).get(UNTESTED, "") for body in bodies)
        return
    assert any("Azure's own text" in error["message"] for error in errors)
    assert not any(LOSES_SOMETHING.search(error["hint"]) for error in errors)
    if sent not in READS:  # a read is repeated below the port that is replaced here
        assert len(refusals) >= 3
    if sent.startswith("consumers."):  # one server blocks no run, and becomes a manual task
        assert any("Azure's own text" in str(body.get("outputs")) for body in bodies)
    else:
        assert story.stop_reasons.count("failed") == 1
        assert effects == count_usual_effects(runbook)
