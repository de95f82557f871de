"""A collector on loopback that takes OTLP over HTTP and decodes it."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

SILENT = 0


def plain(attributes):
    return {each.key: getattr(each.value, each.value.WhichOneof("value")) for each in attributes}


class Collector(ThreadingHTTPServer):
    """Answers with `status`; what it answers with 200 is in `taken`, as (path, headers, body)."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.status, self.taken, self.ends = 200, [], threading.Event()
        self.url = f"http://127.0.0.1:{self.server_port}"

    def _decoded(self, kind, ending):
        return [kind.FromString(body) for path, _, body in self.taken if path.endswith(ending)]

    @property
    def spans(self):
        return [
            SimpleNamespace(
                name=span.name,
                trace=span.trace_id.hex(),
                id=span.span_id,
                parent=span.parent_span_id,
                began_ms=span.start_time_unix_nano // 10**6,
                ended_ms=span.end_time_unix_nano // 10**6,
                is_request=span.kind == span.SPAN_KIND_CLIENT,
                failed=span.status.code == span.status.STATUS_CODE_ERROR,
                has=plain(span.attributes),
                resource=plain(each.resource.attributes),
            )
            for request in self._decoded(ExportTraceServiceRequest, "traces")
            for each in request.resource_spans
            for scope in each.scope_spans
            for span in scope.spans
        ]

    def points(self, name):
        """Return the attributes and points of a metric, as each process last sent them."""
        last = {
            plain(each.resource.attributes)["service.instance.id"]: metric
            for request in self._decoded(ExportMetricsServiceRequest, "metrics")
            for each in request.resource_metrics
            for scope in each.scope_metrics
            for metric in scope.metrics
            if metric.name == name
        }
        return [
            (plain(point.attributes), point)
            for metric in last.values()
            for point in getattr(metric, metric.WhichOneof("data")).data_points
        ]

    @property
    def everything(self):
        return b"".join(body for _, _, body in self.taken)


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body, status = self.rfile.read(int(self.headers["Content-Length"])), self.server.status
        if status == SILENT:
            self.server.ends.wait(20)
            return
        if status == 200:
            self.server.taken.append((self.path, self.headers, body))
        self.send_response(status)
        self.send_header("Location", "/elsewhere")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@contextmanager
def collecting():
    with Collector() as collector:
        threading.Thread(target=collector.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield collector
        finally:
            collector.ends.set()
            collector.shutdown()
