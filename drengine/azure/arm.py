"""Send requests to Azure Resource Manager without an SDK.

Loading an SDK takes longer than these requests.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any
from urllib.parse import quote

from azure.core.rest import HttpRequest

from drengine.azure.operations import RequestSender
from drengine.azure.pipeline import Pipeline
from drengine.azure.responses import ServiceResponse
from drengine.common.azure_ids import region_key
from drengine.common.canonical_json import JsonObject


class ArmDocuments:
    """Reads and changes the JSON documents of Azure Resource Manager.

    Parameters:
        resource_manager: returns the HTTP client for Resource Manager.
    """

    def __init__(self, pipeline: Pipeline, resource_manager: Callable[[], RequestSender]) -> None:
        self.pipeline = pipeline
        self._resource_manager = resource_manager

    def url(self, path: str, version: str) -> str:
        """Return the URL of a Resource Manager path in an API version."""
        return f"{self.pipeline.endpoints.resource_manager}{path}?api-version={version}"

    async def get(self, what: str, path: str, version: str, **options: str) -> dict[str, Any]:
        """Return a document that must exist.

        Parameters:
            what: describes the request in error messages, as in `Pipeline.read`.
            options: additional query parameters.

        Raises:
            AzureError: the service refused, or could not be reached.
        """
        url = self.url(path, version) + "".join(
            f"&{name}={quote(value)}" for name, value in options.items()
        )
        return await self.pipeline.read(what, lambda: self._fetch(url))

    async def ask(self, what: str, path: str, version: str, question: JsonObject) -> dict[str, Any]:
        """Send a POST that changes nothing, such as a query, and return the response's body.

        Raises:
            AzureError: the service refused, or could not be reached.
        """
        url = self.url(path, version)
        body = await self.pipeline.read(what, lambda: self._fetch(url, question), by_post=True)
        if isinstance(body.get("data"), list):  # the rows of a Resource Graph query
            self._note_regions(body["data"])
        return body

    async def start_test(
        self, what: str, path: str, version: str, question: JsonObject
    ) -> ServiceResponse:
        """Send a POST that changes nothing and may start an operation; return the whole response.

        Raises:
            AzureError: the service refused, or could not be reached.
        """
        url = self.url(path, version)

        async def post() -> ServiceResponse:
            request = HttpRequest("POST", url, json=question)
            response = await self._resource_manager().send_request(request)
            headers = {name.lower(): value for name, value in response.headers.items()}
            return ServiceResponse(response.status_code, headers, response.content, url)

        return await self.pipeline.read(what, post, by_post=True, queues=False)

    async def find(
        self, what: str, path: str, version: str, *, absent: Collection[str]
    ) -> dict[str, Any] | None:
        """Return a document; None if the response is a 404 with one of the error codes in `absent`.

        Raises:
            AzureError: the service refused, or could not be reached.
        """
        url = self.url(path, version)
        return await self.pipeline.find(what, lambda: self._fetch(url), absent=absent)

    async def list_all(
        self, what: str, path: str, version: str, *, odata_filter: str = ""
    ) -> list[dict[str, Any]]:
        """Return the entries of all pages of a list. See `collect` for parameters and errors."""
        return await self.collect(
            what, path, version, lambda entry: entry, odata_filter=odata_filter
        )

    async def collect[T](
        self,
        what: str,
        path: str,
        version: str,
        keep: Callable[[dict[str, Any]], T],
        *,
        odata_filter: str = "",
    ) -> list[T]:
        """Read all pages of a list, and return the result of `keep` for each entry.

        Entries are converted page by page, because the raw list may be too large to hold in memory.

        Parameters:
            odata_filter: an OData filter; empty for all entries.

        Raises:
            AzureError: the service refused, or a page is not a list.
        """

        async def read_pages() -> list[T]:
            entries: list[T] = []
            url = self.url(path, version)
            if odata_filter:
                url += f"&$filter={quote(odata_filter)}"
            while url:
                page = await self._fetch(url)
                if not isinstance(page.get("value"), list):
                    break  # not a page: the pipeline reports it
                self._note_regions(page["value"])
                entries += map(keep, page["value"])
                url = str(page.get("nextLink") or "")
            return entries

        return await self.pipeline.read(what, read_pages, listing=True)

    async def send(
        self, what: str, method: str, path: str, version: str, body: JsonObject | None = None
    ) -> ServiceResponse:
        """Send one request that changes something. See `Pipeline.send` for the errors."""
        request = HttpRequest(method, self.url(path, version), json=body)
        return await self.pipeline.send(
            what, lambda: self._resource_manager().send_request(request)
        )

    def _note_regions(self, docs: Sequence[Any]) -> None:
        """Remember where listed resources are, so that a silent region is waited for only once."""
        silence = self.pipeline.transport.silence
        if silence is None:
            return
        for doc in docs:
            if isinstance(doc, dict) and doc.get("id") and doc.get("location"):
                silence.locate({str(doc["id"]).lower(): region_key(str(doc["location"]))})

    async def _fetch(self, url: str, question: JsonObject | None = None) -> dict[str, Any]:
        """GET `url`, or POST `question`; return the JSON body. The pipeline checks the status.

        Raises:
            TypeError: the body is JSON, but not an object.
        """
        request = HttpRequest("POST" if question else "GET", url, json=question)
        response = await self._resource_manager().send_request(request)
        document = response.json() if response.content else {}
        if not isinstance(document, dict):
            raise TypeError("the answer is not a JSON object")
        return document
