"""An answer gives the same plan as its flag, and wrong answers on the way change nothing."""

import json
import random
import shutil
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.ceremony_people import AtTerminal
from support.without_kit import DOMAIN, GATE, Recover, usual_answers

from drengine.common.times import utc_seconds
from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

# With a role on one container, `recover` can't search for the backups, and must ask.
ESTATE = """
keys: [{name: tde, kty: RSA-HSM, size: 2048, versions: 1}]
groups: []
standalone: [{name: mi, location: westeurope, databases: [db], key: tde}]
roles:
  - {principal: operator, role: Storage Blob Data Reader, scope: backup-container}
  - {principal: operator, role: Reader, scope: /main}
  - {principal: operator, role: Managed HSM contributor, scope: /main}
  - {principal: operator, role: SQL Managed Instance Contributor, scope: /main}
  - {principal: operator, role: Managed Identity Operator, scope: identity}
"""
TWO_REGIONS = """
keys: [{name: tde, kty: RSA-HSM, size: 2048, versions: 1}]
standalone: []
groups:
  - name: fog
    primary: {name: mi-a, location: westeurope, databases: [db], key: tde}
    secondary_name: mi-b
    secondary_location: northeurope
"""
PROMPTS = {
    "sd_file": "Which (folder|file)",
    "backup": "backup: ",
    "container_url": "container_url: ",
    "location": "location: ",
}
"""In the order of the menu that changes an input."""

NONSENSE = ("?", "99", "~Downloads", r"C:\no\such", "'", "ä ö", "%s${x}", "x" * 300)


@pytest.fixture(scope="module")
def loss(tmp_path_factory):
    """A purged HSM, and the right value of each input."""
    folder = tmp_path_factory.mktemp("answers")
    (folder / "estate.yaml").write_text(ESTATE)
    (folder / "the safe").mkdir()
    home = folder / "lab"
    lab = commands.up_from_file(home, folder / "estate.yaml", skips_waits=True)
    try:
        values = {
            "sd_file": str(shutil.copy(lab["security_domain"]["file"], folder / "the safe/sd")),
            "backup": lab["backup"]["folder"],
            "container_url": "https://{account}.blob.core.windows.net/{container}".format(
                **lab["storage"]
            ),
            "location": "westeurope",
        }
        inventory = folder / "inventory.json"
        options = ("--hsm", lab["source_hsm"]["name"], "--container-url", values["container_url"])
        with AtTerminal(commands.env(home), "inventory", *options, "--out", inventory) as taking:
            assert taking.finish() == 0, taking.said
        commands.disaster(home, "purge")
        yield SimpleNamespace(home=home, lab=lab, values=values, inventory=inventory)
    finally:
        commands.down(home)


def plan(loss, folder, answers, *flags):
    """Return the saved plan's root, and the screen. Each list of answers must be used up."""
    usual = {"have a kit": ["n"], "Which HSM": [""], "incident begin": "", "Start option": ["n"]}
    answers = usual | answers
    with Recover(commands.env(loss.home), folder, answers, *flags) as recover:
        assert recover.finish() == 0, recover.said
    assert not any(answers.values()), recover.said
    root = json.loads((folder / "plan.json").read_bytes())["root"]
    (folder / "plan.json").unlink()
    return root, recover.said


def as_flags(values):
    return [f"--input={name}={value}" for name, value in values.items()]


def list_answers(rng, right, *wrong):
    """Return random mistakes, and then the right answer."""
    mistakes = [*rng.sample(NONSENSE, 4), *wrong]
    rng.shuffle(mistakes)
    return [*mistakes, right]


def paste(rng, name, value):
    """Return one of the forms in which people paste a value."""
    forms = {
        "sd_file": [value.replace(" ", r"\ "), str(Path(value).parent), f'"{value}"'],
        "backup": [f"{value}/", f" '{value}' "],
        "container_url": [f"{value}/?sv=1&sig=SECRET"],
        "location": ["West Europe", '"WESTEUROPE"'],
    }
    return rng.choice(forms[name])


@pytest.mark.parametrize("seed", [1])
def test_an_input_gives_the_same_plan_whether_it_is_found_given_or_typed(loss, tmp_path, seed):
    rng = random.Random(seed)
    files = ("--files", loss.inventory, "--files", Path(loss.values["sd_file"]).parent)
    from_files, screen = plan(loss, tmp_path, {}, *files)
    from_flags, _ = plan(loss, tmp_path, {}, *files, *as_flags(loss.values))
    answers = {PROMPTS[name]: [paste(rng, name, value)] for name, value in loss.values.items()}
    answers["Start option"] = [*"ccccn"]
    answers["input to change"] = rng.sample("1234", 4)
    # Start with other values, so that an answer that is ignored shows.
    copy = shutil.copy(loss.values["sd_file"], tmp_path / "copy")
    others = {"sd_file": copy, "backup": "latest", "location": "northeurope"}
    from_answers, _ = plan(loss, tmp_path, answers, *files, *as_flags(others))

    assert from_answers == from_flags == from_files
    before_start = " ".join(screen.partition("Start option")[0].split())
    assert Path(loss.values["sd_file"]).name in before_start
    assert loss.values["backup"] in before_start


@pytest.mark.parametrize("seed", [1, 2])
def test_wrong_answers_are_asked_again_and_lose_or_change_nothing(loss, tmp_path, seed):
    rng = random.Random(seed)
    (tmp_path / "cut.json").write_text('{"EncData": {')
    plausible = {
        "sd_file": [str(tmp_path), "cut.json"],
        "backup": ["mhsm-another-2026010100000000"],
        "container_url": [loss.values["container_url"] + "x"],
        "location": ["westeurop"],
    }

    after_mistakes = partial(list_answers, rng)
    answers = {
        PROMPTS[name]: after_mistakes(paste(rng, name, value), *plausible[name])
        for name, value in loss.values.items()
    }
    answers[PROMPTS["container_url"]].insert(0, "")
    answers["needs an answer"] = ["", rng.choice(NONSENSE)]
    answers["have a kit"] = [*after_mistakes("y", ""), "y", "n"]
    answers["kit's address, or"] = ["", r"D:\kit", *NONSENSE, ""]
    answers["Which HSM"] = after_mistakes("")
    answers["Start option"] = [*after_mistakes("c"), "n"]
    answers["input to change"] = after_mistakes("2")
    earlier_requests = len(commands.log(loss.home))
    from_answers, screen = plan(loss, tmp_path, answers)

    assert from_answers == plan(loss, tmp_path, {}, *as_flags(loss.values))[0]
    assert from_answers["inputs"]["storage_identity"] == loss.lab["identity"]["id"]
    assert "/mnt/d/kit" in screen
    next_command = screen.rpartition("Next: ")[2]
    assert loss.values["container_url"] in next_command
    assert "SECRET" not in next_command
    requests = commands.log(loss.home)[earlier_requests:]
    assert {row["method"] for row in requests}.isdisjoint({"PUT", "PATCH", "DELETE"})
    posts = [row for row in requests if row["method"] == "POST" and row["effect"]]
    assert {row["host"] for row in posts} == {"login.microsoftonline.com"}


def test_a_script_gets_an_input_error_for_a_missing_input(loss, tmp_path):
    flags = ("--hsm", loss.lab["source_hsm"]["name"], "-o", "json")
    with Recover(commands.env(loss.home), tmp_path, {}, *flags) as recover:
        assert recover.finish() == 3
    assert '"InputError"' in recover.said


@pytest.mark.long
def test_the_region_time_and_journal_folder_are_asked_again_after_mistakes(tmp_path):
    after_mistakes = partial(list_answers, random.Random(1))
    (tmp_path / "estate.yaml").write_text(TWO_REGIONS)
    home, share = tmp_path / "lab", tmp_path / "share"
    lab = commands.up_from_file(home, tmp_path / "estate.yaml", skips_waits=True)
    flags = ("--hsm", lab["source_hsm"]["name"], "--files", lab["security_domain"]["file"])

    def start(machine, answers):
        usual = usual_answers([], "northeurope")
        del usual[GATE]
        usual[DOMAIN] = "1"
        env = {**commands.env(home), "DRENGINE_HOME": str(tmp_path / machine)}
        with Recover(env, tmp_path, usual | answers, *flags) as recover:
            recover.expect(GATE)
        assert not any(answers.values()), recover.said
        return recover.said

    try:
        now = utc_seconds(commands.set_clock(home, advance_seconds=3600)["now_ms"])
        commands.disaster(home, "region-lost")
        answers = {
            "longer than you can wait": after_mistakes("y"),
            "lost, too": after_mistakes("y"),
            "When did the incident begin": after_mistakes(now, "2020-01-01T00:00:00Z"),
            "Folder on another host": ["~Downloads", r"C:\no\such", "x" * 300, str(share)],
        }
        right_answers = {prompt: typed[-1:] for prompt, typed in answers.items()}
        start("first", answers)
        (copy,) = share.glob("r-*")
        assert f"journal import {copy}" in start("second", right_answers)
    finally:
        commands.down(home)
