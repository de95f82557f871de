"""The text file of `scan --metrics`, and the alert rules on it."""

import json
import re
import subprocess
from datetime import UTC, datetime
from itertools import pairwise

import pytest
from support.access_readings import with_resource
from support.alarm_job import SHOP, VAULT, Job, tenant_with
from support.tenant_readings import tenant_of

from drengine.host.home import Home
from drengine.present.read import ScanScope
from drengine.protect.alarm.metrics import format_metrics
from drengine.protect.schedule.scan_jobs import write_scan_jobs

HEALTHY, DISABLED = tenant_with(), tenant_with("disabled")
DOWN = tenant_with("disabled", "orders")


def run(job, tenant, now_ms=0):
    job.run(tenant)
    return format_metrics("tenant", job.update, job.result if tenant else None, now_ms)


def parse(text):
    samples = (line.rpartition(" ") for line in text.splitlines() if not line.startswith("#"))
    return {series: int(number) for series, _, number in samples}


def select(text, metric):
    return {key: value for key, value in parse(text).items() if key.startswith(f"{metric}{{")}


def test_an_unread_consumer_keeps_its_series_and_its_outage_until_it_is_read_as_repaired():
    job = Job()
    texts = [run(job, tenant) for tenant in (HEALTHY, DOWN, None, tenant_of(), HEALTHY)]
    verdicts = [re.findall(r'verdict="([^"]*)"', text) for text in texts]
    assert verdicts == [["working"], ["no-key"], ["unknown"], ["unknown"], ["working"]]
    for metric, count in (("", 3), ("_deadline_timestamp_seconds", 1)):
        healthy, down, failed, empty, repaired = (
            select(text, f"drengine_outage{metric}") for text in texts
        )
        assert (healthy, len(down), failed, empty, repaired) == ({}, count, down, down, {})
    read = [parse(text)['drengine_scan_read_timestamp_seconds{scope="tenant"}'] for text in texts]
    assert read[0] < read[1] == read[2]


def test_each_worsening_adds_a_series_and_ends_none():
    job, facts = Job(), ("orders", "disabled", "revoked", "stock")
    steps = [select(run(job, tenant_with(*facts[:n])), "drengine_outage").keys() for n in range(5)]
    assert all(before < after for before, after in pairwise(steps))


@pytest.mark.tools("promtool")
def test_a_name_stays_text_in_its_label():
    name = 'a"} 1\nb\\{{ .x }}'
    text = run(Job(), tenant_of(with_resource(VAULT, id=f"/x/{name}", name=name)))
    done = subprocess.run(
        ["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert len(parse(text)) == 3


@pytest.mark.tools("promtool")
def test_the_rules_alert_from_the_outage_to_its_repair_and_for_a_job_that_has_stopped(tmp_path):
    metrics = tmp_path / "drengine.prom"
    schedule = write_scan_jobs(
        Home(tmp_path / "state"), HEALTHY, ScanScope(), "cron", folder=tmp_path, metrics=metrics
    )
    (rules,) = [path for path in schedule.files if path.suffix == ".yml"]
    job = Job()
    # One scrape a minute: healthy, lost, down, unread, two failed scrapes, repaired, stopped.
    files = [run(job, row, 60_000 * n) for n, row in enumerate([HEALTHY, DISABLED, DOWN, None])]
    deadline = job.state.deadlines_ms["vault/kv/no-key"]
    files += ["", "", *[run(job, HEALTHY, 6 * 60_000)] * 14]
    scrapes = [parse(text) for text in files]
    series = [
        {"series": name, "values": " ".join(str(row.get(name, "stale")) for row in scrapes)}
        for name in {name for row in scrapes for name in row}
    ]
    outage, offline, unread = "DrengineOutage", "DrengineDatabasesOffline", "DrengineCannotTell"
    firing = {0: [], 1: [outage], 2: [outage, offline], 3: [outage, offline, unread]}
    firing |= {5: firing[3], 6: [], 16: [], 19: ["DrengineJobStopped"]}
    firing[45] = firing[19]
    checks = [
        {
            "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names],
        }
        for minute, names in firing.items()
    ]
    labels = {"scope": "tenant", "name": "kv", "kind": "no-key", "consumer": "shop", "id": SHOP}
    until = datetime.fromtimestamp(deadline // 1000, UTC).strftime("%Y-%m-%d %H:%M:%S +0000 UTC")
    annotations = {
        "summary": f"Earliest auto-heal deadline {until}: shop may lack its key in kv",
        "description": "Don't restart, scale or fail over a SQL instance that uses this key."
        " Run: drengine recover --vault kv",
    }
    alert = {"exp_labels": {**labels, "severity": "critical"}, "exp_annotations": annotations}
    cause = {"cause": f"key-disabled:kv/tde/{'a' * 32}"}
    alerts = [alert, {**alert, "exp_labels": alert["exp_labels"] | cause}]
    test = {
        "interval": "1m",
        "input_series": series,
        "promql_expr_test": checks,
        "alert_rule_test": [{"eval_time": "1m", "alertname": outage, "exp_alerts": alerts}],
    }
    (tmp_path / "test.json").write_text(json.dumps({"rule_files": [rules.name], "tests": [test]}))
    for words in (["check", "rules", rules.name], ["test", "rules", "test.json"]):
        done = subprocess.run(
            ["promtool", *words], cwd=tmp_path, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
