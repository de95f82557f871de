"""A period's checks are read from the kit, packaged without their journals, and verified."""

import json
import shutil
from dataclasses import asdict, replace

import pytest
from support.gated_run import NOW
from support.kits import Site, first_content, public_key, signer, with_person

from drengine.common.canonical_json import canonical, parse_strict
from drengine.common.errors import KitUnavailable
from drengine.common.times import DAY_MS
from drengine.engine.trust.trust_folder import read_trust
from drengine.estate.check_findings import JOB_SAS, CheckFinding
from drengine.evidence.period.checks import BackupDay
from drengine.evidence.period.period import Period
from drengine.evidence.period.signed_checks import DERIVED, RESULTS, verify_checks
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.host.home import Home
from drengine.kit.check_signers import CHECK_SIGNERS_FILE
from drengine.kit.format.members import remove
from drengine.kit.format.records import CHECKS, JOB
from drengine.kit.kit import Kit
from drengine.kit.manage_people import export_folders
from drengine.kit.results import OUTCOMES, RunOutcome
from drengine.protect.period.checks import read_checks
from drengine.runs.past_checks.history import HsmHistory, accept

pytestmark = pytest.mark.expensive

HSM, RUN = "contoso-hsm", "r-000000000001"
START = NOW - NOW % DAY_MS + DAY_MS
WEEK = Period("week", START, START + 7 * DAY_MS)
JOURNAL = b"a journal with the security domain"
SAS = CheckFinding(JOB_SAS, "the job can delete backups", "", about="sas")
B, NONE = BackupDay.TAKEN, BackupDay.NO_RECORD


class Clock:
    at_ms = NOW

    def now_ms(self):
        self.at_ms += 1
        return self.at_ms


@pytest.fixture
def site(tmp_path, monkeypatch):
    clock = Clock()
    monkeypatch.setattr(Home, "clock", lambda _: clock)
    return Site(tmp_path, with_person(first_content(), "otto", "operator"))


def go_to(site, day):
    site.home().clock().at_ms = START + int(day * DAY_MS)


def check_on(site, day, *todo, by="job", is_old=False):
    """Store a result as the daily check does; with `is_old`, as 0.10.0 did. Return its name."""
    go_to(site, day)
    with site.open("runner", words=site.words) as kit, pytest.MonkeyPatch.context() as patch:
        if is_old:
            put_object = Kit.put_object
            patch.setattr(Kit, "put_object", lambda kit, data: put_object(kit, without_shown(data)))
        now_ms = kit.home.clock().now_ms()
        check = ReadinessCheck(RUN, HSM, False, now_ms, todo, gaps=(), backup="mhsm-1")
        before = set(kit.names(CHECKS))
        HsmHistory.read(kit, HSM).with_check(check).put_result(kit, JOURNAL, signer(by))
        kit.flush()
        (name,) = set(kit.names(CHECKS)) - before
        return name


def without_shown(data):
    if data == JOURNAL:
        return data
    return canonical({key: doc for key, doc in json.loads(data).items() if key != "shown"})


def read(site, period=WEEK):
    """Return the checks as Olga reads them on day 8, and the files that she would package."""
    go_to(site, 8)
    with site.open() as kit:
        records = read_checks(kit.home, kit, period)
        files = {}
        for name, data in records.files():
            files[name] = site.folder / "package" / name
            files[name].parent.mkdir(parents=True, exist_ok=True)
            files[name].write_bytes(data)
        return records, files


def export(site):
    shutil.rmtree(site.folder / "export", ignore_errors=True)
    with site.open() as kit:
        return export_folders(kit, site.folder / "export")[0]


def verify(files, folder):
    return verify_checks(files, read_trust(folder), WEEK, START + 8 * DAY_MS)


@pytest.mark.parametrize("is_old", [False, True])
def test_the_findings_are_those_that_each_check_showed(site, is_old):
    check_on(site, 0, SAS, is_old=is_old)
    go_to(site, 0.5)
    with site.open() as kit:
        incident = RunOutcome("r-000000000002", (HSM,), open_ms=START + 1)
        kit.put_record(OUTCOMES, asdict(incident), signer("olga"))
        accept(kit, HSM, [JOB_SAS], "no identity yet", signer("otto"))
    check_on(site, 1, SAS, is_old=is_old)
    go_to(site, 1.5)
    with site.open() as kit:
        kit.put_record(OUTCOMES, asdict(replace(incident, open_ms=0)), signer("olga"))
        kit.flush()
    check_on(site, 2, SAS, is_old=is_old)

    records, files = read(site)
    summary = records.summary
    rows = {row.rule: (row.ended_ms - START) // (DAY_MS // 2) for row in summary.findings}
    assert rows == {JOB_SAS: 1, "incident": 4}
    assert {row.accepted_by for row in summary.findings} == {"otto", ""}
    assert summary.days == (B, B, B, NONE, NONE, NONE, NONE)
    assert summary.derived_checks == (3 if is_old else 0)
    verified = verify(files, export(site))
    assert (verified.summary, verified.count) == (summary, records.count)
    assert (verified.problems, verified.doubts, verified.signers) == ([], [], {JOB: 3})

    first_day = read(site, Period("day", START, START + DAY_MS))[0].summary
    assert [(row.rule, row.ended_ms) for row in first_day.findings] == [(JOB_SAS, None)]


def test_a_package_never_has_a_journal_even_if_a_record_names_it_as_its_result(site):
    check_on(site, 0)
    with site.open() as kit:
        body = {"result": kit.put_object(JOURNAL), "journal": "", "offline": False}
        kit.put_record(CHECKS, body, signer("job"))
        kit.flush()
    records, files = read(site)
    assert (len(files), len(records.unread)) == (2, 1)
    assert not any(JOURNAL in path.read_bytes() for path in files.values())


def test_each_bad_record_is_named_and_hides_no_other(site):
    check_on(site, 0)
    damaged = check_on(site, 1)
    unsigned = check_on(site, 2, by="stranger")
    revoked = check_on(site, 3, by="otto")
    check_on(site, 4)
    site.change(
        lambda old: replace(old, people=remove(old.people, "otto", START, is_compromised=True))
    )
    future = check_on(site, 6)
    (site.root / damaged).write_bytes(b"{")
    junk = [f"{CHECKS}/junk-{number}" for number in range(150)]
    for name in junk:
        (site.root / name).write_bytes(b"junk")
    go_to(site, 5)
    with site.open() as kit:
        records = read_checks(kit.home, kit, WEEK)
    assert records.summary.days == (B, NONE, NONE, NONE, B)
    assert {row.name for row in records.unread} == {damaged, unsigned, revoked, future, *junk}


def test_only_the_last_check_before_the_period_is_read_besides_its_own(site):
    names = [check_on(site, day, SAS) for day in (0, 1, 2, 3, 6)]
    records, _ = read(site, Period("day", START + 3 * DAY_MS, START + 4 * DAY_MS))
    assert set(records.digests) == set(names[2:4])
    with site.open() as kit:
        assert set(kit.local.files.names(CHECKS)) == set(names[2:4])
    assert [row.since_ms // DAY_MS for row in records.summary.findings] == [START // DAY_MS]


def test_a_result_that_is_carried_to_a_new_kit_counts_on_the_day_of_its_check(site, tmp_path):
    check_on(site, 0, SAS)
    go_to(site, 2)
    new = Site(tmp_path / "new")
    with site.open() as old_kit, new.open() as kit:
        HsmHistory.read_to_carry(old_kit, HSM).carry_to(kit, signer("olga"))
        kit.flush()
    records = read(new)[0]
    assert records.summary.days[:3] == (B, NONE, NONE)
    assert [row.rule for row in records.summary.findings] == [JOB_SAS]
    assert [record.name.startswith("all before") for record in records.unread] == [True]


def test_this_machines_copy_is_read_while_the_kit_is_down(site):
    check_on(site, 0, SAS)
    online = read(site)[0].summary
    with site.open() as kit:
        kit.problem = KitUnavailable("down")
        assert read_checks(kit.home, kit, WEEK).summary == online


def test_an_outage_during_the_report_names_only_the_checks_of_the_period(site, monkeypatch):
    check_on(site, 0)
    during = check_on(site, 2)
    period = Period("days", START + DAY_MS, WEEK.end_ms)
    with site.open() as kit:
        shutil.rmtree(kit.local.files.root / CHECKS, ignore_errors=True)

        def go_down(*_):
            raise KitUnavailable("down")

        monkeypatch.setattr(kit.storage, "read", go_down)
        assert [record.name for record in read_checks(kit.home, kit, period).unread] == [during]


def test_an_export_trusts_a_replaced_job_key_and_an_operator_who_has_left(site):
    check_on(site, 0)
    check_on(site, 1, by="otto")
    outdated = shutil.copytree(export(site), site.folder / "outdated")
    go_to(site, 2)
    keys = (replace(public_key("job"), not_after_ms=START + 2 * DAY_MS), public_key("job2"))
    site.change(
        lambda old: replace(
            old, people=replace(remove(old.people, "otto", START + 2 * DAY_MS), job_keys=keys)
        )
    )
    check_on(site, 3, by="job2")
    records, files = read(site)
    verified = verify(files, export(site))
    assert (verified.signers, verified.doubts) == ({JOB: 2, "otto": 1}, [])

    verified = verify(files, outdated)
    assert (verified.signers, verified.problems) == ({JOB: 1, "otto": 1}, [])
    assert public_key("job2").keyid[:16] in verified.doubts[0]
    (outdated / CHECK_SIGNERS_FILE).unlink()  # as 0.10.0 exports it
    verified = verify(files, outdated)
    assert (verified.signers, len(verified.doubts)) == ({"otto": 1}, 2)
    assert verified.summary == records.summary


def test_a_key_that_was_revoked_after_the_package_is_a_doubt(site):
    check_on(site, 1, by="otto")
    _, files = read(site)
    site.change(
        lambda old: replace(old, people=remove(old.people, "otto", NOW, is_compromised=True))
    )
    verified = verify(files, export(site))
    assert (verified.signers, len(verified.doubts)) == ({}, 1)


def change_result(files, _name):
    (path,) = (path for name, path in files.items() if name.startswith(RESULTS))
    path.write_bytes(path.read_bytes().replace(b"mhsm-1", b"mhsm-2"))


def change_signature(files, name):
    doc = parse_strict(files[name].read_text())
    doc["signatures"][0]["sig"] = "AAAA"
    files[name].write_bytes(canonical(doc))


def remove_record(files, name):
    del files[name]


def damage_derived(files, _name):
    files[DERIVED].write_text('{"name": 1}')


@pytest.mark.parametrize("change", [change_result, change_signature, remove_record, damage_derived])
def test_a_changed_file_is_a_problem(site, change):
    name = check_on(site, 0, is_old=True)
    _, files = read(site)
    change(files, name)
    assert verify(files, export(site)).problems


def test_derived_findings_cannot_change_the_backup_of_a_signed_result(site):
    check_on(site, 0, is_old=True)
    records, files = read(site)
    moved = {**json.loads(files[DERIVED].read_text()), "at_ms": START + DAY_MS, "has_backup": False}
    files[DERIVED].write_text(json.dumps(moved))
    assert verify(files, export(site)).summary == records.summary
