"""One signed file has all that an auditor needs, and both verifiers notice any change of it."""

import json
import random
import re
import runpy
import shlex
import shutil
from functools import cache
from pathlib import Path, PurePosixPath
from zipfile import ZipFile

import pytest
from support import kits, recovery_stories
from support.journal_story import Story, make_plan
from support.recovery_journals import INCIDENT, RECOVERY
from unit.recover.incident.incident_home import TASK, incident_home

from drengine.common.installation import template_folder
from drengine.common.text import format_duration
from drengine.common.times import HOUR_MS
from drengine.engine.trust.keys import make_key, public_pem
from drengine.engine.trust.signatures import key_signer
from drengine.evidence.bundle.package import sign_statement
from drengine.evidence.bundle.package_archive import STATEMENT, open_package
from drengine.evidence.corrective_actions_store import read_additions
from drengine.host.home import bundle_folder

__all__ = ["incident_home"]  # a fixture
pytestmark = [pytest.mark.slow, pytest.mark.tools("openssl")]

WRITE = "drengine.cli.evidence.write_package"
SIGN_OFF = ("evidence", "review", "a.zip", "--role", "management", "--finding", "Accepted")
TRUST = ("--trust", "trust", "--unsigned-decisions")


@pytest.fixture
def home(incident_home, monkeypatch):
    """Olga's state directory, with her key open, and the auditor's copy of the trust folder."""
    monkeypatch.setattr(f"{WRITE}.open_own_key", lambda _: kits.signer("olga"))
    monkeypatch.setattr(f"{WRITE}.why_no_pdf", lambda: "")
    monkeypatch.setattr("drengine.recover.incident.package.pdf_of", lambda *_: b"%PDF")  # slow
    shutil.copytree(incident_home.trust[1], "trust")
    return incident_home


@pytest.fixture
def files(home):
    """The files of a.zip: an incident of which only the first run was sealed before."""
    recovery = home.sealed(home.estate.recover(TASK))
    home.estate.follow_up(recovery, consumers={"with_key": 5, "total": 5})
    home.command("report", recovery.run, "--package", "a.zip", "--reference", "CHG-7")
    return read_zip()


def read_zip():
    with ZipFile("a.zip") as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def write_zip(files, path="changed.zip"):
    with ZipFile(path, "w") as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return path


@cache
def load_script():
    return runpy.run_path(str(template_folder() / "verify.py"))


def verify_with_both(home, path="a.zip", code=0):
    script = load_script()
    script["failures"].clear()
    script["notes"].clear()
    assert script["begin"]([path, *TRUST]) == code, script["failures"]
    return home.command("verify", path, *TRUST, "-o", "json", code=code)


def type_answers(monkeypatch, module, *answers):
    remaining = list(answers)
    monkeypatch.setattr(f"{module}.can_ask", lambda _: True)
    for prompt in ("click.prompt", "click.confirm"):
        monkeypatch.setattr(prompt, lambda *_, **__: remaining.pop(0))
    return remaining


def test_a_package_begins_with_the_record_and_keeps_sealed_bundles_as_they_are(home, files):
    assert list(files)[:3] == ["record.html", "record.pdf", "report.html"]
    run = json.loads(files[STATEMENT])["runs"][0]["run"]
    seal = bundle_folder(home.site.home().folder, run) / "attestation.dsse.json"
    assert files[f"runs/{run}/{seal.name}"] == seal.read_bytes()
    pages = (files["record.html"] + files["report.html"]).decode()
    assert set(re.findall(r'href="([^#"]+)', pages)) <= files.keys()
    assert str(Path.cwd()) not in pages
    package = verify_with_both(home)["package"]
    assert (package["signer"], package["figures"]["consumers"]) == ("olga", [5, 5])
    assert [row["value"] for row in package["details"]] == ["CHG-7"]
    assert "exists already" in home.command("report", "--package", "a.zip", code=3)


def test_a_manager_outside_the_kit_signs_off_and_is_trusted_as_printed(home, files, monkeypatch):
    type_answers(monkeypatch, "drengine.cli.evidence.evidence", True, *["a long passphrase"] * 2)
    printed = home.command(*SIGN_OFF, "--as", "manager", name="manager")
    assert files.items() < read_zip().items()
    untrusted = home.command("verify", "a.zip", *TRUST)
    assert ("NOT TRUSTED" in untrusted, "drengine key trust" in untrusted) == (True, True)
    advice = printed.rpartition("drengine ")[2]
    home.command(*advice.replace("TRUST", "trust").replace("FILE", "manager.pub.pem").split())
    (sign_off,) = verify_with_both(home)["package"]["sign_offs"]
    assert (sign_off["by"], sign_off["trusted"]) == ("manager", True)
    shutil.copy("a.zip", "signed.zip")
    write_zip({**files, "record.html": b"All is well"}, "a.zip")
    assert "nothing was signed" in home.command(*SIGN_OFF, "--as", "manager", code=9)
    lines = []
    monkeypatch.setattr("drengine.cli.output.say_wrapped", lines.extend)
    home.command("verify", "signed.zip", *TRUST)
    assert 5 < len(lines) <= 10


def tamper(files, chance):
    """Yield packages with one file of each kind changed, added, renamed or removed."""
    names = sorted(files)
    chance.shuffle(names)
    by_kind = {re.sub(r"r-[^/]*|[0-9a-f]{16,}", "", name): name for name in names}
    for name in by_kind.values():
        data = bytearray(files[name])
        data[chance.randrange(len(data))] ^= 1
        others = {other: files[other] for other in files if other != name}
        path = PurePosixPath(name)
        new_name = str(path.with_name(("1" if path.name[0] == "0" else "0") + path.name[1:]))
        yield {**files, name: bytes(data)}
        yield {**files, new_name: files[name]}
        yield {**others, new_name: files[name]}
        if "reviews/" in name:  # no signed file knows of a sign-off, so its removal can't be seen
            yield {**files, name: files[name].replace(b'"keyid":"', b'"keyid":"0')}
        else:
            yield others
    for row in json.loads(files[STATEMENT])["runs"]:
        yield {name: files[name] for name in files if not name.startswith(row["folder"])}
    for name in (
        "desktop.ini",
        "._record.html",
        "record.html~",
        f"signatures/reviews/{'0' * 16}-a",
    ):
        yield {**files, name: b"added"}


@pytest.mark.usefixtures("files")
@pytest.mark.timeout(300)
def test_both_verifiers_refuse_each_change(home, monkeypatch):
    signer = kits.signer("olga")
    monkeypatch.setattr("drengine.cli.evidence.evidence.signer_from_options", lambda **_: signer)
    home.command(*SIGN_OFF, "--as", "olga")
    assert verify_with_both(home, write_zip(read_zip()))["package"]["sign_offs"]
    packages = list(tamper(read_zip(), random.Random(1)))
    assert len(packages) > 100
    for changed in packages:
        assert verify_with_both(home, write_zip(changed), 9)["package"] is None


def test_a_package_verifies_after_windows_or_macos_has_zipped_it_again(home, files):
    windows = {f"Prüfung (2)/{name}".replace("/", "\\"): data for name, data in files.items()}
    windows |= {"Prüfung (2)\\runs\\": b"", "Prüfung (2)\\Thumbs.db": b"x"}
    assert verify_with_both(home, write_zip(windows))["package"]["ignored"] == ["Thumbs.db"]
    macos = {f"a/{name}": files[name] for name in reversed(files)}
    macos |= {"a/": b"", "a/signatures/.DS_Store": b"x", "__MACOSX/a/._record.html": b"x"}
    ignored = verify_with_both(home, write_zip(macos))["package"]["ignored"]
    assert ignored == [".DS_Store", "__MACOSX/"]
    shutil.unpack_archive("changed.zip")
    assert verify_with_both(home, "a")["package"]["ignored"] == [".DS_Store"]


def test_a_package_verifies_after_explorer_has_copied_its_files_into_wsl(home, files):
    marked = files | {f"{name}:Zone.Identifier": b"[ZoneTransfer]" for name in files}
    shutil.unpack_archive(write_zip(marked), "copied")
    for place in ("changed.zip", "copied"):
        assert verify_with_both(home, place)["package"]["ignored"] == [":Zone.Identifier"]


def sign_again(files, signer=None, **claims):
    with open_package(Path(write_zip(files))) as package:
        signed = {name: file for name, file in package.files.items() if "signatures/" not in name}
        claims = json.loads(files[STATEMENT]) | claims
        return write_zip(files | sign_statement(signed, claims, signer or kits.signer("olga")))


def test_signing_again_does_not_make_other_figures_or_another_key_valid(home, files):
    statement = json.loads(files[STATEMENT])
    figures = statement["figures"]
    key = make_key()
    verify_with_both(home, sign_again(files, key_signer(key)), 9)
    verify_with_both(home, sign_again(files, runs=statement["runs"][:1]), 9)
    forged = sign_again(files, figures={**figures, "consumers": [6, 6]})
    assert "consumers [5, 5]" in home.command("verify", forged, *TRUST, code=9)
    listed = Path("trust/trust.json").read_bytes()
    for end in ("revoked", "not_after"):
        trust = json.loads(listed)
        trust["sealers"].append({"kind": "p256", "file": "old.pem", end: "2020-01-01T00:00:00Z"})
        Path("trust/old.pem").write_text(public_pem(key))
        Path("trust/trust.json").write_text(json.dumps(trust))
        backdated = sign_again(files, key_signer(key), issued="2019-01-01T00:00:00.000Z")
        assert "2020-01-01" in verify_with_both(home, backdated, 9)["problems"][0]
    for text in (format_duration(figures["RTO"][0]), "5 of 5"):
        page = files["record.html"].replace(text.encode(), b"1s")
        forged = sign_again({**files, "record.html": page})
        assert f"which give {text}" in home.command("verify", forged, *TRUST, code=9)


def test_a_record_that_writes_whole_minutes_as_earlier_releases_did_verifies(home):
    recovery = home.estate.begin(RECOVERY, incident_at=INCIDENT)
    recovery.wait(0.2).reads("keys", evidence=recovery_stories.KEYS).reads("work")
    home.estate.finish(recovery)
    home.command("report", recovery.run, "--package", "a.zip")
    files = read_zip()
    assert b">31 min<" in files["record.html"]
    for text, code in ((b">31m<", 0), (b">30m<", 9)):
        page = files["record.html"].replace(b">31 min<", text)
        earlier = sign_again({**files, "record.html": page}, build="0.9.0+earlier")
        home.command("verify", earlier, *TRUST, code=code)


def test_a_rehearsal_asks_once_for_what_its_record_lacks(home, monkeypatch):
    run = recovery_stories.recover(Story(home.store, make_plan())).run
    answers = ("Yearly test", "CHG-7", "soon", "365d", "Train", "olga", "May", "2030-05-01")
    remaining = type_answers(monkeypatch, WRITE, *answers)
    home.command("report", run, "--package", "first.zip", "--objectives-by", "the board")
    assert remaining == []
    advice = home.command("report", run, "--package", "a.zip", "-o", "json")["next"]
    home.command(*shlex.split(advice.replace("TRUST", "trust"))[1:])
    assert b">missing<" not in read_zip()["record.html"]
    (action,) = verify_with_both(home)["package"]["actions"]
    assert (action["title"], action["due"]) == ("Train", "2030-05-01")


def test_an_open_run_is_sealed_only_on_request_and_again_once_it_has_ended(home):
    story = home.estate.begin(RECOVERY, incident_at=INCIDENT)
    assert "hasn't ended" in home.command("report", "--package", "open.zip", code=3)
    home.sealed(story)
    home.command("report", "--package", "open.zip")
    assert verify_with_both(home, "open.zip")["verdict"] == "not finished"
    home.estate.finish(story.reads("keys", evidence=recovery_stories.KEYS).reads("work"))
    home.command("report", "--package", "a.zip")
    assert verify_with_both(home)["verdict"] == "recovered"
    assert len(json.loads(read_zip()[STATEMENT])["runs"]) == 2


def test_unsigned_approvals_need_their_option_if_a_gate_accepts_a_person_without_a_role(home):
    run = recovery_stories.recover(Story(home.store, make_plan())).run
    home.command("report", run, "--package", "a.zip")
    trust = json.loads(Path("trust/trust.json").read_bytes())
    trust["people"] = [{**person, "roles": []} for person in trust["people"]]
    Path("trust/trust.json").write_text(json.dumps(trust))
    verify_with_both(home)
    assert "--unsigned-decisions" in home.command("verify", "a.zip", "--trust", "trust", code=9)
    assert load_script()["begin"](["a.zip", "trust"]) == 9
    assert b"--unsigned-decisions" not in read_zip()["record.html"]


def test_the_follow_ups_of_a_continued_recovery_verify_but_give_no_result(home):
    undelete = home.estate.recover()
    home.estate.follow_up(undelete)
    repair = home.estate.recover(incident_at=INCIDENT, continues=undelete.run)
    home.estate.follow_up(undelete)
    home.command("report", undelete.run, "--package", "a.zip")
    result = verify_with_both(home)
    assert (result["runs"][0]["folder"], len(result["runs"])) == (f"runs/{repair.run}", 4)
    assert not result["package"]["figures"]["is_protected"]
    home.command("verify", home.folder(repair.run), *TRUST)


def test_a_start_stated_after_sealing_is_signed_and_leaves_the_sealed_figures(home):
    recovery = home.sealed(home.estate.recover(incident_at="2026-11-22T09:58:00.000Z"))  # unknown
    follow_up = home.sealed(home.estate.follow_up(recovery))
    sealed_ms = home.estate.facts(recovery).rto.actual_ms
    home.command("incident-time", recovery.run, "2026-11-22T09:59Z", code=3)  # after the plan
    refusal = home.command("incident-time", follow_up.run, "2026-11-22T08:58Z", code=3)
    home.command(*refusal.rpartition("drengine ")[2].split(), "--as", "ben")
    home.command("incident-time", recovery.run, "2026-11-22T04:58Z", "--reason", "Gateway log")
    home.command("report", recovery.run, "--package", "a.zip")

    package = verify_with_both(home)["package"]
    stated = package["stated_start"]
    assert package["figures"]["RTO"] == [sealed_ms, 4 * HOUR_MS, "not known"]
    assert (stated["recovery_ms"], stated["reached"]) == (sealed_ms + 5 * HOUR_MS, "missed")
    assert (len(stated["statements"]), stated["statements"][0]["by"]) == (2, "ben")
    record, report = (read_zip()[name].decode() for name in ("record.html", "report.html"))
    assert "Gateway log" in record
    for text in (record, report, home.command("verify", "a.zip", *TRUST)):
        assert "missed by a stated start" in text
        assert "08:58:00Z, stated by ben" in text


def test_a_known_start_cannot_be_stated_again_after_sealing(home):
    recovery = home.sealed(home.estate.recover(incident_at=INCIDENT))
    home.command("incident-time", recovery.run, "2026-11-22T09:00Z", code=3)
    assert read_additions(home.site.home().folder, [recovery.run]) == []
