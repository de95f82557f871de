"""The target's own backup is neither too old nor too young for the restore, whichever counts."""

import asyncio
from typing import Any

import pytest
from support.fake_reads import context, ours

from drengine.actions.action import Absent, Present, Stale
from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError

BACKUP, RESTORE = REGISTRY.actions["hsm.backup"], REGISTRY.actions["hsm.restore"]
TAKEN_MS = 1_795_046_400_000  # 2026-11-19T00:00:00Z
FOLDER = "mhsm-target-20261119000000"
MINUTE_MS = 60_000
TAKEN = {"folder": FOLDER, "taken_ms": TAKEN_MS}
REFUSED = {"last_code": "BadParameter", "intent_at_ms": TAKEN_MS, "sends": 1, "refused": 1}


class World:
    """A target with one backup, whose HSM refuses every restore."""

    def __init__(self, code: str = "BadParameter") -> None:
        self.hsms = self.storage = self
        self.code = code

    async def get(self, *_: str) -> Any:
        return ours()

    def hsm(self, _: str) -> Any:
        return self

    async def key_names(self) -> list[str]:
        return []

    async def list_folders(self, *_: Any) -> list[str]:
        return [FOLDER]

    async def start_restore(self, *_: Any) -> Any:
        raise AzureError("no", status=400, service_code=self.code)


def at(minutes: int, world: World | None = None, **more: Any) -> Any:
    given = {
        "values": {"folder": "mhsm-source-20261118000000", "renewed_by": "renew-backup"},
        "outputs": {"step": {}, "renew-backup": TAKEN},
        **more,
    }
    return context(world or World(), now_ms=TAKEN_MS + minutes * MINUTE_MS, **given)


@pytest.mark.parametrize(("minutes", "expected"), [(24, Present), (26, Absent)])
def test_a_backup_of_before_the_approval_will_do_while_it_is_young(minutes, expected):
    ctx = at(minutes, values={"only_if_old": True}, outputs={"step": {}, "backup-target": TAKEN})
    found = asyncio.run(BACKUP.probe(ctx))
    assert isinstance(found, expected)
    if isinstance(found, Present):
        assert found.outputs == {**TAKEN, "not_needed": found.why}


def test_without_being_told_so_a_backup_is_always_taken():
    ctx = at(1, values={}, outputs={"step": {}, "backup-target": TAKEN})
    assert isinstance(asyncio.run(BACKUP.probe(ctx)), Absent)


@pytest.mark.parametrize(
    ("minutes", "more", "expected"),
    [
        (24, {}, Absent),
        (26, {}, Stale),
        (40, REFUSED, Absent),  # it was waited for
        (61, REFUSED, Stale),
        (45, {**REFUSED, "intent_at_ms": TAKEN_MS + 41 * MINUTE_MS}, Stale),  # waiting didn't help
        (61, {**REFUSED, "refused": 0}, Absent),  # a request of ours may be at work
        (61, {"outputs": {"step": {}}}, Absent),  # a person left the renewal out
        (61, {"values": {"folder": "x"}}, Absent),  # a plan of before
    ],
)
def test_a_backup_that_grew_old_before_the_restore_was_sent_is_taken_anew(minutes, more, expected):
    assert isinstance(asyncio.run(RESTORE.probe(at(minutes, **more))), expected)


@pytest.mark.parametrize(
    ("minutes", "code", "again", "waits_seconds"),
    [
        (10, "BadParameter", True, 20 * 60),
        (31, "BadParameter", True, 60),
        (41, "BadParameter", False, None),
        (10, "", False, None),
    ],
)
def test_a_refused_restore_is_tried_again_until_the_backup_is_old_enough(
    minutes, code, again, waits_seconds
):
    with pytest.raises(AzureError) as refused:
        asyncio.run(RESTORE.start(at(minutes, World(code))))
    assert (refused.value.transient, refused.value.retry_after_seconds) == (again, waits_seconds)
    assert ("retried until 2026-11-19T00:40:00Z" in refused.value.hint) == again


def test_a_refused_restore_is_retried_although_the_container_cannot_be_listed():
    class Unlisted(World):
        async def list_folders(self, *_: Any) -> list[str]:
            raise AzureError("busy", status=503, transient=True)

    with pytest.raises(AzureError) as refused:
        asyncio.run(RESTORE.start(at(10, Unlisted())))
    assert (refused.value.message, refused.value.transient) == ("no", True)
