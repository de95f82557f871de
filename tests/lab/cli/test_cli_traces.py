"""The trace of a whole run in a lab, compared with the lab's log of calls."""

import json
import os
import subprocess
import time
from collections import Counter
from contextlib import closing

import pytest
from support import launcher
from support.otlp_collector import collecting

from drengine.drills.processes import Engine
from drengine.lab import commands

pytestmark = pytest.mark.slow

PATIENT = (  # a busy machine may need more than the few seconds that a command gives a collector
    "from drengine.runs.telemetry import export; export._LAST_SECONDS = 60;"
    "from drengine.cli.main import main; main()"
)


def protect_from_purge(lab):
    """Let the instances take keys of the HSM that there is: the run then needs no second one."""
    found = lab.status
    group = f"subscriptions/{found['subscription']}/resourceGroups/{found['resource_group']}"
    hsm = f"https://management.azure.com/{group}/providers/Microsoft.KeyVault/managedHSMs/contoso--hsm"
    changed = {"properties": {"enablePurgeProtection": True}}
    assert lab.call("PATCH", f"{hsm}?api-version=2024-11-01", changed)[0] in (200, 202)


def test_two_processes_make_one_trace_with_the_requests_that_the_lab_saw(own_lab, tmp_path):
    home, plan = own_lab.home, tmp_path / "plan.json"

    def in_lab(*words):
        return subprocess.run(
            launcher.command(
                "lab", "exec", "--home", home, "--", *launcher.code_command(PATIENT, *words)
            ),
            env={**os.environ, "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url},
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )

    with collecting() as collector, closing(Engine(commands.env(home), tmp_path / "log")) as engine:
        protect_from_purge(own_lab)
        hsms = ("source_hsm=contoso--hsm", "target_hsm=contoso--hsm")
        inputs = (*hsms, f"resource_group={own_lab.status['resource_group']}", "soak=1m")
        chosen = ("--class", "drill", *(f"--input={each}" for each in inputs), "--out", str(plan))
        engine.do("plan", "sqlmi-repoint", *chosen, seconds=60)
        run = f"r-{json.loads(plan.read_bytes())['digest'][:12]}"
        seq, began_ms = own_lab.last_seq(), time.time() * 1000
        first = in_lab("run", plan)
        assert first.returncode == 5, first.stdout + first.stderr
        who = ("--role", "database-owner", "--as", "ada-lovelace", "--yes")
        engine.do("approve", run, "approve-repoint", *who, seconds=60)
        second = in_lab("resume", run)
        # At this speed the start of a process can miss the objective: exit code 10.
        assert second.returncode in (0, 10), second.stdout + second.stderr

    spans = collector.spans
    by_id = {span.id: span for span in spans}
    assert (len(by_id), len({span.trace for span in spans})) == (len(spans), 1)
    assert len({span.resource["service.instance.id"] for span in spans}) == 2
    assert all(began_ms <= span.began_ms <= span.ended_ms <= time.time() * 1000 for span in spans)
    assert {(span.has["drengine.class"], span.has["drengine.lab"]) for span in spans} == {
        ("drill", True)
    }
    assert [span.name for span in spans if span.parent not in by_id] == ["run sqlmi-repoint"]
    children = [span for span in spans if span.name == "run sqlmi-repoint-group"]
    assert {by_id[span.parent].name for span in children} == {"step groups"}

    requests = [span.has for span in spans if span.is_request]
    told = Counter(
        (
            each["azure.service.request.id"],
            each["az.client_request_id"],
            each["http.request.method"],
            each["http.response.status_code"],
        )
        for each in requests
    )
    rows = [row for row in commands.log(home, seq) if row["client_request_id"]]
    seen = Counter(
        (row["request_id"], row["client_request_id"], row["method"], row["status"]) for row in rows
    )
    assert told == seen
    assert not {each.get("error.type") for each in requests} & {"401", "404"}
    counted = collector.points("http.client.request.duration")
    assert sum(point.count for _, point in counted) == len(requests)
    assert not any("?" in each["url.full"] for each in requests)
    for secret in (commands.env(home)["AZURE_CLIENT_SECRET"], "ada-lovelace", own_lab.token()[:20]):
        assert secret.encode() not in collector.everything
