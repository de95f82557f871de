"""A decision that is signed on another machine, without the command line."""

from __future__ import annotations

import pytest

from drengine.common.errors import InputFileError
from drengine.engine.state.records import RecordType as R
from drengine.host.home import Home
from drengine.runs.decisions.approve import GateAnswer
from drengine.runs.decisions.offline import export_request, read_request, read_signed, sign_request
from drengine.runs.decisions.question import read_question
from drengine.runs.decisions.signed import submit_signed
from drengine.runs.decisions.submit import ActingPerson


@pytest.fixture
def request_file(home, place, tmp_path):
    question = read_question(Home(place.store.home), place.store, place.chain.run, "agree")
    export_request(home, place.store, question, tmp_path / "request.json")
    return tmp_path / "request.json"


def test_a_signed_request_file_counts_once(home, place, request_file, tmp_path):
    request, out = read_request(request_file), tmp_path / "signed.json"
    assert request.asked == place.asked()
    answer = GateAnswer("approve", ActingPerson("ada", "security-officer"))
    now_ms = place.clock.now
    sign_request(request, answer, place.people[0].signer, out, at_ms=now_ms, valid_ms=3_600_000)
    first = submit_signed(home, place.store, *read_signed(out))
    assert (first.why, first.is_repeated) == ("", False)
    assert place.record_signals().type is R.GATE_APPROVED
    assert submit_signed(home, place.store, *read_signed(out)).is_repeated
    place.record_signals()
    assert place.gate.approvers == ("approver:ada",)


def test_a_request_file_with_another_question_is_refused(request_file):
    request_file.write_text(request_file.read_text().replace("Shall it be?", "Only a test?"))
    with pytest.raises(InputFileError, match="not the request of the gate"):
        read_request(request_file)
