"""After a disabled key, `recover` brings a managed instance and a SQL Database server online."""

import time
from pathlib import Path

import pytest
from support.without_kit import Recover, usual_answers

from drengine.lab import commands
from drengine.lab.home import LabHome
from drengine.lab.spec import EstateSpec, GroupSpec, InstanceSpec, KeySpec, VaultSpec
from drengine.lab.store import JobQueue

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def lab(start_lab):
    # More instances use the vault's key than the HSM's, which the disaster must still choose.
    on_vault = InstanceSpec("mi-v", "westeurope", (), "vault-tde", vault="contoso--we")
    estate = EstateSpec(
        keys=(KeySpec("tde"),),
        groups=(GroupSpec("fog", on_vault, "mi-w", "northeurope"),),
        vaults=(VaultSpec("contoso--we", "westeurope", (KeySpec("vault-tde"),)),),
        standalone=(InstanceSpec("mi", "westeurope", ("sales",), "tde"),),
        sql_servers=(InstanceSpec("shop", "westeurope", ("orders",), "tde"),),
    )
    yield from start_lab(estate=estate, speed=1)


def advance(lab, seconds):
    """Move the stopped clock, and wait until the lab has done what is due."""
    now_ms = commands.set_clock(lab.home, speed=0, advance_seconds=seconds)["now_ms"]
    jobs = JobQueue(LabHome(lab.home).database)
    while jobs.next_due_ms() <= now_ms:
        time.sleep(0.02)


def list_effects(lab, effect):
    return [row["target"] for row in commands.log(lab.home) if row["effect"] == effect]


def test_a_triage_ends_with_the_instance_and_the_server_online(lab, tmp_path):
    assert commands.disaster(lab.home, "key-disabled")["target"] == "tde"
    # After the auto-heal window, only a revalidation brings a database online.
    advance(lab, 650)
    advance(lab, 7200)
    env = commands.env(lab.home) | {
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "DRENGINE_HOME": str(tmp_path / "home"),
    }
    words = ("--hsm", "contoso--hsm", "--input", "soak=0s", "--verbose")

    with Recover(env, tmp_path, usual_answers([]), *words) as recover:
        recover.expect(r"all known consumers \(2\) get their key")
        recover.expect(r"data\s+readable\s+again:\s+shop")
        assert list_effects(lab, "sql.protector.revalidate") == []
        while recover.keep_reading():
            advance(lab, 60)

    assert "2 of 2 consumers have their key" in recover.said
    assert list_effects(lab, "sql.protector.revalidate") == ["shop"]
    online = [path.rpartition("/")[2] for path in list_effects(lab, "sql.database.online")]
    assert sorted(online) == ["orders", "sales"]
