"""Check the instructions with real OpenTofu: `python -m campaigns.terraform --tools PREFIX`."""

import argparse
import json
import sys
import tempfile
from pathlib import Path
from typing import Any

from campaigns.terraform import follow, story
from campaigns.terraform.place import Failed, Place
from drengine.actions.follow_up.code_changes import LOCAL_ROLE, PROTECTOR
from drengine.drills.processes import raise_on_termination
from drengine.lab import commands

_HASHED_NAMES = (LOCAL_ROLE,)
"""The module computes their GUIDs from the HSM's name, and the backup restores the old ones."""


def main() -> int:
    """Return 1 if the plan after the instructions would do harm."""
    parser = argparse.ArgumentParser(prog="python -m campaigns.terraform", description=__doc__)
    parser.add_argument("--tools", type=Path, required=True, help="has bin/tofu and plugins/")
    parser.add_argument("--keep", type=Path, help="a new folder that keeps lab, code and log")
    options = parser.parse_args()
    if options.keep and options.keep.exists():
        parser.error(f"{options.keep} exists already; choose another folder for --keep")
    with (
        raise_on_termination(),
        tempfile.TemporaryDirectory(prefix="drengine-terraform-") as temporary,
    ):
        folder = options.keep.resolve() if options.keep else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "estate.json").write_text(json.dumps(story.ESTATE))
        lab = commands.up_from_file(
            folder / "lab", folder / "estate.json", fast=True, ends_with_caller=True
        )
        try:
            _play(Place(folder, options.tools.resolve(), lab))
        except Failed as error:
            print(f"FAULT: {error}")
            return 1
        finally:
            commands.down(folder / "lab")
    return 0


def _play(place: Place) -> None:
    print("Applying the module; the provider waits some minutes for the lock", flush=True)
    story.apply(place)
    print("Losing and recovering the HSM", flush=True)
    recovery = story.lose_and_recover(place)
    print("Protecting it again", flush=True)
    hand_back(place, story.protect_again(place, recovery))
    print("Applying the last plan; then drengine must do without its tags", flush=True)
    _apply(place)
    _without_tags(place, recovery)


def hand_back(place: Place, instructions: str) -> None:
    """Follow the instructions, first by editing the module and then without editing it."""
    (place.folder / "instructions.md").write_text(instructions)
    steps, module_step = follow.split(instructions)
    resources = place.tofu("show", "-json").count('"mode":"managed"')
    follow.run_commands(place, steps)
    (place.code / "imports.tf").write_text(follow.imports(steps))
    variables_file = place.code / "terraform.tfvars.json"
    variables = json.loads(variables_file.read_text())
    inputs = follow.with_inputs(variables["hsm"], module_step)

    # Whoever edits the module changes only the inputs that the pasted arguments stand for.
    renamed = {**variables["hsm"], "name": inputs["name"], "location": inputs["location"]}
    variables_file.write_text(json.dumps({**variables, "hsm": renamed}))
    module = place.code / ".terraform/modules/hsm/main.tf"
    original = module.read_text()
    module.write_text(follow.edited(original, steps, keeps_references=False))
    _check_plan(place, "edited, with literal values", resources)
    module.write_text(follow.edited(original, steps, keeps_references=True))
    _check_plan(place, "edited, with references", resources)

    module.write_text(original)
    variables_file.write_text(json.dumps({**variables, "hsm": inputs}))
    _check_plan(place, "not edited, inputs only", resources, unavoidable=_HASHED_NAMES)
    follow.install_overrides(place, module_step)
    _check_plan(place, "not edited, inputs and override file", resources)


def _check_plan(
    place: Place, title: str, resources: int, unavoidable: tuple[str, ...] = ()
) -> None:
    """Require a plan that has all resources, and at most updates those that are no protector."""
    shown = place.tofu("plan", "-out=after.tfplan")
    changes = json.loads(place.tofu("show", "-json", "after.tfplan"))["resource_changes"]
    harmful = [
        f"{change['address']}: {', '.join(change['change']['actions'])}"
        for change in changes
        if _is_harmful(change) and change["type"] not in unavoidable
    ]
    if harmful or len(changes) != resources:
        raise Failed("\n".join((title, shown, *harmful)))
    summary = next(line for line in shown.splitlines() if line.startswith("Plan:"))
    print(f"Module {title}: {summary}", flush=True)


def _is_harmful(change: dict[str, Any]) -> bool:
    actions = change["change"]["actions"]
    if actions == ["update"]:
        return change["type"] == PROTECTOR
    return actions != ["no-op"]


def _apply(place: Place) -> None:
    tags = place.rest("GET", story.hsm_path(place))["tags"]
    place.tofu("apply", "after.tfplan")
    place.tofu("plan", "-detailed-exitcode")  # ends with 2 if anything is left to change
    if place.rest("GET", story.hsm_path(place))["tags"] != tags:
        raise Failed("the apply has changed the HSM's tags")


def _without_tags(place: Place, recovery: str) -> None:
    """Remove drengine's tags, as a module does for a team that skips the instructions' step."""
    place.rest("PATCH", story.hsm_path(place), {"tags": {"cost-center": "4711"}})
    if "terraform state rm" in story.protect_again(place, recovery):
        raise Failed("the next instructions remove what is imported already")
    backup = story.backup_for_next_loss(place)
    if story.NEW not in backup:
        raise Failed(f"the next recovery would restore {backup}")
    print(f"Without the tags, the follow-up run ends; the next recovery restores {backup}")


if __name__ == "__main__":
    sys.exit(main())
