"""What a release left in PostgreSQL opens whole, and so do its campaign, approval and answer files.

A lab's folder has private keys, so none is stored: `test_resumed` opens one that the release built.
"""

import json
import tarfile
from contextlib import closing
from types import SimpleNamespace

import psycopg
import pytest
from replay.promised.comparing import shape_breaches
from replay.promised.fleet_samples import ARCHIVE, READINGS
from replay.promised.program import ROOT, Program
from replay.promised.release import PLACE
from replay.promised.samples import SECRET
from replay.promised.shapes import shape_of
from replay.promised.story import plain_environment

from drengine.engine.trust.trust_folder import read_trust
from drengine.fleet.schedule import read_campaign

WITH_FLEET = sorted(path.parent.name for path in PLACE.glob(f"*/{ARCHIVE}"))
WITH_HOLDS = [release for release in WITH_FLEET if release != "7725837a"]


@pytest.fixture(scope="module", params=WITH_FLEET)
def files(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("fleet")
    with tarfile.open(PLACE / request.param / ARCHIVE) as archive:
        archive.extractall(folder, filter="data")
    return folder


@pytest.fixture(scope="module")
def kept(files, postgres):
    """The release's database, what the release printed of it, and today's code."""
    lines = (files / "database.sql").read_text(encoding="utf-8").splitlines()
    with psycopg.connect(postgres.url) as database:  # lines with a backslash are for psql alone
        database.execute("\n".join(one for one in lines if not one.startswith("\\")).encode())
    env = plain_environment(files) | {
        "DRENGINE_LAB": str(files / "lab"),
        "DRENGINE_HOME": str(files / "home"),
        "DRENGINE_DATABASE": postgres.url,
    }
    with closing(Program(ROOT, files, env)) as program:
        now = {name: program.json(*words) for name, words in READINGS.items()}
        then = json.loads((files / "printed.json").read_bytes())
        yield SimpleNamespace(say=program.json, then=then, now=now)


def test_there_are_samples_of_the_first_release_with_a_fleet():
    assert "7725837a" in WITH_FLEET


def test_no_sample_holds_a_secret(files):
    found = [one for one in files.rglob("*") if one.is_file() and SECRET.search(one.read_bytes())]
    assert found == []


@pytest.mark.parametrize("name", READINGS)
def test_each_result_has_all_members_that_it_had(kept, name):
    assert shape_breaches(shape_of(kept.then[name]), shape_of(kept.now[name])) == []


@pytest.mark.parametrize(
    ("name", "rows", "members"),
    [
        ("runs", "runs", "run class status head"),
        ("fleet", "runs", "run hsm status due submitted_by"),
        ("fleet", "campaigns", "campaign state hsms done failed"),
        ("campaign", "drills", "drill run status tested verdict head approved_by"),
        ("campaign", "history", "what by at"),
    ],
)
def test_runs_and_campaigns_are_as_the_release_left_them(kept, name, rows, members):
    def values(printed):
        return [[row[member] for member in members.split()] for row in printed[name][rows]]

    assert values(kept.now) == values(kept.then) != []


def test_every_journal_verifies_and_is_exported(kept, files):
    for row in kept.then["runs"]["runs"]:
        kept.say("journal", "verify", row["run"])
    (run,) = (row for row in kept.then["runs"]["runs"] if row["status"] == "finished")
    kept.say("journal", "export", run["run"], "--out", files / "export")
    (journal,) = json.loads((files / "export" / "manifest.json").read_bytes())["journals"]
    assert journal["sha256"] == run["head"]["sha256"]


def test_an_approval_that_no_process_has_read_still_counts_and_the_store_takes_more(kept):
    (run,) = (row["run"] for row in kept.then["runs"]["runs"] if row["status"] == "waiting")
    assert not any("approve" in line for line in kept.say("status", run)["next"])
    assert kept.say("pause", run, "--reason", "after the upgrade")["signal"]


def test_a_standing_approval_and_recorded_answers_say_what_they_said(kept):
    for member in ("runbook", "step", "inputs", "by", "until", "lab"):
        assert kept.now["standing"][member] == kept.then["standing"][member]
    assert kept.now["answers"]["compared"] == kept.then["answers"]["compared"] > 0


def test_a_campaign_file_and_a_trust_folder_with_an_address_are_read(files):
    campaign = read_campaign((files / "yearly.yaml").read_text(encoding="utf-8"), "yearly.yaml")
    assert [member.name for member in campaign.members] == ["one", "two"]
    assert "https://recovery.contoso.com" in read_trust(files / "trust").register.addresses


@pytest.mark.parametrize("files", WITH_HOLDS, indirect=True)
def test_a_restore_holds_the_open_runs_again_and_keeps_who_released_one(kept):
    """Loading the samples is a restore of the database, which today's code must notice."""
    holds_then, holds_now = kept.then["fleet"]["holds"], kept.now["fleet"]["holds"]
    (released,) = (hold for hold in holds_then if hold["released_by"])
    assert released in holds_now
    held_now = {hold["name"] for hold in holds_now if not hold["released_by"]}
    assert held_now == {hold["name"] for hold in holds_then}
