"""`check --probe` in the lab, as an identity with only the roles that --schedule prints."""

import json
import subprocess
import sys
from contextlib import closing, contextmanager
from uuid import uuid4

import pytest
from support.checked_estate import checked_estate
from support.daily_job import HSM, as_job, printed_roles
from support.kits import signer
from support.webhook import SECRET, Hook

from drengine.kit.inventories import put_inventory
from drengine.lab import commands
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec

pytestmark = pytest.mark.expensive

KEYS = f"https://{HSM}.managedhsm.azure.net/keys"


def test_a_routine_probe_loads_neither_the_kit_nor_the_engine():
    code = "import sys, drengine.cli.check.check, drengine.cli.check.probe; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    heavy = (
        "drengine.kit.kit",
        "drengine.driver",
        "drengine.engine.core",
        "drengine.engine.journal",
        "pydantic",
        "yaml",
    )
    assert set(heavy).isdisjoint(done.stdout.split())


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_each_loss_reaches_the_webhook_once(own_lab, tmp_path):
    lab, hook = own_lab, Hook()
    (secret := tmp_path / "secret").touch(0o600)
    secret.write_text(SECRET)
    with checked_estate(lab.home, lab.status, tmp_path) as estate:
        estate.kit.sign_config(
            notify=[{"webhook": f"http://{hook.address}/", "secret": f"file:{secret}"}],
        )
        estate.machine.do("inventory", "--hsm", HSM, "--out", tmp_path / "inventory.json")
        with estate.kit.open() as kit:
            put_inventory(kit, HSM, (tmp_path / "inventory.json").read_bytes(), signer("job"))
            kit.flush()
        kit_files = sorted(estate.kit.root.rglob("*"))
        with as_job(lab, estate, *printed_roles(estate)) as job:
            # SQL checks its keys at the end of this jump, and then not for ten minutes.
            commands.set_clock(lab.home, speed=0, advance_seconds=3600)

            def probe(after_seconds=50):
                """Return the exit code of the next probe, and the messages that it sent."""
                commands.advance_clock(lab.home, after_seconds)
                hook.taken.clear()
                code, said = job.machine.run("check", "--probe", "-o", "json")
                result, _ = json.JSONDecoder().raw_decode(said[said.index("{") :])
                assert (result["hsm"], result["assumed"]) == (HSM, [])
                return code, [event["type"].rpartition(".")[2] for event in hook.events]

            def requests_of_probe():
                before = lab.last_seq()
                assert probe() == (0, [])
                calls = commands.log(lab.home, before)
                assert not any(call["effect"] for call in calls if call["path"])
                # The instances check their keys, too. The job's folder is named for its identity.
                own = [call for call in calls if call["principal"] == job.machine.folder.name]
                return sorted(call["path"] for call in own if call["status"] == 200)

            assert probe() == (0, [])
            requests = requests_of_probe()
            assert "/keys/sqlmi-tde/versions" in requests
            for number in range(30):  # more than a page of the list of keys
                url = f"{KEYS}/unused-{number}/create?api-version=7.6"
                assert lab.call("POST", url, {"kty": "EC-HSM"})[0] == 200
            assert requests_of_probe() == requests

            commands.add_fault(lab.home, kind="status", status=403, path="/keys/.*/versions")
            assert probe() == (12, [])

            key = commands.disaster(lab.home, "key-disabled")["target"]
            assert [probe(), probe()] == [(10, ["unusable"]), (10, [])]
            for version in lab.call("GET", f"{KEYS}/{key}/versions?api-version=7.6")[2]["value"]:
                url = f"{version['kid']}?api-version=7.6"
                assert lab.call("PATCH", url, {"attributes": {"enabled": True}})[0] == 200
            assert probe() == (0, ["usable"])

            commands.disaster(lab.home, "access-revoked", "sqlmi-c")
            assert probe() == (10, ["unusable"])
            databases, subscription, *_ = hook.events[0]["data"]["details"]
            assert databases == "Databases of sqlmi-c at the last check: archive, hr."
            assert len(subscription.removeprefix("Subscription: ")) == len(f"{uuid4()}.")
            assert "sqlmi-c lacked its key: the identity has no role" in str(hook.events)
            assert probe() == (10, [])

            commands.disaster(lab.home, "key-deleted")
            assert [probe(), probe(after_seconds=120)] == [(10, ["unusable"])] * 2
            assert "6 databases are offline" in hook.events[0]["data"]["title"]
            commands.disaster(lab.home, "hsm-replaced-no-roles")
            assert [probe(), probe()] == [(10, ["unusable"]), (10, [])]
            job.wipe()
            commands.disaster(lab.home, "hsm-deleted")
            assert probe() == (10, ["unusable"])
            assert hook.events[0]["data"]["details"][-1].endswith("drengine recover")
            assert probe() == (10, [])
        assert sorted(estate.kit.root.rglob("*")) == kit_files
    hook.server.shutdown()
    hook.server.server_close()


@pytest.fixture
def probe_small_estate(start_lab, tmp_path):
    """Yield a lab with an instance and a PostgreSQL server, and the function that probes it."""
    spec = EstateSpec(
        keys=(KeySpec("tde"),),
        groups=(),
        standalone=(InstanceSpec("mi-a", "westeurope", ("orders",), "tde"),),
        postgres_servers=(ConsumerSpec("pg-a", "westeurope", "tde"),),
    )
    (secret := tmp_path / "secret").touch(0o600)
    secret.write_text(SECRET)
    with (
        contextmanager(start_lab)(estate=spec, speed=0, settings={"graph_lag": 0}) as lab,
        closing(Hook()) as hook,
        checked_estate(lab.home, lab.status, tmp_path) as estate,
    ):
        address = {"webhook": f"http://{hook.address}/", "secret": f"file:{secret}"}
        estate.kit.sign_config(notify=[address])
        estate.machine.do("inventory", "--hsm", HSM, "--out", tmp_path / "inventory.json")
        with estate.kit.open() as kit:
            put_inventory(kit, HSM, (tmp_path / "inventory.json").read_bytes(), signer("job"))
            kit.flush()

        def probe(*options):
            """Return the exit code of the next probe, and the types of its messages."""
            commands.advance_clock(lab.home, 60)
            hook.taken.clear()
            code, probe.screen = estate.machine.run("check", "--probe", *options)
            return code, [event["type"].rpartition(".")[2] for event in hook.events]

        yield lab, probe


@pytest.mark.slow
def test_a_postgresql_server_costs_one_read_and_its_lost_identity_is_reported(probe_small_estate):
    lab, probe = probe_small_estate
    assert probe() == (0, []), probe.screen
    before = lab.last_seq()
    assert probe() == (0, [])
    assert sum("pg-a" in call["path"] for call in commands.log(lab.home, before)) == 1
    commands.disaster(lab.home, "identity-deleted", "pg-a")
    assert [probe(), probe(), probe()] == [(12, []), (12, []), (12, ["unknown"])], probe.screen
    commands.set_clock(lab.home, advance_seconds=4000)
    lab.wait_for_due_jobs()
    assert probe() == (10, ["unusable"]), probe.screen


@pytest.mark.slow
@pytest.mark.parametrize("name", ["mi-a", pytest.param("pg-a", marks=pytest.mark.long)])
def test_a_probe_that_lost_its_role_cannot_tell_until_it_forgets(probe_small_estate, name):
    lab, probe = probe_small_estate
    assert probe() == (0, []), probe.screen
    refusal = {"status": 403, "code": "AuthorizationFailed", "count": 0}
    commands.add_fault(lab.home, kind="status", path=f".*/{name}(/.*)?", **refusal)
    assert [probe(), probe(), probe()] == [(12, []), (12, []), (12, ["unknown"])]
    advice = " ".join(probe.screen.split()).partition("run this job once with:")[2].split()[:2]
    assert [probe(*advice), probe()] == [(0, ["usable"]), (0, [])], probe.screen
