"""Reads of a region that hangs end at a deadline, and later ones aren't sent."""

import pytest

from drengine.actions.key_use import ask_written_off
from drengine.actions.key_use.key_users import affects_everything
from drengine.azure.cloud import AzureCloud
from drengine.azure.read_timeouts import Silence
from drengine.common.errors import AzureError, NoResponse
from drengine.common.no_read_retries import WAIT_VARIABLE, checking_silence
from drengine.estate.silence import Responsiveness, judge_reads

pytestmark = pytest.mark.expensive

SQL = "/subscriptions/s/resourceGroups/g/providers/Microsoft.Sql/managedInstances"
INSTANCES = [{"id": f"{SQL}/{name}", "name": name, "location": "West Europe"} for name in "ab"]


async def test_after_one_instance_hangs_the_others_in_its_region_are_not_asked(
    azure, new_session, new_reply
):
    def answer(arrival):
        if "/managedInstances?" in arrival.target:
            return new_reply(body={"value": INSTANCES})
        return new_reply(hang_seconds=3)

    azure.script = answer
    session = new_session()
    silence = session.transport.silence = Silence(short_seconds=0.05)
    async with AzureCloud(session) as cloud:
        instances = await cloud.sql.instances()
        silence.lost_region = "westeurope"
        for instance in instances:
            with pytest.raises(NoResponse) as failure:
                await cloud.sql.keys(instance.id)
            assert failure.value.transient
            assert not affects_everything(failure.value)
    assert [request.target for request in azure.authorised() if "/b/" in request.target] == []


@pytest.mark.parametrize(
    ("replies", "expected"),
    [
        ([{"hang_seconds": 2}], Responsiveness.SILENT),
        ([{"status": 503}], Responsiveness.SILENT),
        ([{"status": 503, "body": {"error": {"code": "TooManyRequests"}}}], Responsiveness.UNREAD),
        ([{"status": 503}, {"status": 503}, {"status": 403}], Responsiveness.UNREAD),
        ([{"status": 429, "headers": {"retry-after": "60"}}], Responsiveness.UNREAD),
        ([{"status": 503, "headers": {"retry-after": "60"}}], Responsiveness.SILENT),
    ],
)
async def test_a_check_for_silence_counts_the_tries_that_were_sent_and_unanswered(
    azure, new_session, new_reply, replies, expected
):
    azure.answer(*(new_reply(**reply) for reply in replies))
    session = new_session()
    session.transport.silence = Silence(lost_region="westeurope", short_seconds=0)
    async with AzureCloud(session) as cloud:
        with pytest.raises(AzureError) as failure, checking_silence(1, 1):
            await cloud.sql.protector(f"{SQL}/a")
    assert judge_reads([failure.value]) is expected


@pytest.mark.parametrize(
    ("is_last", "variable", "expected"),
    [(True, "", "responds"), (False, "", "silent"), (False, "1", "responds")],
)
async def test_only_the_last_read_or_the_variable_outwaits_a_slow_primary(
    azure, cloud, new_reply, monkeypatch, is_last, variable, expected
):
    monkeypatch.setenv(WAIT_VARIABLE, variable)
    monkeypatch.setattr(ask_written_off, "ASK_SECONDS", 0.3)
    monkeypatch.setattr(ask_written_off, "LAST_READ_SECONDS", (0.3, 60))
    body = {"value": [], "properties": {"serverKeyType": "ServiceManaged"}}
    azure.script = lambda _: new_reply(body=body, hang_seconds=0.8)
    reads = await ask_written_off.read_primary(cloud, f"{SQL}/a", is_last=is_last)
    assert reads.status == expected


async def test_a_machine_that_cannot_reach_resource_manager_calls_no_resource_silent(azure, cloud):
    azure.refuse_tunnels = True
    with pytest.raises(AzureError) as failure, checking_silence():
        await cloud.sql.protector(f"{SQL}/a")
    assert judge_reads([failure.value] * 2) is Responsiveness.UNREAD
