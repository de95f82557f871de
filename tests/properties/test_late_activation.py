"""Resource Manager shows an activation late, and a simulated rebuild continues meanwhile."""

from collections import Counter

import pytest
from campaigns.simulation.consumers import SimConsumers
from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SimData
from campaigns.simulation.scene import plan
from campaigns.simulation.trace import Written
from campaigns.simulation.world import Simulation

from drengine.common.errors import AzureError
from drengine.engine.state.records import RecordType
from drengine.engine.state.run import RunStatus

pytestmark = pytest.mark.slow

LAG_MS = 240_000


def prepare(**options):
    return Simulation(plan(**options), Fate(0, activation_lag_ms=LAG_MS))


def shown_ms(simulation):
    return simulation.cloud.hsms_by_name[simulation.cloud.target].active_ms + LAG_MS


def finish(simulation):
    story = simulation.until_over(0, "")
    types = Counter(
        entry.record.type for entry in story.trace.entries if isinstance(entry, Written)
    )
    assert story.state.status is RunStatus.FINISHED
    assert types[RecordType.GATE_VOIDED] == 0
    assert "failed" not in story.stop_reasons
    return story.state.steps


def refuse_until_shown(monkeypatch, simulation, request):
    send = getattr(SimData, request)

    async def refuse_or_send(*arguments):
        if simulation.cloud.now() < shown_ms(simulation):
            raise AzureError("not activated", status=400, service_code="BadParameter")
        return await send(*arguments)

    monkeypatch.setattr(SimData, request, refuse_or_send)


def test_the_keys_are_read_and_backed_up_early_but_the_closing_steps_wait():
    simulation = prepare(switch_consumers=True)
    simulation.cloud.consumers = SimConsumers(simulation.cloud)
    steps = finish(simulation)
    assert steps["check-restore"].ended_ms < shown_ms(simulation)
    assert steps["approve-restore"].gate.facts["target-keys"]["active"] is True
    assert steps["closing-backup"].began_ms >= shown_ms(simulation)


def test_a_refused_request_is_sent_again_only_once_the_activation_is_shown(monkeypatch):
    simulation = prepare()
    refuse_until_shown(monkeypatch, simulation, "start_backup")
    backup = finish(simulation)["backup-target"]
    assert (backup.sends, backup.refused) == (2, 1)


def test_an_hsm_that_does_not_respond_is_not_active_early(monkeypatch):
    simulation = prepare()
    refuse_until_shown(monkeypatch, simulation, "role_assignments")
    assert finish(simulation)["upload-domain"].ended_ms >= shown_ms(simulation)
