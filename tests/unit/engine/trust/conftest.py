"""Fixtures: a run that waits at a gate, and people with keys."""

import pytest
from support.gated_run import GatedRun, Person


@pytest.fixture
def make_gated_run():
    return GatedRun


@pytest.fixture
def make_person():
    return Person


@pytest.fixture
def gated_run():
    return GatedRun(Person("ada", "security-officer"), Person("bruno", "security-officer"))
