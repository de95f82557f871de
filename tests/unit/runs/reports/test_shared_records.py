"""Corrective actions and additions reach every machine of a kit, and no other kit."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass, replace

import pytest
from replay.promised.release import NEWEST, released_code, why_not
from support import launcher
from support.journal_story import Story, make_plan
from support.kit_changes import add, change_people, opened, revoke
from support.kits import Site, public_key, signer

from drengine.common.errors import InputError, UsageError
from drengine.common.times import DAY_MS, utc_text
from drengine.evidence import corrective_actions_store as stored
from drengine.evidence.entries import Entry, EntryKind
from drengine.kit.format.members import remove
from drengine.kit.identity import Identity, save_identity
from drengine.kit.options import KitOptions
from drengine.runs.drive.options import KitAccess
from drengine.runs.reports.corrective_actions import (
    NewAction,
    add_action,
    add_to_record,
    list_actions,
    set_statuses,
)
from drengine.runs.reports.report import actions_document
from drengine.runs.reports.shared_records import read_team_actions, share_records
from drengine.runs.reports.signed_entries import carry_actions, put_entries, read_kit_entries

pytestmark = pytest.mark.expensive

LONG_AGO = "2025-01-10T08:00:00.000Z"
RELEASED_FILE = {
    "schema": "drengine/actions/v1",
    "actions": [
        {"id": "CA-1", "title": "Old", "owner": "ada", "due": "", "run": "", "lesson": "slow"}
        | {
            "status": "closed",
            "history": [
                {"at": LONG_AGO, "status": "open", "note": ""},
                {"at": LONG_AGO, "status": "closed", "note": "done"},
            ],
        }
    ],
    "reviews": [],
}
"""A `corrective.json` of 0.10.0, which recorded no person."""


@dataclass
class Machine:
    """One person's state directory. Each method does what a command does."""

    site: Site
    name: str
    has_passphrase: bool = True
    keys_opened: int = 0

    def __post_init__(self):
        self.home = self.site.home(self.name)
        save_identity(self.home, Identity(self.name, "p256", "", public_key(self.name).public))
        self.share()

    def _open_key(self, identity):
        self.keys_opened += 1
        if not self.has_passphrase:
            raise UsageError("your key needs a passphrase")
        return signer(identity.name)

    @contextmanager
    def command(self):
        access = KitAccess(KitOptions(), self._open_key, None)
        with opened(self.site, self.name, words=self.site.words) as kit:
            share_records(kit, access, kit.reporter)
            yield kit
            share_records(kit, access, kit.reporter)

    def share(self):
        with self.command() as kit:
            pass
        return kit.reporter.text

    def add(self, title, run=None):
        with self.command() as kit:
            return add_action(self.home, NewAction(title, "ada"), run, kit)["id"]

    def set(self, name, status, note="why"):
        with self.command() as kit:
            set_statuses(self.home, [name], status, note, (), None, kit=kit)

    def rows(self):
        with self.command() as kit:
            return list_actions(self.home, include_closed=True, kit=kit)

    def states(self):
        return {row["title"]: row["status"] for row in self.rows()}

    def plan_run(self, kit_id, target="new", start_ms=None):
        plan = make_plan(target_hsm=target)
        kit = {"kit": {"id": kit_id}} if kit_id else {}
        plan = replace(plan, summary={**plan.summary, **kit})
        with self.home.open() as store:
            return Story(store, plan, start=start_ms or self.now_ms).create().run

    @property
    def now_ms(self):
        return self.home.clock().now_ms()


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    site.change(add("sam", "operator"))
    site.change(add("ines", "approver"))
    return site


@pytest.fixture
def olga(site):
    return Machine(site, "olga")


@pytest.fixture
def sam(site):
    return Machine(site, "sam")


@contextmanager
def outage(site):
    away = site.root.rename(site.root.with_name("away"))
    yield
    away.rename(site.root)


def kit_id(site):
    return site.chain[-1].kit_id


def published(site):
    with site.open(words=site.words) as kit:
        return [entry.fields for entry in read_kit_entries(kit).entries]


def second_kit(site):
    """Return another kit, whose people have the state directories of `site`."""
    other = Site(site.folder / "other")
    other.home = site.home
    return other


def test_a_second_operator_closes_the_first_ones_action_and_both_see_who_did_what(olga, sam):
    assert (olga.add("First"), sam.add("Second")) == ("CA-1", "CA-2")
    sam.set("ca-1", "closed", "moved")
    assert olga.rows() == sam.rows()
    history = olga.rows()[0]["history"]
    assert [(row["status"], row["by"], row["signed_by"], row["note"]) for row in history] == [
        ("open", "olga", "olga", ""),
        ("closed", "sam", "sam", "moved"),
    ]


def test_two_actions_that_got_one_id_in_an_outage_are_kept_and_closed_apart(site, olga, sam):
    with outage(site):
        assert (olga.add("Hers"), sam.add("His")) == ("CA-1", "CA-1")
    olga.share(), sam.share()
    assert olga.rows() == sam.rows()
    assert [row["id"] for row in sam.rows()] == ["CA-1", "CA-1"]
    with pytest.raises(InputError) as refusal:
        sam.set("CA-1", "closed")
    his = next(row["name"] for row in sam.rows() if row["title"] == "His")
    assert his in refusal.value.hint
    olga.set(his, "closed")
    assert sam.states() == {"Hers": "open", "His": "closed"}
    assert sam.add("Third") == "CA-2"


def test_two_changes_in_an_outage_are_both_kept_and_give_one_state(site, olga, sam):
    olga.add("Mend"), sam.share()
    with outage(site):
        olga.set("CA-1", "closed")
        sam.set("CA-1", "in progress")
    olga.share(), sam.share()
    assert olga.rows() == sam.rows()
    assert len(olga.rows()[0]["history"]) == 3


def test_a_change_follows_one_from_a_clock_that_is_ahead_and_keeps_its_own_time(olga, sam):
    olga.add("Mend")
    next_year = utc_text(olga.now_ms + 365 * DAY_MS)
    stored.change_action(olga.home.folder, "CA-1", "closed", "done", next_year, by="olga")
    olga.share()
    sam.set("CA-1", "open")
    (row,) = olga.rows()
    assert (row["status"], row["history"][-1]["at"] < next_year) == ("open", True)


def test_a_closure_outlasts_its_operators_leaving(site, olga, sam):
    sam.add("Mend")
    sam.set("CA-1", "closed")
    site.change(change_people(remove, "sam", sam.now_ms + 1000))
    assert olga.states() == {"Mend": "closed"}


def test_a_revoked_keys_action_stays_and_its_closure_does_not_count(site, olga, sam):
    sam.add("Mend")
    sam.set("CA-1", "closed")
    assert olga.states() == {"Mend": "closed"}
    site.change(revoke("sam"))
    (row,) = olga.rows()
    assert (row["status"], "sam" in row["history"][-1]["flaw"]) == ("open", True)
    olga.set("CA-1", "closed")
    assert olga.states() == {"Mend": "closed"}


def test_someone_who_is_no_operator_closes_nothing_and_publishes_nothing(site, olga):
    ines = Machine(site, "ines")
    olga.add("Mend")
    with pytest.raises(UsageError):
        ines.set("CA-1", "closed")
    ines.add("Idea")
    assert ines.states() == {"Mend": "open", "Idea": "open"}
    assert (olga.states(), ines.keys_opened) == ({"Mend": "open"}, 0)


def test_without_a_passphrase_a_closure_waits_and_counts_in_no_report_until_then(olga, sam):
    olga.add("Mend")
    sam.has_passphrase = False
    sam.set("CA-1", "closed")
    with sam.command() as kit:
        actions, unread = read_team_actions(sam.home, kit)
    assert ([row["status"] for row in actions], len(unread)) == (["open"], 1)
    assert olga.states() == {"Mend": "open"}
    sam.has_passphrase = True
    sam.share()
    assert olga.states() == {"Mend": "closed"}


def test_the_key_stays_closed_when_there_is_nothing_to_sign(olga, sam):
    olga.add("Mend")
    olga.rows(), sam.rows()
    assert (olga.keys_opened, sam.keys_opened) == (1, 0)


def test_an_old_action_is_published_with_its_times_and_without_a_made_up_person(olga, sam):
    (olga.home.folder / stored.FILE).write_text(json.dumps(RELEASED_FILE))
    olga.share()
    (row,) = sam.rows()
    assert (row["id"], row["lesson"], row["status"]) == ("CA-1", "slow", "closed")
    assert {(each["at"], each["by"], each["signed_by"]) for each in row["history"]} == {
        (LONG_AGO, "", "olga")
    }


@pytest.mark.parametrize("doubt", ["a second kit", "a later run without the kit"])
def test_an_old_action_without_a_run_stays_here_if_it_may_be_of_another_estate(site, olga, doubt):
    if doubt == "a second kit":
        Machine(second_kit(site), "olga")
    else:
        olga.plan_run("")
    (olga.home.folder / stored.FILE).write_text(json.dumps(RELEASED_FILE))
    assert olga.states() == {"Old": "closed"}
    assert published(site) == []


def test_each_of_two_kits_gets_only_its_own_actions_and_additions(site, olga):
    other = second_kit(site)
    there = Machine(other, "olga")
    run, run_there = olga.plan_run(kit_id(site)), olga.plan_run(kit_id(other), "there")
    olga.has_passphrase = False
    olga.add("Here"), olga.add("Of the other kit's run", run_there)
    add_to_record(olga.home, run, {"purpose": "here"})
    assert there.add("There") == "CA-3"
    olga.has_passphrase = True
    olga.share()
    assert {row.get("title") or row["value"] for row in published(site)} == {"Here", "here"}
    assert {row["title"] for row in published(other)} == {"There", "Of the other kit's run"}
    with olga.home.open() as store:
        alone = actions_document(olga.home, store, run)["actions"]
        chained = actions_document(olga.home, store, run, kept_ids=["CA-3"])["actions"]
    assert [[row["id"] for row in rows] for rows in (alone, chained)] == [
        ["CA-1"],
        ["CA-1", "CA-3"],
    ]


def test_additions_are_shared_but_no_path_and_nothing_of_a_drill(site, olga, sam):
    run, later = olga.plan_run(kit_id(site)), olga.plan_run(kit_id(site), "later")
    assert sam.plan_run(kit_id(site)) == run
    assert sam.plan_run(kit_id(site), "later") == later
    details = {"purpose": "yearly", "test_every_ms": DAY_MS, "note": "n", "incident_at": LONG_AGO}
    add_to_record(olga.home, run, details | {"folder": "/tmp/x", "shortfalls": ["slow"]})
    add_to_record(olga.home, later, {"event": run})
    add_to_record(olga.home, olga.plan_run("", "drill"), {"purpose": "a drill"})
    olga.share(), sam.share()
    assert sorted(row["name"] for row in published(site)) == sorted([*details, "event"])
    add_to_record(sam.home, run, {"purpose": "corrected"})
    sam.share(), olga.share()
    for folder in (olga.home.folder, sam.home.folder):
        assert stored.read_details(folder, [run])["purpose"]["value"] == "corrected"
        assert [row["value"] for row in stored.read_additions(folder, [run])] == ["n", LONG_AGO]
        assert stored.read_joins(folder) == [(later, run)]


def test_an_acceptance_stays_here_and_no_guard_takes_one_from_the_kit(site, olga, sam):
    fields = {"title": "Accepted", "owner": "olga", "due": "", "run": "", "lesson": ""}
    stored.open_action(olga.home.folder, fields | {"accepts": "key"}, LONG_AGO)
    stored.change_action(olga.home.folder, "CA-1", "closed", "known", LONG_AGO)
    olga.share()
    assert (published(site), list(stored.read_acceptances(olga.home.folder))) == ([], ["key"])
    with olga.command() as kit:
        put_entries(kit, stored.read_own_entries(olga.home.folder), signer("olga"))
    assert (sam.rows(), stored.read_acceptances(sam.home.folder)) == ([], {})


@pytest.mark.parametrize(
    ("name", "value", "is_of_this_kit"),
    [
        ("folder", "/tmp/x", True),
        ("incident_at", "yesterday", True),
        ("test_every_ms", "often", True),
        ("purpose", "ours now", False),
    ],
)
def test_a_signed_detail_that_the_kit_may_not_have_is_ignored(
    site, olga, sam, name, value, is_of_this_kit
):
    run = sam.plan_run(kit_id(site) if is_of_this_kit else "ab" * 32)
    detail = Entry(
        EntryKind.DETAIL, LONG_AGO, "olga", 1, {"run": run, "name": name, "value": value}
    )
    with olga.command() as kit:
        put_entries(kit, [detail], signer("olga"))
    sam.share()
    assert stored.read_signed_entries(sam.home.folder) == []


def test_a_damaged_record_is_named_and_hides_no_other(site, olga, sam):
    olga.add("First"), olga.add("Second")
    newest = min((site.root / "actions").iterdir())
    newest.write_text("{")
    with sam.command() as kit:
        actions, unread = read_team_actions(sam.home, kit)
    assert [row["title"] for row in actions] == ["First"]
    assert [row.name for row in unread] == [f"actions/{newest.name}"]


def test_deleted_records_are_put_back_by_any_machine_that_has_them(site, olga, sam):
    olga.add("Mend"), sam.share()
    shutil.rmtree(site.root / "actions")
    sam.share()
    assert Machine(site, "ines").states() == {"Mend": "open"}


def test_a_new_kit_gets_the_actions_once_but_no_closure_that_did_not_count(site, olga, sam):
    olga.add("Hers"), olga.add("His")
    olga.set("CA-1", "closed"), sam.set("CA-2", "closed")
    site.change(revoke("sam"))
    new = Site(site.folder / "new")
    with site.open() as old_kit, new.open() as new_kit:
        for _ in ("interrupted", "again"):
            carry_actions(read_kit_entries(old_kit), new_kit, signer("olga"))
        new_kit.flush()
    assert len(published(new)) == 3
    assert Machine(new, "olga").states() == {"Hers": "closed", "His": "open"}


@pytest.mark.skipif(bool(why_not(NEWEST)), reason=why_not(NEWEST))
def test_the_last_release_reads_a_kit_with_hundreds_of_them_and_this_machines_file(site, olga, sam):
    fields = {"owner": "ada", "due": "", "run": "", "lesson": ""}
    rows = [RELEASED_FILE["actions"][0] | fields | {"id": f"CA-{n + 1}"} for n in range(150)]
    (olga.home.folder / stored.FILE).write_text(json.dumps({"actions": rows}))
    olga.share()
    sam.set("CA-7", "open")
    assert len(published(site)) == 301
    with released_code(NEWEST) as root:
        words = ["actions", "list", "--kit", site.address, "-o", "json"]
        ended = subprocess.run(
            launcher.real_command(*words),
            env={**os.environ, "PYTHONPATH": str(root), "DRENGINE_HOME": str(sam.home.folder)},
            capture_output=True,
            check=True,
        )
    listing = json.loads(ended.stdout)
    assert ([row["id"] for row in listing["actions"]], listing["unknown"]) == (["CA-7"], [])
