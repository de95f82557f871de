"""A decision that is signed on another machine, without the command line."""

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
def request_file(home, gated_run, tmp_path):
    question = read_question(
        Home(gated_run.store.home), gated_run.store, gated_run.chain.run, "agree"
    )
    export_request(home, gated_run.store, question, tmp_path / "request.json")
    return tmp_path / "request.json"


def test_a_signed_request_file_counts_once(home, gated_run, request_file, tmp_path):
    request, out = read_request(request_file), tmp_path / "signed.json"
    assert request.asked == gated_run.asked()
    answer = GateAnswer("approve", ActingPerson("ada", "security-officer"))
    now_ms = gated_run.clock.now
    sign_request(request, answer, gated_run.people[0].signer, out, at_ms=now_ms, valid_ms=3_600_000)
    first = submit_signed(home, gated_run.store, *read_signed(out))
    assert (first.why, first.is_repeated) == ("", False)
    assert gated_run.record_signals().type is R.GATE_APPROVED
    assert submit_signed(home, gated_run.store, *read_signed(out)).is_repeated
    gated_run.record_signals()
    assert gated_run.gate.approvers == ("approver:ada",)


def test_a_request_file_with_another_question_is_refused(request_file):
    request_file.write_text(request_file.read_text().replace("Shall it be?", "Only a test?"))
    with pytest.raises(InputFileError, match="not the request of the gate"):
        read_request(request_file)
