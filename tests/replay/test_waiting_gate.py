"""A gate that has waited since a release is shown, and signed with its own digest.

`test_resumed` approves such gates, and drives their runs to the end.
"""

from replay.promised.release import PLACE
from replay.promised.samples import unpack
from replay.promised.story import GATE
from support.snapshots import PIPE, screen_text

from drengine.cli.decisions.request_text import render_request
from drengine.engine.journal.sqlite import SqliteStore
from drengine.runs.decisions.offline import parse_request, request_document
from drengine.runs.decisions.question import StepQuestion
from drengine.runs.status.view import read_run

RUN = "r-ce6bdb9bd940"


def test_a_request_without_an_overview_keeps_its_digest_and_gets_an_unsigned_deadline(tmp_path):
    with SqliteStore(unpack(PLACE / "28010a17", tmp_path) / "waiting") as store:
        question = StepQuestion(read_run(store, RUN), RUN, GATE)
        request = parse_request(request_document(question, store), "the request")
    assert request.asked.digest == question.request["digest"]
    screen = screen_text(render_request(request, PIPE, question.describe_present()))
    signed, _, unsigned = screen.partition("Info only")
    assert ("deadline" in signed.lower(), "deadline" in unsigned.lower()) == (False, True)
    assert request.asked.facts["restore-blob"]["sha256"] in signed
    assert "can't be undone" in signed
    assert all(warning in signed for warning in request.screen.warnings)
