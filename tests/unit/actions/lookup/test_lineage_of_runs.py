"""The journals of a home say which backups count, after the HSM and its tags are gone."""

import pytest
from campaigns.simulation import standby
from campaigns.simulation.fate import Fate
from campaigns.simulation.scene import FOLDER
from campaigns.simulation.world import Story, simulate
from support.memory_store import MemoryStore

from drengine.engine.state.run import RunStatus
from drengine.estate.hsm.lineage import Lineage, backups_for, lineage_of_tags
from drengine.runs.plans.past_run import past_lineage

pytestmark = pytest.mark.expensive


def recorded(story: Story) -> Lineage:
    store = MemoryStore(story.disk)
    store.put_document(story.plan.run_id, "plan", story.plan.to_json())
    return past_lineage(store, "Target")


def test_after_a_rebuild_the_closing_backup_counts_and_then_the_predecessors():
    story = simulate(0, Fate(0))
    empty, closing = (
        story.state.steps[step].outputs["folder"] for step in ("backup-target", "closing-backup")
    )
    tags = story.cloud.hsms_by_name["target"].new.tags
    for lineage in (recorded(story), lineage_of_tags("target", tags)):
        found = backups_for("target", story.cloud.folders, lineage)
        assert (found.usable, found.set_aside) == ((closing, FOLDER), (empty,))


def test_after_a_takeover_the_standby_has_a_predecessor():
    assert recorded(standby.take_over(0)).names("target") == ["target", "source"]


def test_the_backups_that_a_refresh_takes_of_the_standby_are_restore_points():
    stories = map(standby.refresh, range(20))
    story = next(one for one in stories if one.state.status is RunStatus.FINISHED)
    own = {one for one in story.cloud.folders if one.startswith("mhsm-target-")}
    assert own
    assert recorded(story).restore_points == own
