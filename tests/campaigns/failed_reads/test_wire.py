"""Which responses the campaign's wire uses again."""

import json

import aiohttp
from multidict import CIMultiDict

from campaigns.failed_reads.reads import MANAGER
from campaigns.failed_reads.wire import Recording, Response, Wire


async def test_an_operation_is_polled_until_it_has_ended_and_only_then_replayed(monkeypatch):
    statuses = iter(["InProgress", "Succeeded"])

    async def respond(*_, **__):
        return Response(200, CIMultiDict(), json.dumps({"status": next(statuses)}).encode())

    async def poll():
        options = {"headers": {"Authorization": ""}, "data": None}
        url = f"https://{MANAGER}/operations/one"
        response = await aiohttp.ClientSession.request(None, "GET", url, **options)
        return response.document["status"]

    monkeypatch.setattr(aiohttp.ClientSession, "request", respond)
    with Wire(Recording()).connected():
        assert [await poll() for _ in range(3)] == ["InProgress", "Succeeded", "Succeeded"]
