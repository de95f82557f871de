"""Any operator writes the same package, because runs and their bundles reach the kit."""

import json
import shutil
from dataclasses import replace
from functools import partial
from itertools import count
from types import SimpleNamespace
from zipfile import ZipFile

import pytest
from support import kits
from support.journal_story import START_MS
from support.recovery_journals import INCIDENT, RECOVERY, RecoveryJournals
from unit.recover.incident.incident_home import incident_home

from drengine.common.errors import UsageError
from drengine.common.times import DAY_MS
from drengine.engine.state.notes import SEALED
from drengine.evidence.corrective_actions_store import open_action
from drengine.evidence.operations.review import ReviewRequest, add_review
from drengine.evidence.operations.verify import verify
from drengine.evidence.report.readiness import HsmReadiness, ReadinessCheck
from drengine.host.home import Home, bundle_folder
from drengine.host.reporter import Reporter
from drengine.kit.format.members import remove
from drengine.kit.identity import Identity, save_identity
from drengine.kit.journals import KitCopy, kit_runs
from drengine.kit.options import KitOptions
from drengine.kit.run_link import KitLink, link_to_kit
from drengine.kit.seals import read_seals
from drengine.kit.unpack import trust_folder
from drengine.protect.check import daily
from drengine.protect.check.drive_runbook import CheckJob
from drengine.recover.incident import wrap_up
from drengine.recover.incident.bundles import _list_lacking
from drengine.recover.incident.event_evidence import gather_event_evidence
from drengine.recover.incident.report import report_incident
from drengine.recover.incident.task_list import open_task_list
from drengine.runs.drive.options import KitAccess
from drengine.runs.reports.seal import SealOptions, seal

__all__ = ["incident_home"]  # a fixture
pytestmark = pytest.mark.slow

PRIVATE_KEY = b"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"


class Warnings(Reporter):
    def __init__(self):
        self.texts = []

    def warning(self, text):
        self.texts.append(text)


class Team:
    """Olga and Otto are operators. The runs are on Otto's machine."""

    def __init__(self, site, store, folder):
        self.site, self.store, self.folder = site, store, folder
        self.journals = RecoveryJournals(store, "drill")
        self.reporter, self.opened_keys, self.has_passphrase = Warnings(), [], True

    def run(self, end="finish", kit_id=""):
        story = self.journals.begin(RECOVERY, incident_at=INCIDENT).reads("keys")
        if end:
            getattr(self.journals, end)(story.reads("work"))
        link = KitLink(self.site.address, kit_id or self.site.chain[-1].kit_id)
        link_to_kit(self.store, story.run, link)
        return story.run

    def seal(self, run, by="otto"):
        home = self.site.home("otto")
        return seal(home, run, kits.signer(by), bundle_folder(home.folder, run), SealOptions())

    def open_key(self, me):
        if not self.has_passphrase:
            raise UsageError("your key needs a passphrase")
        self.opened_keys.append(me.name)
        return kits.signer(me.name)

    def open(self, name):
        options = KitOptions(address=self.site.address, words=self.site.words)
        access = KitAccess(options, self.open_key, lambda *_: None)
        return open_task_list(self.site.home(name), access, self.reporter, all_classes=True)

    def publish(self, name="otto"):
        """Do what `report` and `actions` do first; return the kit's ended runs and sealed runs."""
        with self.open(name), self.site.open("reader", words=self.site.words) as kit:
            ended = {head.run for head in kit_runs(kit) if head.is_over}
            return ended, [published.run for published in read_seals(kit)]

    def gather(self, *runs, name="olga"):
        """Return who has sealed the evidence of each run; None if it is unsealed."""
        shutil.rmtree(self.folder, ignore_errors=True)
        sealers = {}
        with self.open(name) as task_list:
            trust = trust_folder(task_list.kit)
            for row in gather_event_evidence(task_list, runs, kits.signer(name), self.folder):
                given = trust if row.is_sealed else None
                report = verify(self.folder / row.folder, given, accept_unsigned=True)
                assert report.problems == ()
                sealers[row.run] = report.sealer if row.is_sealed else None
        return sealers

    def remove_otto(self, **how):
        now_ms = self.site.home().clock().now_ms()
        self.site.change(lambda old: replace(old, people=remove(old.people, "otto", now_ms, **how)))


@pytest.fixture
def team(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    times_ms = count(START_MS - DAY_MS)  # the kit is older than the runs
    monkeypatch.setattr(Home, "clock", lambda _: SimpleNamespace(now_ms=times_ms.__next__))
    site = kits.Site(tmp_path, kits.with_person(kits.first_content(), "otto", "operator"))
    times_ms = count(START_MS + DAY_MS)
    for name in ("olga", "otto"):
        with site.open(name, words=site.words) as kit:
            save_identity(kit.home, Identity(name, "p256", "", kits.public_key(name).public))
    with site.home("otto").open() as store:
        yield Team(site, store, tmp_path / "evidence")


def test_ended_runs_and_their_bundles_are_published_once_and_only_to_their_own_kit(team):
    finished, cancelled, _open = team.run(), team.run("cancel"), team.run("")
    team.seal(finished)
    team.seal(team.run(kit_id="0" * 64))
    assert team.publish() == ({finished, cancelled}, [finished])
    team.opened_keys.clear()
    assert team.publish() == ({finished, cancelled}, [finished])
    assert (team.opened_keys, team.reporter.texts) == ([], [])


def test_what_an_outage_or_a_missing_passphrase_has_left_is_published_later(team):
    run = team.run()
    team.seal(run)
    team.site.root.rename("unmounted")
    with team.open("otto") as task_list:
        assert ([known.run for known in task_list.index.runs], team.opened_keys) == ([run], [])
    team.site.root.with_name("unmounted").rename(team.site.root)
    team.has_passphrase = False
    assert team.publish() == (set(), [])
    team.has_passphrase = True
    assert team.publish() == ({run}, [run])


@pytest.mark.parametrize("has_person", [True, False])
def test_a_check_publishes_only_if_a_person_runs_it(team, monkeypatch, has_person):
    run, check = team.run("cancel"), ReadinessCheck("", "hsm", False, 0, ())
    monkeypatch.setattr(daily, "_back_up_and_check", lambda *_: check)
    monkeypatch.setattr(daily, "unknown_hsm_findings", lambda *_: [])
    monkeypatch.setattr(daily.HsmHistory, "assess", lambda *_: HsmReadiness("hsm", (check,), ()))
    options = KitOptions(team.site.write_config())
    access = KitAccess(options, team.open_key, lambda *_: None) if has_person else None
    job = CheckJob(team.site.home("otto"), kits.SIGN_IN, team.reporter)
    daily.check_estate(job, options, access=access)
    assert team.publish("olga") == ({run} if has_person else set(), [])


def test_recover_signs_a_new_bundle_for_the_kit_but_leaves_its_upload_for_later(team, monkeypatch):
    monkeypatch.setattr(wrap_up, "_is_unsigned", lambda *_: False)
    monkeypatch.setattr(wrap_up, "verify", partial(verify, accept_unsigned=True))
    run = team.run()
    with team.open("otto") as task_list:
        assert wrap_up.seal_and_verify(task_list.kit, task_list.access, run)
    assert not (team.site.root / "seals").exists()
    team.has_passphrase = False
    assert team.publish() == ({run}, [run])


def test_the_last_bundle_of_a_recovery_is_uploaded_at_its_end(team, monkeypatch):
    monkeypatch.setattr(wrap_up, "_is_unsigned", lambda *_: False)
    monkeypatch.setattr(wrap_up, "verify", partial(verify, accept_unsigned=True))
    run = team.run()
    with team.open("otto") as task_list:
        wrap_up.seal_and_verify(task_list.kit, task_list.access, run)
        wrap_up.upload_bundles(task_list.kit)
    assert [folder.name for folder in (team.site.root / "seals").iterdir()] == [run]


def test_another_operator_takes_a_bundle_seals_an_ended_run_and_leaves_an_open_one(team):
    sealed, ended, still_open = team.run(), team.run("cancel"), team.run("")
    team.seal(sealed)
    team.publish()
    with team.site.open("otto") as kit:
        KitCopy(kit, team.store, still_open, kits.signer("otto")).update()
    expected = {sealed: "otto", ended: "olga", still_open: None}
    assert team.gather(*expected) == expected
    assert team.gather(*expected, name="otto") == expected
    assert SEALED in team.store.documents(ended)
    with team.site.home("olga").open(only_reads=True) as store:
        assert not store.runs()


def test_reviews_that_were_added_on_two_machines_reach_both(team):
    run = team.run()
    team.seal(run)
    team.publish()
    team.gather(run)
    for name in ("olga", "otto"):
        home, finding = team.site.home(name), ReviewRequest("finding", name, "management", "Fine")
        add_review(home, bundle_folder(home.folder, run), finding, lambda by=name: kits.signer(by))
        team.publish(name)
    for name in ("olga", "otto"):
        team.gather(run, name=name)
        assert len(list((team.folder / run / "reviews").iterdir())) == 2


@pytest.mark.parametrize(
    ("own", "lacking"),
    [
        ({}, ["attestation.tsr", "attestation.2.tsr", "stamps.json"]),
        ({"attestation.tsr": "a"}, ["attestation.tsr", "attestation.2.tsr", "stamps.json"]),
        ({"attestation.tsr": "other"}, []),
        ({"attestation.tsr": "a", "attestation.2.tsr": "b"}, []),
    ],
)
def test_published_time_stamps_never_replace_those_of_this_machine(own, lacking):
    additions = {"attestation.tsr": "a", "attestation.2.tsr": "b", "stamps.json": "c"}
    assert list(dict(_list_lacking(SimpleNamespace(additions=additions), own))) == lacking


@pytest.mark.parametrize("sealer", ["otto", "stranger"])
def test_a_bundle_with_a_key_in_it_or_a_stranger_s_seal_stays_out_with_one_warning(
    team, tmp_path, sealer
):
    run = team.run()
    bundle = team.seal(run, sealer)
    if sealer == "otto":
        (tmp_path / "notes.txt").write_bytes(PRIVATE_KEY)
        request = ReviewRequest("minutes", "otto", file=tmp_path / "notes.txt")
        add_review(team.site.home("otto"), bundle, request, lambda: kits.signer("otto"))
    assert team.publish() == team.publish() == ({run}, [])
    assert not (team.site.root / "bundles").exists()
    assert len(team.reporter.texts) == 1


def test_a_changed_bundle_in_the_kit_is_not_used(team):
    run = team.run()
    team.seal(run)
    team.publish()
    (archive,) = (team.site.root / "bundles").iterdir()
    archive.write_bytes(b"changed")
    assert team.gather(run) == {run: "olga"}
    assert archive.name in team.reporter.texts[0]


@pytest.mark.parametrize("folder", ["journals/{}/parts", "runs/{}"])
def test_a_damaged_or_unsigned_copy_is_named_and_hides_no_other(team, folder):
    damaged, intact = team.run(), team.run()
    team.publish()
    for file in (team.site.root / folder.format(damaged)).iterdir():
        file.write_bytes(b"{}")
    with team.open("olga") as task_list:
        assert list(task_list.index.copies.unreadable) == [damaged]
        assert [known.run for known in task_list.index.runs] == [intact]
    assert team.gather(damaged, intact) == {intact: "olga"}


def test_a_leaver_s_runs_and_bundles_stay_but_nothing_is_sealed_from_their_copy(team):
    sealed, unsealed = team.run(), team.run()
    team.seal(sealed)
    team.publish()
    team.remove_otto()
    assert team.gather(sealed, unsealed) == {sealed: "otto", unsealed: None}
    with team.open("olga") as task_list:
        assert task_list.index.copies.retired.keys() == {sealed, unsealed}


def test_the_runs_of_a_stolen_key_are_only_named(team):
    run = team.run()
    team.publish()
    team.remove_otto(is_compromised=True)
    with team.open("olga") as task_list:
        assert (task_list.index.runs, list(task_list.index.copies.unreadable)) == ([], [run])


def test_a_run_is_sealed_again_if_the_key_of_its_bundle_was_stolen(team):
    run = team.run()
    team.seal(run)
    team.remove_otto(is_compromised=True)
    home = team.site.home("otto")  # Olga has taken over the machine
    save_identity(home, Identity("olga", "p256", "", kits.public_key("olga").public))
    with team.open("otto") as task_list:
        (row,) = gather_event_evidence(task_list, [run], kits.signer("olga"), team.folder)
        report = verify(team.folder / row.folder, trust_folder(task_list.kit), accept_unsigned=True)
    assert (report.problems, report.sealer) == ((), "olga")


def test_the_package_of_an_exercise_is_the_same_on_a_machine_without_the_run(
    incident_home, monkeypatch
):
    module = "drengine.cli.evidence.write_package"
    monkeypatch.setattr(f"{module}.open_own_key", lambda _: kits.signer("olga"))
    monkeypatch.setattr(f"{module}.why_no_pdf", lambda: "it is slow")
    site, run = incident_home.site, RecoveryJournals(incident_home.store, "drill").recover().run
    KitCopy(incident_home.kit, incident_home.store, run, kits.signer("olga")).update()
    figures = []
    for name in ("olga", "new"):
        kit = ("--kit", site.address, "--words", site.words)
        incident_home.command("report", run, "--package", f"{name}.zip", *kit, name=name)
        incident_home.command("verify", f"{name}.zip", *incident_home.trust, name=name)
        with ZipFile(f"{name}.zip") as package:
            figures.append(json.loads(package.read("signatures/manifest.json"))["figures"])
    assert figures[0] == figures[1]


def test_a_record_names_no_corrective_action_of_another_kit(team, monkeypatch):
    run, home, kit_id = team.run(), team.site.home("otto"), team.site.chain[-1].kit_id
    planned = SimpleNamespace(id=kit_id)
    monkeypatch.setattr("drengine.recover.incident.report.kit_of_run", lambda *_: planned)
    for title, owner in (("Here", kit_id), ("There", "0" * 64)):
        fields = {"title": title, "owner": "otto", "due": "", "run": "", "lesson": ""}
        open_action(home.folder, fields, "2026-11-01T00:00:00.000Z", kit_id=owner)
    with team.open("otto") as task_list:
        record = report_incident(task_list, run, {}).record
    assert [action.title for action in record.follow_up.actions] == ["Here"]
