"""Send a run's spans and metrics to a collector, by OTLP over HTTP.

A thread reads the journal and sends; the run never waits for it. The number of the last record
whose spans were accepted is stored with the journal, so the next process continues from there.
"""

import logging
import os
import threading
import uuid
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from typing import Any, Final

import requests
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader, MetricExportResult
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExportResult
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, SpanKind, Status, StatusCode, TraceFlags

from drengine import __version__
from drengine.common.canonical_json import digest
from drengine.common.errors import DrError
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.records import Record
from drengine.engine.state.run import RunState
from drengine.runs.status.view import RunFollower, RunView
from drengine.runs.telemetry import spans
from drengine.runs.telemetry.spans import Measurement, RunTrace, Span

_FIRST_SECONDS: Final = 0.5
"""The delay of the first read. A long journal is read early, to leave time at exit for sending."""

_EVERY_SECONDS: Final = 5.0
_LAST_SECONDS: Final = 3.0
_SOON_SECONDS: Final = 1.0
_MAX_SPANS: Final = 512
_REFUSED: Final = 400
_PERMANENT: Final = (400, 413)
"""OTLP forbids a retry after these statuses, so later spans must not wait for one."""

_MAX_UNSTORED: Final = 20
"""Progress is stored when a step ends or after this many spans, since each time adds a document."""

_SENT: Final = "traced-"
_SCOPE: Final = InstrumentationScope("drengine", __version__)

_LONG: Final = (1, 5, 15, 60, 300, 900, 1800, 3600, 4 * 3600, 24 * 3600)
_SHORT: Final = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)
_HISTOGRAMS: Final = (
    (spans.STEP_DURATION, "How long a try of a step took", _LONG),
    (spans.WAIT_DURATION, "How long a step waited for people", _LONG),
    (spans.REQUEST_DURATION, "How long a request to Azure took", _SHORT),
)

# The library's warnings would print a line for each attempt, and some quote the headers.
logging.getLogger("opentelemetry").setLevel(logging.CRITICAL + 1)


class _Process:
    """The identity of this process, and its measurements so far."""

    def __init__(self) -> None:
        attributes = {
            "service.name": "drengine",
            "service.version": __version__,
            "service.instance.id": str(uuid.uuid4()),
        }
        self.resource = Resource.create(attributes).merge(OTELResourceDetector().detect())
        # An exporter reads the variables that choose delta and exponential histograms; the
        # library's own reader gets them from it in this way, too.
        exporter = OTLPMetricExporter()
        self.reader = InMemoryMetricReader(
            exporter._preferred_temporality,  # noqa: SLF001
            exporter._preferred_aggregation,  # noqa: SLF001
        )
        provider = MeterProvider([self.reader], self.resource, shutdown_on_exit=False)
        meter = provider.get_meter(_SCOPE.name, _SCOPE.version)
        self.note: dict[str, Callable[[float, spans.Attributes], None]] = {
            name: meter.create_histogram(
                name, "s", text, explicit_bucket_boundaries_advisory=bounds
            ).record
            for name, text, bounds in _HISTOGRAMS
        }
        ended = meter.create_counter(spans.RUNS_ENDED, "{run}", "Runs that have ended")
        self.note[spans.RUNS_ENDED] = ended.add


@cache
def _process(_pid: int) -> _Process:
    """Return one object for all runs of a worker, so that its sums don't restart with each."""
    return _Process()


class _Session(requests.Session):
    """Prefers the collector's own certificate authority to that of `REQUESTS_CA_BUNDLE`."""

    def send(self, request: requests.PreparedRequest, **options: Any) -> requests.Response:
        if isinstance(self.verify, str):
            options["verify"] = self.verify
        return super().send(request, **options)


class TelemetrySender:
    """Sends the spans and metrics of one run's journals to a collector, until it is closed."""

    def __init__(
        self,
        store: JournalStore,
        before: RunView,
        endpoints: Mapping[str, str],
        warn: Callable[[str], None],
        *,
        lab: bool,
    ) -> None:
        self._store = store
        self._run = before.root_run
        self._warn = warn
        self._process = _process(os.getpid())
        self._measured = {run: state.head.seq for run, state in before.states.items()}
        self._sent_before = self._read_sent() if before.states else {}
        self._sent: dict[str, int] = {}
        self._unstored = 0
        self._unsent_spans: deque[tuple[str, int, list[Span]]] = deque()
        self._traces: dict[str, RunTrace] = {}
        self._parents: dict[str, int] = {}
        self._spans = self._metrics = None
        if url := endpoints.get("traces"):
            self._spans = OTLPSpanExporter(url, session=self._session(lab=lab))
        if url := endpoints.get("metrics"):
            self._metrics = OTLPMetricExporter(url, session=self._session(lab=lab))
        self._http_status = 0
        self._is_driving = False
        self._warning_lock = threading.Lock()
        self._closing = threading.Event()
        self._is_closed = False
        # A daemon: a collector that never answers cannot keep the process alive.
        self._thread = threading.Thread(target=self._work, name="telemetry", daemon=True)
        self._thread.start()

    def follow(self, *_: object) -> None:
        """Note that this process drives the run, which starts the sending; ignore the arguments.

        It is called for each new record. Until the first call, nothing is sent.
        """
        self._is_driving = True

    def close(self, *, soon: bool = False) -> None:
        """Wait a limited time for everything to be sent, and store how far it got.

        Parameters:
            soon: whether the process was asked to end: if so, wait only briefly.
        """
        self._closing.set()
        self._thread.join(_SOON_SECONDS if soon else _LAST_SECONDS)
        self._is_closed = True
        if self._thread.is_alive():
            why = "" if self._http_status >= _REFUSED else "the collector did not take them in time"
            self._warn_once("traces and metrics", why)
        self._store_sent(self._store)

    def _store_sent(self, store: JournalStore) -> None:
        """Store up to which record each run's spans were sent; a failure to store is ignored."""
        if sent := dict(self._sent):
            with suppress(DrError):  # then the next process sends them again, with the same ids
                store.put_document(self._run, f"{_SENT}{digest(sent)[:16]}", sent)
                self._sent = {}
                self._unstored = 0

    def _read_sent(self) -> dict[str, int]:
        """Return run -> the last record whose spans a collector has accepted."""
        sent: dict[str, int] = {}
        for name in self._store.documents(self._run):
            if name.startswith(_SENT):
                heads: Mapping[str, Any] = self._store.get_document(self._run, name)
                sent |= {run: max(seq, sent.get(run, -1)) for run, seq in heads.items()}
        return sent

    def _session(self, *, lab: bool) -> requests.Session:
        """Return an HTTP session that follows no redirects, and notes each response's status."""

        def note_status(response: requests.Response, **_: Any) -> None:
            self._http_status = response.status_code

        session = _Session()
        session.trust_env = not lab  # a lab's proxy and CA don't serve the collector
        session.max_redirects = 0  # only the endpoint that was named gets anything
        session.hooks["response"].append(note_status)
        return session

    def _work(self) -> None:
        """Read new records and send their spans and metrics until closed; the thread's loop.

        Any exception ends the sending, with a warning.
        """
        follower = RunFollower(self._store, self._run, are_tasks_optional=True)
        is_last = False
        while not is_last:
            is_last = self._closing.wait(_EVERY_SECONDS if self._traces else _FIRST_SECONDS)
            if not self._is_driving:
                continue
            try:
                with self._store.open_again() as follower.store:
                    for state, record in follower.advance():
                        self._add_record(state, record)
                self._send_spans()
                self._send_metrics()
            except Exception as error:  # noqa: BLE001 - whatever fails here, the recovery continues
                self._warn_once("traces and metrics", type(error).__name__)
                # It may have lost records: the next process begins after the last one sent.
                break
        for exporter in (self._spans, self._metrics):
            if exporter is not None:
                exporter.shutdown()

    def _add_record(self, state: RunState, record: Record) -> None:
        """Queue the spans that end with a record, and record its measurements.

        Spans that an earlier process has sent, and measurements from before this process, are
        skipped.
        """
        run = record.run
        seq = record.seq
        outputs = self._traces.setdefault(run, RunTrace(self._parents)).take(state, record)
        spans_ended = [output for output in outputs if isinstance(output, Span)]
        if spans_ended and self._spans is not None and seq > self._sent_before.get(run, -1):
            self._unsent_spans.append((run, seq, spans_ended))
        # A repeated span is recognized by its id; a measurement would count twice.
        if seq > self._measured.get(run, -1):
            for output in outputs:
                if isinstance(output, Measurement):
                    self._process.note[output.metric](output.value, output.attributes)

    def _send_spans(self) -> None:
        """Send the queued spans in batches, and store the progress from time to time.

        A batch that fails stays queued for the next round, unless the collector refuses it
        permanently: then it is dropped, and counts as sent.
        """
        while self._unsent_spans and self._spans is not None and not self._is_closed:
            batch: list[ReadableSpan] = []
            batch_records = []
            for run, seq, record_spans in self._unsent_spans:
                if len(batch) >= _MAX_SPANS:
                    break
                batch += map(self._to_otel_span, record_spans)
                batch_records.append((run, seq))
            self._http_status = 0
            if self._spans.export(batch) is not SpanExportResult.SUCCESS:
                self._warn_once("traces")
                if self._http_status not in _PERMANENT:
                    return
            self._sent.update(batch_records)
            for _ in batch_records:
                self._unsent_spans.popleft()
            self._unstored += len(batch)
            has_step = any(span.kind is SpanKind.INTERNAL for span in batch)
            if (has_step or self._unstored >= _MAX_UNSTORED) and not self._is_closed:
                with suppress(DrError), self._store.open_again() as store:
                    self._store_sent(store)

    def _send_metrics(self) -> None:
        if self._metrics is None or self._is_closed:
            return
        self._http_status = 0
        data = self._process.reader.get_metrics_data()
        if data is not None and self._metrics.export(data) is not MetricExportResult.SUCCESS:
            self._warn_once("metrics")

    def _to_otel_span(self, span: Span) -> ReadableSpan:
        def context(span_id: int) -> SpanContext:
            sampled = TraceFlags(TraceFlags.SAMPLED)
            return SpanContext(trace_id, span_id, is_remote=False, trace_flags=sampled)

        trace_id = spans.trace_id(self._run)
        parent = None if span.parent is None else context(span.parent)
        status_code = StatusCode.ERROR if "error.type" in span.attributes else StatusCode.UNSET
        return ReadableSpan(
            span.name,
            context(span.id),
            parent,
            self._process.resource,
            span.attributes,
            kind=SpanKind.CLIENT if span.is_request else SpanKind.INTERNAL,
            status=Status(status_code),
            start_time=span.began_ms * 1_000_000,
            end_time=span.ended_ms * 1_000_000,
            instrumentation_scope=_SCOPE,
        )

    def _warn_once(self, subject: str, why: str = "") -> None:
        """Warn that sending `subject` failed, unless this sender has warned before.

        Without `why`, the reason is the last HTTP status.
        """
        # The lock is never released, so only the first caller gets it.
        if self._warning_lock.acquire(blocking=False):
            response = f"answered {self._http_status}" if self._http_status else "was not reached"
            why = why or f"the collector {response}"
            self._warn(f"⚠ Sending {subject}: {why}. This does not affect the run.")
