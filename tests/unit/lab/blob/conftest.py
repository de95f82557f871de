"""A store with one account and one container, without any server."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from drengine.lab.blob import domain
from drengine.lab.service import resource_id
from drengine.lab.store import Store

ACCOUNT = "contoso-backups"
CONTAINER = "hsm-backups"
NOW_MS = 1_800_000_000_000


class Clock:
    """Time that a test moves."""

    def __init__(self) -> None:
        self.now = NOW_MS

    def __call__(self) -> int:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def store(tmp_path: Path, clock: Clock) -> Iterator[Store]:
    made = Store(tmp_path / "lab.db", clock)
    with made.transaction() as tx:
        account = resource_id("s", "g", "Microsoft.Storage/storageAccounts", ACCOUNT)
        domain.create_account(tx, account, "westeurope")
        domain.create_container(tx, ACCOUNT, CONTAINER)
    yield made
    made.close()
