"""Describe a long-running operation and an HTTP exchange, as the journal records them."""

from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any

from drengine.common.canonical_json import Fact, JsonObject


class OperationKind(StrEnum):
    """How a long-running operation is polled."""

    ARM = "arm"  # Azure-AsyncOperation or Location URL of the resource manager
    HSM_JOB = "hsm_job"  # /backup/{job}/pending or /restore/{job}/pending
    SD_UPLOAD = "sd_upload"  # the singleton /securitydomain/upload/pending
    SD_DOWNLOAD = "sd_download"  # the singleton /securitydomain/download/pending


@dataclass(frozen=True, slots=True)
class Operation(Fact):
    """A long-running operation, enough to re-attach to it on another host.

    Attributes:
        url: the status URL as the service returned it; only the service's own host may be polled.
        job: the job id, if there is one.
        resource: the URL or id of the resource that it works on.
        request_id: the service's id of the request that started it.
        retry_after_ms: the `Retry-After` of the response to that request; None if it had none.
    """

    kind: OperationKind
    url: str
    job: str = ""
    resource: str = ""
    request_id: str = ""
    retry_after_ms: int | None = None

    @staticmethod
    def from_json(doc: JsonObject) -> Operation:
        """Return the operation that a journal body describes."""
        retry_after_ms = doc.get("retry_after_ms")
        return Operation(
            kind=OperationKind(str(doc["kind"])),
            url=str(doc["url"]),
            job=str(doc.get("job", "")),
            resource=str(doc.get("resource", "")),
            request_id=str(doc.get("request_id", "")),
            retry_after_ms=retry_after_ms if isinstance(retry_after_ms, int) else None,
        )


class OperationState(StrEnum):
    """The state of an operation."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    LOST = "lost"  # the status URL is gone (404): read the resource instead


@dataclass(frozen=True, slots=True)
class OperationStatus(Fact):
    """The response to a poll.

    Attributes:
        result: the relevant part of the final response, such as the URL of a backup's folder.
        retry_after_ms: the response's `Retry-After`; None if it had none.
        hint: what to do about a failure, if the action knows more than the error code says.
        patience_ms: how long to retry a failure that the action knows to be temporary.
        commands: those in `hint` that remove the cause.
        traits: those of the step's error, if the operation has failed.
    """

    state: OperationState
    detail: str = ""
    error_code: str = ""
    result: str = ""
    retry_after_ms: int | None = None
    hint: str = ""
    patience_ms: int = 0
    commands: tuple[str, ...] = ()
    traits: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Exchange(Fact):
    """One HTTP request and its response, redacted as the evidence keeps them.

    Attributes:
        path: the path and allow-listed query keys, which never include a SAS signature.
        status: 0 if there was no response.
        request_id: the service's id; client_request_id: that of the client.
        ms: its duration in wall-clock milliseconds.
        sent: whether the request changes something and carried a bearer token.
        ahead_ms: how far this host's clock was ahead of the service's, within about a second; None
            if the response has no date.
    """

    method: str
    host: str
    path: str
    status: int
    request_id: str
    client_request_id: str
    ms: int
    sent: bool
    body_sha256: str = ""
    ahead_ms: int | None = None

    def to_json(self) -> dict[str, Any]:
        """Return the exchange as the journal holds it."""
        document = asdict(self)
        if self.ahead_ms is None:
            del document["ahead_ms"]
        return document
