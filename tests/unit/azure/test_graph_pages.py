"""Resource Graph's pages shrink when it refuses one as too large."""

import asyncio
from types import SimpleNamespace

import pytest

from drengine.azure.all_subscriptions import Tenant
from drengine.common.errors import AzureError

ROWS = list(range(150))


def query(most_rows):
    async def ask(_what, _path, _version, question):
        size, start = question["options"]["$top"], int(question["options"].get("$skipToken", 0))
        if start >= 100 and size > most_rows:  # only the later rows are large
            error = AzureError("refused", status=400, service_code="BadRequest")
            error.inner_codes = ("ResponsePayloadTooLarge",)
            raise error
        end = start + min(size, 100)
        return {"data": ROWS[start:end], "$skipToken": str(end) if end < len(ROWS) else None}

    return asyncio.run(Tenant(SimpleNamespace(ask=ask), "own").query("searching", "resources"))


def test_smaller_pages_lose_and_repeat_no_row():
    assert query(most_rows=20) == ROWS


def test_a_single_row_that_is_too_large_fails_the_search():
    with pytest.raises(AzureError):
        query(most_rows=0)
