"""Report, seal and verify a run through `evidence.operations`, without the command line."""

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan

from drengine.common.errors import InputError, UsageError
from drengine.common.times import DAY_MS
from drengine.engine.state.notes import SEALED
from drengine.estate.recovery.outcome import Verdict
from drengine.evidence.operations.verify import verify
from drengine.host.home import Home
from drengine.host.reporter import SILENT
from drengine.protect.period.read_events import EventReader
from drengine.protect.readiness.assess import ReadinessRequest, assess_readiness
from drengine.recover.incident.index import open_index
from drengine.runs.reports.report import write_report
from drengine.runs.reports.seal import SealOptions, seal

pytestmark = pytest.mark.expensive


@pytest.fixture
def home(tmp_path):
    return Home(tmp_path / "home", user="ada")


@pytest.fixture
def run(home, signers):
    with home.open() as store:
        return recovery_stories.recover(Story(store, make_plan(), cast=signers)).run


def test_a_report_verifies_but_not_as_a_sealed_bundle(home, run, signers, tmp_path):
    folder = write_report(home, run, tmp_path / "evidence")
    report = verify(folder)
    assert (report.problems, report.facts.verdict) == ((), Verdict.RECOVERED)
    assert len(verify(folder, signers.trust).problems) == 1


def test_a_sealed_run_is_marked_and_verifies_only_with_a_trust_folder(home, run, signers, tmp_path):
    folder = seal(home, run, signers.sealer, tmp_path / run, SealOptions())
    assert verify(folder, signers.trust).problems == ()
    with home.open() as store:
        assert store.get_document(run, SEALED) == {"by": "operator:ada"}
    with pytest.raises(UsageError):
        verify(folder)


def test_a_recovery_is_in_the_trends_but_is_no_readiness_check(home, run):
    with open_index(home) as index:
        reader = EventReader(home, index, SILENT)
        rows = [event.row for event in reader.read(reader.list_events())]
    assert [(row.run, row.verdict) for row in rows] == [(run, "recovered")]
    with pytest.raises(InputError):
        assess_readiness(home, ReadinessRequest(DAY_MS, DAY_MS))
