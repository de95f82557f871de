"""Each shipped gate shows at a terminal the risks that it shows in a pipe.

The situations check real requests; see `support/gate_risks.py`.
"""

from pathlib import Path

import pytest
from support.gate_facts import CONTEXT, USUAL, shipped_gates
from support.gate_risks import list_hidden_risks, name_tests

from drengine.drills.situations import SITUATIONS
from drengine.runbook.types.findings import warn

GATES = dict(shipped_gates())
TESTS = Path(__file__).parents[2]


def test_the_test_in_which_a_gate_must_ask_exists():
    files = [*TESTS.glob("situations/*.py"), *TESTS.glob("lab/ceremony/*.py")]
    source = "".join(path.read_text() for path in files)
    for gate, test in name_tests().items():
        name, _, runbook = test.removesuffix("]").partition("[")
        assert f"def {name}" in source, gate
        assert not runbook or runbook in SITUATIONS, gate


@pytest.mark.parametrize("gate", GATES)
def test_a_terminal_hides_no_risk_in_the_facts_of_a_gate(gate):
    facts = {name: USUAL[name] for name in GATES[gate].get("facts", ())}
    assert list(list_hidden_risks({"step": "go", "facts": facts, "context": CONTEXT})) == []


@pytest.mark.parametrize("advice", ["It may regain access.", "Its writes are lost."])
def test_a_risk_that_is_only_in_the_advice_of_a_shortened_warning_is_found(advice):
    finding = warn("rule", "the run leaves out mi-b", advice)

    def hides(warning):
        return any(list_hidden_risks({"step": "go", "facts": {}, "findings": [warning.to_json()]}))

    assert (hides(finding), hides(finding.in_short())) == (False, True)
