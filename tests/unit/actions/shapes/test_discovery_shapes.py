"""Every shipped discovery declares its shape, and its readers get that same type."""

import json
from dataclasses import fields
from typing import Any, is_typeddict

import pytest

from drengine.actions.follow_up.restore_resources import KINDS
from drengine.actions.registry import CATALOGUE
from drengine.actions.shapes.consumers import SwitchedConsumer
from drengine.actions.shapes.plan import Discovered
from drengine.actions.shapes.recovery import ChangedKinds
from drengine.actions.shapes.reseed import RecordedPair
from drengine.actions.sql.lost_copies import Pair
from drengine.cli.runbooks.explain import explain_command
from drengine.common.errors import InputError
from drengine.estate.azure_resources import Consumer
from drengine.estate.hsm.private_endpoints import Endpoint
from drengine.estate.inventory import EndpointEntry
from drengine.runbook.types.known_inputs import KNOWN_DISCOVERIES
from drengine.runbook.types.shape_members import element_of, members_of, walk_members


@pytest.mark.parametrize("source", sorted(CATALOGUE.discoveries))
def test_a_discovery_returns_the_shape_that_its_readers_get(source):
    shape = CATALOGUE.discovery_shapes[source]()
    assert is_typeddict(element_of(shape) or shape)
    assert shape == members_of(Discovered)[KNOWN_DISCOVERIES[source]].shape
    assert [path for path, member in walk_members(shape) if member.shape is Any] == []


def test_readers_get_no_result_that_no_discovery_returns():
    assert members_of(Discovered).keys() == set(KNOWN_DISCOVERIES.values())


@pytest.mark.parametrize(
    ("shape", "written"),
    [
        (RecordedPair, [field.name for field in fields(Pair)]),
        (EndpointEntry, [field.name for field in fields(Endpoint)]),
        (SwitchedConsumer, [*Consumer(*[""] * 7).to_json(), "keys", "dropped", "is_revalidated"]),
        (ChangedKinds, KINDS),
    ],
)
def test_a_shape_that_its_producer_casts_to_has_the_members_that_are_written(shape, written):
    assert members_of(shape).keys() == set(written)


def explain(capsys, topic, output_format="text"):
    assert explain_command.callback(words=(topic,), output_format=output_format) == 0
    return capsys.readouterr().out


def test_explain_lists_the_members_of_a_discovery_as_a_runbook_writes_them(capsys):
    lines = [line.strip() for line in explain(capsys, "sqlmi.groups").splitlines()]
    moves = lines.index("plan.groups[0].members[0].protector.moves (bool)")
    assert lines[moves + 1] == "whether it is a key of the HSM, and so is to be switched."
    assert "plan.groups[0].unread (string, may be absent)" in lines
    assert "plan.groups[0].failover_group (object or null)" in lines


def test_explain_lists_every_discovery_with_its_members_as_json(capsys):
    listed = json.loads(explain(capsys, "discoveries", "json"))["discoveries"]
    by_source = {discovery["source"]: discovery for discovery in listed}
    assert by_source.keys() == CATALOGUE.discoveries.keys()
    assert all(discovery["title"] for discovery in listed)
    assert by_source["hsm.policies"]["members"][1] == {
        "path": "plan.policy.required_by",
        "type": "list of string",
        "optional": False,
        "description": "the ids of the assignments that require it.",
    }


def test_explain_suggests_a_discovery_for_a_misspelled_one(capsys):
    with pytest.raises(InputError, match=r"did you mean 'hsm\.network'"):
        explain(capsys, "hsm.netwrk")
