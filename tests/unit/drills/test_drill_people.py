"""Simulated approvers answer what a run asks now, and stumble over nothing that it asked before."""

import pytest
from support.gated_run import GatedRun, Person

from drengine.common.errors import GuardError
from drengine.drills.people import PlayedPeople
from drengine.engine.state.records import RecordType as R
from drengine.runbook.types.runbook import RunClass
from drengine.runs.status.view import read_run


def test_a_gate_that_asked_anew_meanwhile_ends_no_drill(tmp_path):
    place = GatedRun(Person("ada", "security-officer"), run_class=RunClass.DRILL)
    people = PlayedPeople(place.store, {}, {}, tmp_path)
    asked = read_run(place.store, place.chain.run)
    with pytest.raises(GuardError, match="only signed decisions"):
        people.answer(asked)
    place.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "facts changed"})
    place.ask()
    PlayedPeople(place.store, {}, {}, tmp_path).answer(asked)
    assert not place.store.peek_signals(place.chain.run)


@pytest.mark.parametrize(
    ("required", "custodians", "numbers"), [(2, 3, [1, 3]), (3, 3, [1, 2, 3]), (3, 5, [1, 4, 5])]
)
def test_a_ceremony_names_the_custodians_whose_keys_it_uses(
    tmp_path, required, custodians, numbers
):
    lab = {"security_domain": {"required": required, "keys": ["key"] * custodians}}
    assert PlayedPeople(None, lab, {}, tmp_path)._quorum() == numbers
