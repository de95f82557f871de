"""The what-if recognizes a failed read in an obstacle: from the response, through a real rule."""

from types import SimpleNamespace

import pytest

from drengine.actions.facts.target_hsm import observe_target_access
from drengine.actions.rules.hsm import rights_to_verify
from drengine.recover.whatif.assumed_loss import FailedReads

ERROR = {"error": {"code": "Refused", "message": "Not now.\nTrace ID: 1234"}}


async def find_obstacle(cloud, hsm):
    ctx = SimpleNamespace(
        cloud=cloud,
        target=SimpleNamespace(uri=f"https://{hsm}.managedhsm.azure.net"),
        where=SimpleNamespace(principal="olga"),
    )
    (finding,) = rights_to_verify({"target-access": await observe_target_access(ctx)}, None)
    assert not finding.holds
    return finding.message


@pytest.mark.parametrize(
    "reply",
    [
        {"status": 403, "body": ERROR},
        {"status": 429, "body": ERROR, "headers": {"retry-after": "600"}},
        {"status": 503, "body": b"<html>Service Unavailable</html>"},
        {"status": 200, "body": b"not a list"},
        {"close": True},
    ],
    ids=["refused", "throttled", "down", "garbled", "dropped"],
)
async def test_only_the_read_that_failed_explains_an_obstacle(azure, cloud, new_reply, reply):
    azure.script = lambda _: new_reply(**reply)
    reads = FailedReads()

    own = await find_obstacle(reads.watch(cloud), "lab--hsm")
    other = await find_obstacle(cloud, "other--hsm")

    assert (reads.explains(own), reads.explains(other)) == (True, False)


async def test_what_does_not_exist_stays_an_obstacle(azure, cloud, new_reply):
    azure.script = lambda _: new_reply(404, body=ERROR)
    reads = FailedReads()

    assert not reads.explains(await find_obstacle(reads.watch(cloud), "lab--hsm"))
