"""A lab, a database and a broker for the tests of workers."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
from campaigns.faults.stage import SMALL
from campaigns.fleet.stage import Stage, stage
from support.brokers import Broker, NoBroker, RabbitMQ, Redis

from drengine.lab import commands


@pytest.fixture(params=[Redis, RabbitMQ])
def fleet(request, postgres) -> Iterator[Stage]:
    """A stage without workers, with each broker."""
    kind: type[Broker] = request.param
    with ExitStack() as ends:
        folder = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="fleet-")))
        try:
            broker = ends.enter_context(kind(folder / "broker"))
        except NoBroker as why:
            pytest.skip(str(why))
        commands.up(
            folder / "lab",
            estate=replace(SMALL, hsms=2),
            fast=True,
            speed=60.0,
            ends_with_caller=True,
        )
        ends.callback(commands.down, folder / "lab")
        yield ends.enter_context(stage(folder / "lab", folder, postgres.url, broker))
