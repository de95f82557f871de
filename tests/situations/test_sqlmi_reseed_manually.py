"""If Azure refuses the test of the key, the printed procedure reseeds a group that still exists."""

import re
from pathlib import Path

import pytest
from campaigns.estates.incidents.manual_way import follow_procedure
from campaigns.estates.teams import AZ, Teams
from campaigns.reseeding import COPIES, LATE_SECONDS, PRIMARY, protected

from drengine.lab import commands

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.tools(str(AZ)),
    pytest.mark.timeout(900),
]


def test_the_procedure_works_with_az_and_the_stopped_run_continues_after_it():
    with protected(late_heal_drops="nothing") as scene:
        scene.undelete(after_seconds=LATE_SECONDS)
        assert scene.approve_reseeding()
        path = ".*/validateAzureKeyVaultEncryptionKey"
        commands.add_fault(
            scene.lab, kind="status", path=path, status=404, code="NotFound", count=0
        )
        file = re.search(r"Next: cat (\S+)", scene.resume())[1]
        assert scene.deletions() == []

        teams = Teams(scene.lab, ())
        follow_procedure(
            Path(file).read_text(),
            lambda line, _: teams.run_as_operator(line),
            lambda minutes: commands.set_clock(scene.lab, advance_seconds=60 * minutes),
            has_failed_over=False,
        )
        printed = scene.resume()

        assert scene.sent("sql.database.delete") == [f"{PRIMARY}/drengine-key-test", *COPIES]
        assert scene.sent("sql.group.delete") == scene.sent("sql.group.create") == ["contoso-fog"]
        assert scene.statuses() == {"Online"}
        assert "Next: cat" not in printed
