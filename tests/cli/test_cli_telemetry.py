"""Traces and metrics: a real collector on this machine takes them, refuses, or says nothing."""

import hashlib
import os
import socket
import subprocess
import sys
import time

import pytest
import requests
from support.notices import NoticesTo
from support.otlp_collector import SILENT, collecting

from drengine.cli import main
from drengine.engine.state.records import RecordType as R
from drengine.host.home import Home
from drengine.runs.status.view import read_run
from drengine.runs.telemetry import export, settings
from drengine.runs.telemetry.sending import sending_telemetry
from drengine.runs.telemetry.settings import variables_for_lab, why_not_sent

pytestmark = pytest.mark.expensive

ENDPOINT = "OTEL_EXPORTER_OTLP_ENDPOINT"
STEP = {"step": "create-hsm"}
BEGUN = (R.STEP_BEGUN, {**STEP, "attempt": 1})
CANCELLED = (R.RUN_CANCELLED, {"reason": "private words"})


def exchange(status=200, **changed):
    return {
        "method": "GET",
        "host": "vault.example",
        "path": "/keys?prefix=private",
        "ms": 40,
        "status": status,
        "request_id": "theirs",
        "client_request_id": "ours",
        **changed,
    }


def failed(*exchanges):
    error = {"code": "DR-A001", "message": "private words", "hint": "private words"}
    return (R.STEP_FAILED, {**STEP, "error": error, "exchanges": [*exchanges]})


SUCCEEDS = (
    BEGUN,
    (R.PROBE_PRESENT, {**STEP, "exchanges": [exchange()], "outputs": {"key": "private"}}),
    (R.STEP_SUCCEEDED, STEP),
)


@pytest.fixture
def collector(monkeypatch):
    for name in [name for name in os.environ if name.startswith("OTEL_")]:
        monkeypatch.delenv(name)
    export._process.cache_clear()
    monkeypatch.setattr(export, "_LAST_SECONDS", 30.0)  # for a busy machine
    with collecting() as found:
        monkeypatch.setenv(ENDPOINT, found.url)
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield found


def driven(run, *records):
    """Write records as a process that drives the run would; return what it warned of."""
    warned = []
    with sending_telemetry(
        Home.from_environment(), run.store, read_run(run.store, run.run), NoticesTo(warned.append)
    ) as tell:
        run.tell(*records)
        if tell and records:
            tell()
    return warned


def names(collector):
    return [span.name for span in collector.spans]


def test_a_request_is_below_its_step_and_that_below_its_run(story, collector):
    run = story()
    assert driven(run, *SUCCEEDS, (R.RUN_FINISHED, {})) == []
    request, step, whole = collector.spans
    assert (step.name, whole.name) == ("step create-hsm", "run mhsm-full-recovery")
    assert (request.parent, step.parent, whole.parent) == (step.id, whole.id, b"")
    assert whole.trace == hashlib.sha256(run.run.encode()).hexdigest()[:32]
    assert (request.name, request.is_request, request.failed) == ("GET", True, False)
    assert (request.began_ms, request.ended_ms) == (run.now_ms - 40, run.now_ms)
    assert request.has == {
        "drengine.class": "drill",
        "drengine.lab": True,
        "drengine.run": run.run,
        "http.request.method": "GET",
        "http.response.status_code": 200,
        "server.address": "vault.example",
        "server.port": 443,
        "url.full": "https://vault.example/keys",
        "azure.service.request.id": "theirs",
        "az.client_request_id": "ours",
    }
    assert whole.resource["service.name"] == "drengine"


def test_each_try_and_the_undoing_of_a_step_have_a_span_of_their_own(story, collector):
    undoing = ((R.RUN_ROLLBACK, {}), (R.UNDO_KEPT, {**STEP, "why": ""}), (R.RUN_ROLLED_BACK, {}))
    driven(story(), BEGUN, failed(exchange(503), exchange(0, request_id="")), *SUCCEEDS, *undoing)
    assert [(span.name, span.failed and span.has["error.type"]) for span in collector.spans] == [
        ("GET", "503"),
        ("GET", "no_answer"),
        ("step create-hsm", "DR-A001"),
        ("GET", False),
        ("step create-hsm", False),
        ("undo create-hsm", False),
        ("run mhsm-full-recovery", "rolled back"),
    ]
    assert len({span.id for span in collector.spans}) == 7


def test_no_message_query_output_or_reason_is_sent(story, collector):
    run = story(title="private words", initiator="operator:private").asks(ask="private words")
    note = (R.NOTE, {**STEP, "text": "private words"})
    driven(run, BEGUN, failed(exchange()), note, *SUCCEEDS, CANCELLED)
    assert len(collector.spans) == 6
    assert b"private" not in collector.everything


def test_the_standard_variables_name_service_resource_headers_and_signals(
    story, collector, monkeypatch
):
    monkeypatch.delenv(ENDPOINT)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", f"{collector.url}/own/traces")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "api-key=k1")
    monkeypatch.setenv("OTEL_SERVICE_NAME", "recovery")
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "team=dba")
    assert driven(story(), CANCELLED) == []
    [(path, headers, _)], [span] = collector.taken, collector.spans
    assert (path, headers["api-key"]) == ("/own/traces", "k1")
    assert (span.resource["service.name"], span.resource["team"]) == ("recovery", "dba")


def test_a_wait_for_people_is_measured_across_processes_and_cancel_ends_it(
    story, collector, command
):
    run = story(ago_ms=60_000).asks()
    assert command("cancel", run.run, "--reason", "enough").code == 0
    assert names(collector) == ["step declare", "run mhsm-full-recovery"]
    [(marks, point)] = collector.points("drengine.wait.duration")
    assert (marks["drengine.wait.for"], point.count) == ("approval", 1)
    assert 60 <= point.sum < 90


def test_a_worker_counts_on_from_run_to_run_and_names_no_run(story, collector):
    for name in ("r-00000000000a", "r-00000000000b"):
        driven(story(name), CANCELLED)
    [(marks, point)] = collector.points("drengine.runs.ended")
    assert (marks["drengine.run.status"], point.as_int) == ("cancelled", 2)
    assert "drengine.run" not in marks
    assert len({span.trace for span in collector.spans}) == 2


def test_the_next_process_sends_the_spans_of_a_killed_one_and_no_others_again(story, collector):
    run = story()
    driven(run, BEGUN, failed())
    run.tell(*SUCCEEDS)
    driven(run, CANCELLED)
    assert names(collector) == [
        "step create-hsm",
        "GET",
        "step create-hsm",
        "run mhsm-full-recovery",
    ]
    assert collector.points("http.client.request.duration") == []


def test_a_process_that_did_not_get_the_run_sends_nothing(story, collector):
    assert (driven(story().tell(*SUCCEEDS)), collector.taken) == ([], [])


def test_spans_are_sent_while_the_run_continues(story, collector, monkeypatch):
    monkeypatch.setattr(export, "_MAX_SPANS", 1)
    run = story()
    with sending_telemetry(
        Home.from_environment(), run.store, read_run(run.store, run.run), NoticesTo(pytest.fail)
    ) as tell:
        run.tell(*SUCCEEDS)
        tell()
        until = time.monotonic() + 60
        while len(collector.spans) < 2 and time.monotonic() < until:
            time.sleep(0.02)
        assert len(collector.spans) == 2
    assert names(collector) == ["GET", "step create-hsm"]


@pytest.mark.parametrize(
    ("status", "why"), [(401, "answered 401"), (307, "answered 307"), (SILENT, "in time")]
)
def test_a_failing_collector_costs_one_line_and_gets_the_spans_later(
    story, collector, monkeypatch, status, why
):
    run, collector.status = story(), status
    with monkeypatch.context() as patch:
        patch.setattr(export, "_LAST_SECONDS", 0.5 if status == SILENT else 30.0)
        [line] = driven(run, *SUCCEEDS)
    # If the run had waited for the library's own limit, the line would have the library's error.
    assert why in line
    collector.status = 200
    assert driven(run, CANCELLED) == []
    assert names(collector) == ["GET", "step create-hsm", "run mhsm-full-recovery"]


def test_spans_that_were_not_taken_at_the_end_are_sent_by_a_later_resume(story, collector):
    run, collector.status = story(), 401
    driven(run, CANCELLED)
    collector.status = 200
    for _ in range(2):
        main.run(["resume", run.run])
    assert names(collector) == ["run mhsm-full-recovery"]


def test_spans_that_are_refused_as_bad_are_not_sent_again(story, collector):
    run, collector.status = story(), 400
    assert "answered 400" in driven(run, *SUCCEEDS)[0]
    collector.status = 200
    driven(run, CANCELLED)
    assert names(collector) == ["run mhsm-full-recovery"]


def test_metrics_have_the_form_that_azure_monitor_needs_if_the_variables_say_so(
    story, collector, monkeypatch
):
    exponential = "base2_exponential_bucket_histogram"
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", exponential)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_PROTOCOL", "HTTP/protobuf")
    monkeypatch.setenv("OTEL_TRACES_EXPORTER", "console")
    assert driven(story(), *SUCCEEDS) == []
    [(_, point)] = collector.points("drengine.step.duration")
    assert (type(point).__name__, collector.spans) == ("ExponentialHistogramDataPoint", [])


def test_the_collectors_authority_comes_before_that_of_requests(collector, monkeypatch):
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", "company.pem")
    session = export._Session()
    session.verify, seen, send = "collector.pem", [], requests.adapters.HTTPAdapter.send
    monkeypatch.setattr(
        requests.adapters.HTTPAdapter,
        "send",
        lambda *given, **options: seen.append(options["verify"]) or send(*given, **options),
    )
    session.post(collector.url, b"nothing")
    assert seen == ["collector.pem"]


def test_an_endpoint_may_be_pasted_with_blanks(story, collector, monkeypatch):
    monkeypatch.setenv(ENDPOINT, f" {collector.url}/ \r")
    assert driven(story(), CANCELLED) == []
    assert [path for path, *_ in collector.taken] == ["/v1/traces", "/v1/metrics"]


def cancelled_elsewhere(run, first="pass"):
    """Cancel a run in a process of its own; return what that said, and whether it had the library."""
    script = (
        f"import sys; {first}; from drengine.cli.main import run;"
        f"code = run(['cancel', '{run.run}', '--reason', 'enough']);"
        "print(bool(sys.modules.get('opentelemetry'))); sys.exit(code)"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=True
    )
    return done.stderr.splitlines(), done.stdout.endswith("True\n")


@pytest.mark.slow
@pytest.mark.usefixtures("collector")
def test_a_dead_collector_costs_a_process_one_line(story, monkeypatch):
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        monkeypatch.setenv(ENDPOINT, f"http://127.0.0.1:{deaf.getsockname()[1]}")
        [line], _ = cancelled_elsewhere(story())
    assert line.startswith("⚠ Sending traces")


@pytest.mark.slow
@pytest.mark.usefixtures("collector")
def test_without_the_extra_one_line_says_how_to_get_it(story):
    [line], _ = cancelled_elsewhere(story(), "sys.modules['opentelemetry'] = None")
    assert " install " in line
    assert "opentelemetry-sdk" in line


@pytest.mark.slow
@pytest.mark.usefixtures("collector")
def test_without_an_endpoint_nothing_of_the_library_is_loaded(story, monkeypatch):
    monkeypatch.delenv(ENDPOINT)
    assert cancelled_elsewhere(story(), "import drengine.runs.drive.drive") == ([], False)


def test_a_disabled_library_sends_and_says_nothing(story, collector, monkeypatch):
    monkeypatch.setenv("OTEL_SDK_DISABLED", "True")
    assert (driven(story(), CANCELLED), collector.taken) == ([], [])


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc", "only http/protobuf"),
        (ENDPOINT, "localhost:4318", "is no address"),
        (ENDPOINT, "http://[", "is no address"),
        ("OTEL_EXPORTER_OTLP_HEADERS", '"key=value"', "without quotes"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "Authorization: Bearer e30=", "name=value"),
    ],
)
def test_a_setting_that_cannot_work_costs_one_line(
    story, collector, monkeypatch, name, value, words
):
    monkeypatch.setenv(name, value)
    [line] = driven(story(), CANCELLED)
    assert (words in line, collector.taken) == (True, [])


@pytest.mark.usefixtures("collector")
def test_a_library_that_raises_costs_one_line_without_its_words(story, monkeypatch):
    monkeypatch.setattr(export, "OTLPSpanExporter", lambda *_, **__: int("private"))
    [line] = driven(story(), CANCELLED)
    assert ("ValueError" in line, "private" in line) == (True, False)


def test_a_lab_neither_tells_a_collector_elsewhere_nor_gets_its_headers():
    here = {ENDPOINT: "http://localhost:4318", "OTEL_EXPORTER_OTLP_HEADERS": "api-key=k1"}
    away = {**here, "OTEL_EXPORTER_OTLP_METRICS_ENDPOINT": "https://otel.invalid/v1/metrics"}
    assert (why_not_sent(here, lab=True), why_not_sent(away, lab=False)) == ("", "")
    assert "a lab stays on this machine" in why_not_sent(variables_for_lab(away), lab=True)
    assert variables_for_lab({**here, "OTHER": "x"}) == here
    assert "OTEL_EXPORTER_OTLP_HEADERS" not in variables_for_lab(away)
    assert [*settings.endpoints({**away, "OTEL_METRICS_EXPORTER": "none"})] == ["traces"]


def test_a_challenge_and_an_absent_resource_are_errors_only_if_they_fail_the_step(story, collector):
    usual = {**STEP, "exchanges": [exchange(401), exchange(404)], "outputs": {}}
    refused = failed(exchange(401), exchange(401), exchange(404, path="/other"))
    driven(story(), BEGUN, refused, BEGUN, (R.PROBE_PRESENT, usual))
    errors = [span.failed for span in collector.spans if span.is_request]
    assert errors == [False, True, True, False, False]


def test_the_spans_of_ended_steps_are_not_sent_again_after_a_kill(story, collector, monkeypatch):
    def killed(sender, **_):
        sender._closing.set()
        sender._thread.join()

    run = story()
    with monkeypatch.context() as patch:
        patch.setattr(export.TelemetrySender, "close", killed)
        driven(run, *SUCCEEDS)
    driven(run, CANCELLED)
    assert names(collector) == ["GET", "step create-hsm", "run mhsm-full-recovery"]
