"""A colleague with the previous release approves a run that has noted an undelete by hand."""

import tempfile
from contextlib import closing
from copy import copy
from pathlib import Path

import pytest
from replay.promised.kit_story import FIRST_GATE, UNLOCK, told_with_a_kit
from replay.promised.program import ROOT, Program
from replay.promised.release import NEWEST, released_code, why_not
from replay.promised.story import SOURCE
from support.lab_keys import ask_arm_as

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]


def undelete_by_hand(story):
    lab = story.lab
    group = f"/subscriptions/{lab['subscription']}/resourceGroups/{lab['resource_group']}"
    path = f"{group}/providers/Microsoft.KeyVault/managedHSMs/{SOURCE}?api-version=2024-11-01"
    body = {
        "location": "westeurope",
        "sku": {"family": "B", "name": "Standard_B1"},
        "properties": {"tenantId": lab["tenant"], "createMode": "Recover"},
    }
    ask_arm_as(story.folder / "lab", "", "PUT", path, body)


@pytest.mark.long
def test_an_older_release_approves_after_an_undelete_by_hand_and_the_evidence_verifies():
    if reason := why_not(NEWEST):
        pytest.skip(reason)
    with (
        tempfile.TemporaryDirectory(prefix="older-") as folder,
        released_code(NEWEST) as root,
        told_with_a_kit(ROOT, Path(folder)) as story,
        closing(Program(root, story.folder, story.program.environment)) as older,
        closing(Program(ROOT, story.folder, story.program.environment)) as olga,
    ):
        laptop = copy(story)
        laptop.program = older
        story.create_kit()
        story.check()
        story.set_speed(1)
        story.program.json("lab", "disaster", "hsm-deleted")
        olga.start("recover", "--start", *UNLOCK, env=story._environment_of("olga"))
        while not (request := laptop.requests("ines").get(FIRST_GATE)):
            assert not olga.has_ended(within_seconds=1)
        undelete_by_hand(story)
        story.program.json("lab", "clock", "--advance", 360)
        run = request["run"]
        while not story.say("ivan", "status", run)["outside_work"]:  # in the kit's copy
            assert not olga.has_ended(within_seconds=1)
        story.program.json("lab", "clock", "--advance", 1800)

        assert laptop.say("ines", "status", run)["status"] == "waiting"
        laptop.approve("ines", request)
        story.set_speed()
        while not olga.has_ended(within_seconds=1):
            for later in laptop.requests("ines").values():
                laptop._approve_if_still_open("ines", later)
        result, _ = olga.final_result()

        (work,) = result["outside_work"]
        assert (result["verdict"], work["before_approval"]) == ("recovered", True)
        assert work["caller"] == story.lab["object_id"]
        assert result["evidence"][run], "it was sealed and verified"
        assert story.count_effects(["hsm.recover"]) == {"hsm.recover": 1}
