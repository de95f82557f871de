"""A run with a script's defaults revalidates every kind of SQL database after a late recovery."""

from dataclasses import replace

import pytest

from drengine.drills.situations import SITUATIONS
from drengine.lab import commands
from drengine.lab.spec import DatabaseSpec, EstateSpec, InstanceSpec

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(300)]

ESTATE = EstateSpec(
    groups=(),
    standalone=(InstanceSpec("mi-a", "westeurope", ("orders",), "sqlmi-tde"),),
    sql_servers=(InstanceSpec("sql-a", "westeurope", ("shop",), "sqlmi-tde"),),
    keyed_databases=(DatabaseSpec("tenant1", "westeurope", "sqlmi-tde", server="sql-a"),),
)


@pytest.mark.parametrize(
    "runbook", ["tde-inaccessible-triage", "mhsm-recover-deleted", "mhsm-full-recovery"]
)
def test_servers_and_databases_with_their_own_key_come_online(hold, monkeypatch, runbook):
    usual = SITUATIONS[runbook]

    def keep_name(values):
        return usual.inputs({**values, "target_hsm": values["source_hsm"]})

    disaster = "key-disabled" if runbook == "tde-inaccessible-triage" else usual.disaster
    script = replace(
        usual, disaster=disaster, estate=ESTATE, inputs=keep_name, switches_consumers=False
    )
    monkeypatch.setitem(SITUATIONS, runbook, script)

    result, sent = hold(runbook, lambda lab: commands.advance_clock(lab, 3000))

    assert (sent.count("sql.protector.revalidate"), sent.count("sql.database.revalidate")) == (1, 1)
    assert "3 of 3 consumers have their key" in result.judgement.counts
