"""A run that waits at a gate for two signed approvals, in a home of its own."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.gated_run import GatedRun, Person

from drengine.host.home import Home


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return Home(tmp_path / "home", user="olga")


@pytest.fixture
def gated_run(home: Home) -> Iterator[GatedRun]:
    people = (Person(name, "security-officer") for name in ("ada", "bruno"))
    with home.open() as store:
        found = GatedRun(*people, store=store, now=home.clock().now_ms())
        store.put_document(found.chain.run, "approvers", found.register.to_json())
        yield found
