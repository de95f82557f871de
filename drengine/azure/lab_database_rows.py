"""Read a known row from a database, to prove that it can be used.

This works only in the lab. drengine has no login for real databases, so there the runbook asks
the owner of the database.
"""

from __future__ import annotations

from urllib.parse import quote

from azure.core import AsyncPipelineClient
from azure.core.rest import AsyncHttpResponse, HttpRequest

from drengine.azure.pipeline import Pipeline
from drengine.errors import AzureError


class LabRows:
    """Implements `ports.DatabaseRows`: reads known rows to prove that a database can be used.

    This works only in a lab. drengine has no login for real databases, so there the runbook asks
    the owner of the database.
    """

    def __init__(self, pipeline: Pipeline, *, lab: bool) -> None:
        self._pipeline = pipeline
        self._lab = lab

    async def canary(self, fqdn: str, database: str) -> str | None:
        """Return a digest of the canary rows; None outside a lab.

        Raises:
            AzureError: the database refused.
        """
        if not self._lab:
            return None
        what = f"reading the canary rows of {database} at {fqdn}"
        url = f"https://{fqdn}/databases/{quote(database, safe='')}/canary"
        # No token is sent: the lab's databases need none, and a real database must never get ours.
        client: AsyncPipelineClient[HttpRequest, AsyncHttpResponse] = AsyncPipelineClient(
            f"https://{fqdn}", policies=[], transport=self._pipeline.transport
        )
        response = await self._pipeline.read(
            what, lambda: client.send_request(HttpRequest("GET", url)), again=False
        )
        body = response.json()
        if not isinstance(body, dict) or not body.get("sha256"):
            raise AzureError(f"{what}: the answer carries no digest")
        return str(body["sha256"])
