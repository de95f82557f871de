"""Without an inventory the use of keys is proved, and nothing is claimed of those that may lack."""

import pytest

from drengine.engine.state.run import StepStatus
from drengine.estate.recovery.outcome import Holds
from drengine.evidence.facts.proofs import ProofStep, key_criteria
from drengine.evidence.facts.trace import StepTrace


@pytest.mark.parametrize(("without", "all_there"), [(True, Holds.NOT_ASKED), (False, Holds.YES)])
def test_only_an_inventory_shows_that_every_key_is_there(without, all_there):
    key = {"name": "tde", "version": "1", "kty": "RSA-HSM", "status": "present"}
    evidence = {"keys": [{**key, "canary": "unwrapped"}], "without_inventory": without}
    trace = StepTrace()
    trace.evidence = evidence
    same, works = key_criteria([ProofStep(StepStatus.SUCCEEDED, trace)])
    assert (same.holds, works.holds) == (all_there, Holds.YES)
