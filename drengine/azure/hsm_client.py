"""Send every request to one Managed HSM through the clients of azure-keyvault-administration.

They share the HSM's authentication challenge, so the HSM asks only once for a token, and only one
of the SDK's libraries is loaded. None of them retries a request or follows a redirect.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property
from importlib import import_module
from threading import Thread
from typing import TYPE_CHECKING, Any, TypeVar

from azure.core.rest import AsyncHttpResponse, HttpRequest

from drengine.azure.pipeline import Pipeline

if TYPE_CHECKING:
    from azure.keyvault.administration.aio import (
        KeyVaultAccessControlClient,
        KeyVaultSettingsClient,
    )


T = TypeVar("T")


def load_while_waiting(*modules: str) -> None:
    """Import the HSM data plane library and `modules` on a background thread.

    A recovery would otherwise spend that time between its steps. While an HSM is being created,
    there is nothing else to do.
    """
    Thread(target=_import_modules, args=modules, name="loading", daemon=True).start()


def _import_modules(*modules: str) -> None:
    for name in ("azure.keyvault.administration.aio", *modules):
        with suppress(ImportError):  # the code that needs it will report it
            import_module(name)


class HsmClient:
    """Sends requests to the HSM at `uri` through the clients of azure-keyvault-administration.

    Those share the HSM's authentication challenge, so the HSM asks for a token only once, and only
    one SDK library is loaded. They add an API version to a request that has none, and neither retry
    nor follow redirects. The client is never closed, because the session owns the transport.
    """

    def __init__(self, pipeline: Pipeline, uri: str) -> None:
        self.pipeline = pipeline
        self.uri = uri.rstrip("/")

    def send_request(self, request: HttpRequest) -> Awaitable[AsyncHttpResponse]:
        """Send a request whose URL may be just a path. The pipeline checks the response."""
        # Every client of the library has this method.
        return self.roles.send_request(request)

    async def collect(self, what: str, path: str, keep: Callable[[dict[str, Any]], T]) -> list[T]:
        """Read all pages of a list, and return the result of `keep` for each entry.

        Entries are converted page by page, because the raw list may be too large to hold in memory.

        Parameters:
            what: describes the request in error messages, as in `Pipeline.read`.

        Raises:
            AzureError: the service refused, or a page is not a list.
        """

        async def read_pages() -> list[T]:
            entries: list[T] = []
            url = path
            while url:
                response = await self.send_request(HttpRequest("GET", url))
                page = response.json()
                if not isinstance(page, dict) or not isinstance(page.get("value"), list):
                    break  # not a page: the pipeline reports it
                entries += map(keep, page["value"])
                url = str(page.get("nextLink") or "")
            return entries

        return await self.pipeline.read(what, read_pages, listing=True)

    @cached_property
    def roles(self) -> KeyVaultAccessControlClient:
        """The SDK's client for local role assignments; call it through the pipeline."""
        from azure.keyvault.administration.aio import KeyVaultAccessControlClient  # noqa: PLC0415 (113 ms, when needed)

        options = self.pipeline.client_options()
        return KeyVaultAccessControlClient(self.uri, self.pipeline.credential, **options)

    @cached_property
    def settings(self) -> KeyVaultSettingsClient:
        """The SDK's client for the HSM's settings; call it through the pipeline."""
        from azure.keyvault.administration.aio import KeyVaultSettingsClient  # noqa: PLC0415 (as above)

        options = self.pipeline.client_options()
        return KeyVaultSettingsClient(self.uri, self.pipeline.credential, **options)
