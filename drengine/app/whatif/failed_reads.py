"""Note each read that fails while a loss is planned, and what would make it work.

The planner continues after most failed reads. Without this list, the table would look complete.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any, Final, cast

from drengine.app.whatif.assumed_loss import PORTS
from drengine.azure.ports import Cloud
from drengine.errors import AzureError
from drengine.model.forecast import Unread
from drengine.model.hsm_presence import HsmSurvey
from drengine.model.key_users import gap_text
from drengine.model.listing import WITHOUT_RESOURCES, Listing
from drengine.model.stopped import REFUSED_AS_STOPPED

_STORAGE: Final = "storage"
_HSM: Final = "hsm"

_READER: Final = "Assign the role Reader on the subscription."
_BLOB_READER: Final = (
    "Assign the role Storage Blob Data Reader on the storage account that has the backups."
)
_FIREWALL: Final = "Run this on a machine that the storage account's firewall admits."
_KEY_READER: Final = "Assign the role Managed HSM Crypto Auditor inside that HSM."
_NAME_CHECK: Final = (
    "Until the name can be checked, a rebuild under the old name isn't offered. Azure documents no"
    " role for that check; Contributor on the subscription includes it."
)
_TRY_AGAIN: Final = "Azure refused no permission. Check the network path, or try again later."


@dataclass(frozen=True, slots=True)
class _FailedRead:
    port: str
    text: str
    remedy: str


@dataclass(slots=True)
class FailedReads:
    """The reads that have failed in the sessions of one assumed loss."""

    _reads: dict[_FailedRead, None] = field(default_factory=dict)

    def watch(self, cloud: Cloud) -> Cloud:
        """Return a view of a cloud that notes its failed reads here."""
        ports = {name: _WatchedPort(getattr(cloud, name), name, self.note) for name in PORTS}

        def data_plane(uri: str) -> _WatchedPort:
            return _WatchedPort(cloud.hsm(uri), _HSM, self.note)

        return cast("Cloud", SimpleNamespace(**ports, hsm=data_plane))

    def note(self, error: AzureError, port: str = "", method: str = "") -> None:
        """Note an error, unless it is a definite response."""
        if error.status == HTTPStatus.NOT_FOUND or error.service_code in WITHOUT_RESOURCES:
            return
        if error.service_code == REFUSED_AS_STOPPED:
            return  # a stopped consumer is named as such, and no role or retry would help
        if method == "ask" and error.status == HTTPStatus.FORBIDDEN:
            return  # the only question was whether the HSM responds
        self._reads[_FailedRead(port, gap_text(error), _find_remedy(error, port, method))] = None

    def explains(self, message: str) -> bool:
        """Return whether a message reports one of the failed reads."""
        return any(read.text in message for read in self._reads)

    @property
    def storage_remedy(self) -> str:
        """The remedy that makes the backups readable; empty if no storage read has failed."""
        remedies = [read.remedy for read in self._reads if read.port == _STORAGE]
        return _BLOB_READER if _BLOB_READER in remedies else next(iter(remedies), "")

    @staticmethod
    def summarize(losses: Iterable[FailedReads]) -> tuple[Unread, ...]:
        """Return the failed reads of several losses, each once, grouped by their remedy."""
        texts: dict[str, set[str]] = {}
        for loss in losses:
            for read in loss._reads:  # noqa: SLF001 - of this class
                texts.setdefault(read.remedy, set()).add(read.text)
        return tuple(Unread(tuple(sorted(texts[remedy])), remedy) for remedy in sorted(texts))


@dataclass(frozen=True, slots=True)
class _WatchedPort:
    """A proxy for a port that notes each failed read, and each gap in a listing."""

    port: Any
    label: str
    note: Callable[[AzureError, str, str], None]

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.port, name)
        if not inspect.iscoroutinefunction(method):
            return method

        async def read(*arguments: Any, **options: Any) -> Any:
            try:
                response = await method(*arguments, **options)
            except AzureError as error:
                self.note(error, self.label, name)
                raise
            for gap in _gaps_in(response).values():
                self.note(gap, self.label, name)
            return response

        return read


def _gaps_in(response: object) -> Mapping[str, AzureError]:
    return response.gaps if isinstance(response, (Listing, HsmSurvey)) else {}


def _find_remedy(error: AzureError, port: str, method: str) -> str:
    if error.status != HTTPStatus.FORBIDDEN:
        return _TRY_AGAIN
    if port == _STORAGE:
        is_role_missing = error.service_code == "AuthorizationPermissionMismatch"
        return _BLOB_READER if is_role_missing else _FIREWALL
    if port == _HSM:
        return _KEY_READER
    return _NAME_CHECK if method == "check_name" else _READER
