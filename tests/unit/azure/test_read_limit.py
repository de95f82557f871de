"""Under a time limit, a read that is too late or throttled fails by itself, and delays no other."""

import asyncio
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

from drengine.azure import rate_limits, transport
from drengine.azure.cloud import AzureCloud
from drengine.azure.read_timeouts import Silence
from drengine.common import read_limit
from drengine.common.errors import AzureError, OutOfTime, Throttled
from drengine.common.read_limit import ReadLimit, ReadStage, reading_stage
from drengine.estate.access.reading import Barrier, Unread
from drengine.estate.silence import Responsiveness, judge_reads

pytestmark = pytest.mark.expensive

LOCKS = "/subscriptions/s/providers/Microsoft.Authorization/locks"
EMPTY = {"value": []}


async def test_after_the_limit_nothing_is_sent_and_nothing_is_silent(azure, cloud):
    with ReadLimit(0).applying(), pytest.raises(OutOfTime) as failure:
        await cloud.resources.children(LOCKS)
    assert azure.arrivals == []
    assert judge_reads([failure.value] * 2) is Responsiveness.UNREAD
    assert Unread.of(failure.value).barrier is Barrier.OTHER


async def test_shortening_a_limit_ends_a_read_that_is_under_way(azure, cloud, new_reply):
    azure.answer(new_reply(hang_seconds=2, body=EMPTY))
    limit = ReadLimit()
    with limit.applying():
        read = asyncio.create_task(cloud.resources.children(LOCKS))
    await asyncio.sleep(0)
    limit.shorten(0)
    with pytest.raises(OutOfTime):
        await read
    assert limit.has_cut_off


async def test_a_search_that_never_ends_leaves_time_for_the_keys(monkeypatch):
    limit = ReadLimit(100)
    later = time.monotonic() + 90
    monkeypatch.setattr(read_limit, "time", SimpleNamespace(monotonic=lambda: later))
    with reading_stage(ReadStage.SEARCH), pytest.raises(OutOfTime):
        async with limit.bounding("searching"):
            pass
    async with limit.bounding("reading a key"):
        pass


async def test_a_read_without_a_response_is_repeated_once(azure, cloud, new_reply):
    azure.answer(new_reply(hang_seconds=2, body=EMPTY))
    with ReadLimit(try_seconds=(1, 1)).applying(), pytest.raises(AzureError) as failure:
        await cloud.resources.children(LOCKS)
    assert (failure.value.unanswered_tries, len(azure.authorised())) == (2, 2)


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (429, "SubscriptionRequestsThrottled"),
        (429, "TenantRequestsThrottled"),
        (429, "RateLimiting"),
        (429, "TooManyRequests"),
        (503, "ServiceUnavailable"),
    ],
)
@pytest.mark.parametrize(
    ("seconds", "stage", "is_repeated"),
    [(5, ReadStage.KEYS, True), (30, ReadStage.SEARCH, False), (1, ReadStage.OPTIONAL, False)],
)
async def test_whatever_its_code_a_read_waits_at_most_20_seconds_and_pauses_no_other(
    azure, cloud, new_reply, monkeypatch, status, code, seconds, stage, is_repeated
):
    pauses = []
    monkeypatch.setattr(rate_limits.Pace, "slow_down", lambda *row: pauses.append(row[-1]))
    refusal = new_reply(status, {"retry-after": str(seconds)}, {"error": {"code": code}})
    azure.answer(refusal, new_reply(body=EMPTY))
    with ReadLimit().applying(), reading_stage(stage), suppress(AzureError):
        await cloud.resources.children(LOCKS)
    assert (len(azure.authorised()) == 2, any(pauses)) == (is_repeated, False)


@pytest.mark.parametrize(
    ("kind", "silence", "is_repeated"),
    [
        ("Microsoft.Storage/storageAccounts", Silence(), False),
        ("Microsoft.Storage/storageAccounts", Silence(is_running=True), True),
        ("Microsoft.Storage/storageAccounts", None, True),
        ("Microsoft.Sql/managedInstances", Silence(), True),
    ],
)
async def test_a_throttled_list_pauses_nothing_and_a_recoverys_plan_does_not_wait_for_storage(
    azure, new_session, new_reply, monkeypatch, kind, silence, is_repeated
):
    pauses = []
    monkeypatch.setattr(rate_limits.Pace, "slow_down", lambda *arguments: pauses.append(arguments))
    throttled = new_reply(429, {"retry-after": "30"}, {"error": {"code": "TooManyRequests"}})
    azure.answer(throttled, new_reply(body=EMPTY))
    session = new_session()
    session.transport.silence = silence
    async with AzureCloud(session) as cloud:
        with suppress(Throttled):
            await cloud.resources.children(f"/subscriptions/s/providers/{kind}")
    assert (len(azure.authorised()) == 2, pauses) == (is_repeated, [])


async def test_a_reading_waits_for_a_throttled_subscription_only_once(azure, cloud, new_reply):
    azure.answer(new_reply(429, {"retry-after": "15"}, {"error": {"code": "TooManyRequests"}}))
    instances = "/subscriptions/s/providers/Microsoft.Sql/managedInstances"
    sent = []
    with ReadLimit(600).applying():
        for path in (instances, instances, LOCKS, LOCKS.replace("/s/", "/other/")):
            with pytest.raises(Throttled):
                await cloud.resources.children(path)
            sent.append(len(azure.authorised()) - sum(sent))
    assert sent == [2, 1, 1, 2]


async def test_a_source_that_has_hung_gets_only_a_brief_try(azure, cloud, new_reply, monkeypatch):
    monkeypatch.setattr(transport, "BRIEF_SECONDS", 0.1)
    azure.answer(new_reply(hang_seconds=2, body=EMPTY))
    messages = []
    with ReadLimit(try_seconds=(0.3, 0.6)).applying():
        for _ in range(2):
            with pytest.raises(AzureError) as failure:
                await cloud.resources.children(LOCKS)
            messages.append(failure.value.message)
    assert ("within 0.6 s" in messages[0], "within 0.1 s" in messages[1]) == (True, True)
