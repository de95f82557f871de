"""Compute spans and measurements from the records of a run.

Ids and times come from the records alone, so every process on every host computes the same spans.
Attributes are picked one by one: ids, statuses and codes, never a message, an input or an output.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from operator import itemgetter
from typing import Any, Final, NamedTuple

from drengine.common.ids import root_of
from drengine.engine.state.records import Record
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import RunState, RunStatus, StepState, UndoStatus

STEP_DURATION: Final = "drengine.step.duration"
WAIT_DURATION: Final = "drengine.wait.duration"
REQUEST_DURATION: Final = "http.client.request.duration"
RUNS_ENDED: Final = "drengine.runs.ended"

_ENDS: Final = (R.RUN_FINISHED, R.RUN_CANCELLED, R.RUN_ROLLED_BACK)
_FIRST_ERROR: Final = 400
_UNAUTHORIZED: Final = 401
_NOT_FOUND: Final = 404

Attributes = Mapping[str, str | int | bool]


class Span(NamedTuple):
    """A span that has ended; it failed if it has the attribute `error.type`."""

    name: str
    id: int
    parent: int | None
    began_ms: int
    ended_ms: int
    attributes: Attributes
    is_request: bool = False


class Measurement(NamedTuple):
    """A value for a metric: seconds, or a count."""

    metric: str
    value: float
    attributes: Attributes


def trace_id(run: str) -> int:
    """Return the id of the one trace that a run shares with its children."""
    return int(sha256(root_of(run).encode()).hexdigest()[:32], 16)


def _span_id(*names: object) -> int:
    """Return a 64-bit span id that is always the same for the same names."""
    return int(sha256(" ".join(map(str, names)).encode()).hexdigest()[:16], 16)


@dataclass(slots=True)
class _Attempt:
    """A step, or its undo, from its first record until it is done or stuck."""

    id: int
    began_ms: int
    waits_since_ms: int | None = None
    waits_for: str = ""


@dataclass(slots=True)
class RunTrace:
    """Follows the records of one run; each child run has a `RunTrace` of its own.

    Attributes:
        parents: child run -> the span of the step that started it; all traces of a run share it.
    """

    parents: dict[str, int]
    _began_ms: int = 0
    _open: dict[tuple[str, bool], _Attempt] = field(default_factory=dict)

    def take(self, state: RunState, record: Record) -> list[Span | Measurement]:
        """Return the spans and measurements that end with a record.

        All records of the run must be passed in order, from record 0 on.
        """
        # A lab's own clock runs days ahead, where no one would search for the trace.
        at_ms = (record.wall_ms if _is_lab(state) else None) or record.at_ms
        if record.seq == 0:
            self._began_ms = at_ms
        if record.type in _ENDS:
            return self._end_run(state, at_ms)
        body: Mapping[str, Any] = record.body
        exchanges = body.get("exchanges", ())
        outputs: list[Span | Measurement] = []
        step = state.steps.get(str(body.get("step")))
        key = (step.id if step else "", record.type.startswith("undo."))
        if step is not None and record.type is not R.NOTE:
            # A gate's requests precede its first record, so its span begins earlier.
            began_ms = at_ms - max((exchange["ms"] for exchange in exchanges), default=0)
            self._open.setdefault(key, _Attempt(_span_id(state.run, step.id, record.seq), began_ms))
        parent = self._open[key].id if key in self._open else _span_id(state.run)
        for number, exchange in enumerate(exchanges):
            span_id = _span_id(state.run, record.seq, number, "request")
            is_error = _is_error(exchange, exchanges[number + 1 :], has_failed="error" in body)
            outputs += _describe_request(state, exchange, span_id, parent, at_ms, is_error=is_error)
        if record.type is R.CHILD_STARTED:
            self.parents.setdefault(body["run"], parent)
        if step is not None and record.type is not R.NOTE:
            if step.status.is_waiting and self._open[key].waits_since_ms is None:
                self._open[key].waits_since_ms = at_ms
                self._open[key].waits_for = str(step.status).split()[-1]
            if _has_ended(step, is_undo=key[1]):
                outputs += self._end_step(state, key, at_ms)
        return outputs

    def _end_step(
        self, state: RunState, key: tuple[str, bool], at_ms: int
    ) -> list[Span | Measurement]:
        """Close the open attempt of a step; return its span, its duration and any wait for people.

        `key` is the step's id, and whether the attempt is an undo.
        """
        name, is_undo = key
        step = state.steps[name]
        attempt = self._open.pop(key)
        step_attributes = {**_runbook_attributes(state), "drengine.step": name}
        metric_attributes = {
            **step_attributes,
            "drengine.step.status": str(step.undo if is_undo else step.status),
        }
        attributes = {
            **metric_attributes,
            "drengine.run": state.run,
            "drengine.step.attempt": step.attempt,
        }
        has_failed = step.undo is UndoStatus.REFUSED if is_undo else step.status.is_stuck
        if has_failed:
            attributes["error.type"] = str((step.error or {}).get("code") or "_OTHER")
        title = f"{'undo' if is_undo else 'step'} {name}"
        began_ms = min(attempt.began_ms, at_ms)  # the clocks of two hosts need not agree
        outputs: list[Span | Measurement] = [
            Span(title, attempt.id, _span_id(state.run), began_ms, at_ms, attributes),
            Measurement(STEP_DURATION, (at_ms - began_ms) / 1000, metric_attributes),
        ]
        if attempt.waits_since_ms is not None:
            seconds = max(at_ms - attempt.waits_since_ms, 0) / 1000
            waited = {**step_attributes, "drengine.wait.for": attempt.waits_for}
            outputs.append(Measurement(WAIT_DURATION, seconds, waited))
        return outputs

    def _end_run(self, state: RunState, at_ms: int) -> list[Span | Measurement]:
        """Close all open attempts; return their spans and measurements, then those of the run.

        A run that was cancelled or rolled back is marked as an error.
        """
        step_outputs = [
            output for key in [*self._open] for output in self._end_step(state, key, at_ms)
        ]
        metric_attributes = {**_runbook_attributes(state), "drengine.run.status": str(state.status)}
        attributes = {**metric_attributes, "drengine.run": state.run}
        if state.status is not RunStatus.FINISHED:
            attributes["error.type"] = str(state.status)
        title = f"run {metric_attributes['drengine.runbook']}"
        began_ms = min(self._began_ms, at_ms)
        parent = self.parents.get(state.run)
        return [
            *step_outputs,
            Span(title, _span_id(state.run), parent, began_ms, at_ms, attributes),
            Measurement(
                RUNS_ENDED, 1, {**metric_attributes, "drengine.run.child": "/" in state.run}
            ),
        ]


def _has_ended(step: StepState, *, is_undo: bool) -> bool:
    if is_undo:
        return step.undo.is_settled or step.undo is UndoStatus.REFUSED
    return step.status.is_done or step.status.is_stuck


def _is_lab(state: RunState) -> bool:
    first_record = state.first_record
    return bool(first_record["cloud"]["lab"])


def _class_attributes(state: RunState) -> Attributes:
    return {"drengine.class": str(state.run_class), "drengine.lab": _is_lab(state)}


def _runbook_attributes(state: RunState) -> Attributes:
    first_record = state.first_record
    return {**_class_attributes(state), "drengine.runbook": first_record["runbook"]["name"]}


def _is_error(
    exchange: Mapping[str, Any], later: Sequence[Mapping[str, Any]], *, has_failed: bool
) -> bool:
    """Whether an HTTP request counts as failed: it got no response, or an error status.

    A 404 to GET, HEAD or DELETE is a test for existence, and a 401 to anything but an authenticated
    change is a sign-in challenge. These count only if the record has an error, and a challenge only
    if the request wasn't repeated.

    Parameters:
        exchange: the request and its response, as the journal has them.
        later: the record's exchanges after this one.
        has_failed: the record has an error.
    """
    status = exchange["status"]
    if status == _UNAUTHORIZED and not exchange.get("sent"):
        request = itemgetter("method", "host", "path")
        return has_failed and request(exchange) not in map(request, later)
    if status == _NOT_FOUND and exchange["method"] in ("GET", "HEAD", "DELETE"):
        return has_failed
    return not 0 < status < _FIRST_ERROR


def _describe_request(
    state: RunState,
    exchange: Mapping[str, Any],
    span_id: int,
    parent: int,
    at_ms: int,
    *,
    is_error: bool,
) -> tuple[Span, Measurement]:
    """Describe a request by the semantic conventions for HTTP clients.

    The journal has a request's duration but not its time, so its span ends at the record that
    resulted from it.
    """
    host, _, port = exchange["host"].partition(":")
    method = exchange["method"]
    status = exchange["status"]
    duration_ms = exchange["ms"]
    metric_attributes = {
        **_class_attributes(state),
        "http.request.method": method,
        "server.address": host,
        "server.port": int(port) if port.isdecimal() else 443,
    }
    if status:
        metric_attributes["http.response.status_code"] = status
    if is_error:
        metric_attributes["error.type"] = str(status or "no_answer")
    ids = {
        "drengine.run": state.run,
        "url.full": f"https://{exchange['host']}{exchange['path'].partition('?')[0]}",
        "azure.service.request.id": exchange["request_id"],
        "az.client_request_id": exchange["client_request_id"],
    }
    attributes = metric_attributes | {name: text for name, text in ids.items() if text}
    return (
        Span(method, span_id, parent, at_ms - duration_ms, at_ms, attributes, is_request=True),
        Measurement(REQUEST_DURATION, duration_ms / 1000, metric_attributes),
    )
