"""The scan, both watchers and the daily check report a restored database beside its source."""

import json
from contextlib import closing

import pytest
from support.checked_estate import checked_estate
from support.scans import ids_of, run_scan, scan
from support.webhook import SECRET, Hook

from drengine.estate.consumers.restored_from import source_tag
from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec
from drengine.runbook.types.findings import STOPS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

ESTATE = EstateSpec(
    keys=(KeySpec("tde"),),
    groups=(),
    standalone=(
        InstanceSpec("mi-old", "northeurope", ("orders", "stock"), "tde"),
        InstanceSpec("mi-new", "westeurope", ("hr",), "tde"),
    ),
)


@pytest.fixture(scope="module")
def lab(start_lab):
    yield from start_lab(estate=ESTATE, speed=60)


def test_two_copies_are_an_outage_until_they_are_accepted_or_one_is_gone(lab, tmp_path):
    ids = {row["name"]: row["id"] for row in lab.status["instances"]}
    old, new = ids["mi-old"], ids["mi-new"]

    def send(method, resource, body=None):
        url = f"https://management.azure.com{resource}?api-version=2023-08-01"
        assert lab.call(method, url, body)[0] == 202
        commands.set_clock(lab.home, advance_seconds=120)
        lab.wait_for_due_jobs()

    def restore(name):
        backup = f"{old}/recoverableDatabases/{name}"
        properties = {"createMode": "Recovery", "recoverableDatabaseId": backup}
        body = {"location": "westeurope", "properties": properties, "tags": source_tag(old)}
        send("PUT", f"{new}/databases/{name}", body)

    def store_backups(redundancy):
        send("PATCH", new, {"properties": {"requestedBackupStorageRedundancy": redundancy}})

    (secret := tmp_path / "secret").touch(0o600)
    secret.write_text(SECRET)
    with closing(Hook()) as hook, checked_estate(lab.home, lab.status, tmp_path) as estate:
        address = {"webhook": f"http://{hook.address}/", "secret": f"file:{secret}"}
        estate.kit.sign_config(notify=[address])

        def check():
            return {row["rule"]: row for row in estate.check()["findings"]}

        def probe():
            hook.taken.clear()
            code, _ = estate.machine.run("check", "--probe")
            return code, [event["type"].rpartition(".")[2] for event in hook.events]

        def watch():
            """Return the exit code of the scan's alarm, and the databases of its open outages."""
            metrics = tmp_path / "scan.prom"
            options = ("--metrics", str(metrics), "--fail-on", "outage")
            done = run_scan(lab, *options, DRENGINE_HOME=str(tmp_path / "alarm"))
            return done.returncode, metrics.read_text().count("drengine_outage{")

        restore("orders")
        store_backups("Local")
        document = scan(lab)
        assert ids_of(document, "broken") == {"two-copies:mi-old"}
        assert document["present"]["outages"][0]["consumers"] == [old, new]
        assert watch() == (10, 1)
        _, refusal = estate.machine.run("recover")
        assert "orders is online on mi-old" in refusal
        findings = check()
        assert findings["two-copies-mi-old"][STOPS]
        assert "-n mi-new --backup-storage-redundancy Geo" in findings["local-backups"]["advice"]
        assert probe() == (10, ["unusable"])
        assert "orders is online on mi-old" in json.dumps(hook.events)

        estate.work_as("olga")
        estate.machine.do("check", "--accept", "two-copies-mi-old", "--note", "for the audit")
        assert probe() == (0, ["usable"])
        restore("stock")
        assert probe() == (10, ["unusable"])

        store_backups("Geo")
        send("DELETE", f"{old}/databases/orders")
        send("DELETE", f"{old}/databases/stock")
        assert (probe(), watch()) == ((0, ["usable"]), (0, 0))
        assert not {"two-copies-mi-old", "local-backups"} & check().keys()
