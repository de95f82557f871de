"""Time stamps by a real (openssl) authority on the loopback: good, lying, wrong and absent."""

import json
import os
import re
import shutil
import threading
import time
from pathlib import Path

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore
from support.stamp_authority import Authority, authority, openssl, serve

from drengine.common.canonical_json import canonical
from drengine.common.errors import InputError, InputFileError
from drengine.common.times import utc_text
from drengine.engine.trust.enroll import add_tsa
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.seal import SealRequest, seal
from drengine.evidence.bundle.timestamps import (
    check_stamp,
    request_stamp,
    stamp_bundle,
    stamp_run,
    stored_checkpoints,
)
from drengine.evidence.bundle.verify_bundle import verify_bundle

__all__ = ["authority", "serve"]  # fixtures

pytestmark = pytest.mark.tools("openssl")


def now_ms():
    """The authority stamps by the machine's clock: what it stamps must be as new as that."""
    return int(time.time()) * 1000


@pytest.fixture(scope="module")
def fresh(make_bundle, tmp_path_factory):
    """A sealed bundle of a run of a minute ago."""
    return make_bundle(tmp_path_factory.mktemp("fresh"), start=now_ms() - 180_000)


@pytest.fixture
def forger(fresh, forging, tmp_path, signers):
    return forging.Forger(fresh, tmp_path, signers)


@pytest.fixture
def trusting(forger, authority):
    """The forger's copy, and a trust folder that knows the authority."""
    forger.trust(lambda doc: doc)
    add_tsa(forger.cast.trust, authority.root)
    return forger


def told(forger):
    report = verify_bundle(forger.path, read_trust(forger.cast.trust))
    return report, "\n".join(str(problem) for problem in report.problems)


def test_a_bundle_is_stamped_and_both_verifiers_and_openssl_agree(trusting, authority, serve):
    done = stamp_bundle(trusting.path, serve(authority.reply))
    assert done.token == "attestation.tsr"
    report, problems = told(trusting)
    assert not problems
    assert [name for name, _ in report.stamps] == ["attestation.tsr"]
    alone = trusting.alone()
    assert alone.returncode == 0, alone.stdout
    assert "attestation.tsr: Time stamp: " in alone.stdout
    checked = openssl(
        *("ts", "-verify", "-data", trusting.path / "attestation.dsse.json"),
        *("-in", trusting.path / "attestation.tsr"),
        *("-CAfile", trusting.cast.trust / "tsa-ca.pem"),
    )
    assert b"Verification: OK" in checked.stdout + checked.stderr


def test_an_authority_that_cannot_be_reached_is_recorded_and_asked_later(
    trusting, authority, serve
):
    done = stamp_bundle(trusting.path, "http://127.0.0.1:9/")
    assert done.token == ""
    assert "cannot be reached" in done.result
    assert told(trusting)[1] == ""
    stamp_bundle(trusting.path, serve(authority.reply))
    attempts = json.loads((trusting.path / "stamps.json").read_bytes())["attempts"]
    assert [attempt["token"] for attempt in attempts] == [None, "attestation.tsr"]
    assert told(trusting)[1] == ""


def test_a_later_stamp_leaves_every_earlier_one_as_it_is(trusting, authority, serve):
    url = serve(authority.reply)
    assert stamp_bundle(trusting.path, url).token == "attestation.tsr"
    assert stamp_bundle(trusting.path, url).token == "attestation.2.tsr"
    second = (trusting.path / "attestation.2.tsr").read_bytes()
    (trusting.path / "attestation.tsr").unlink()
    assert stamp_bundle(trusting.path, url).token == "attestation.3.tsr"
    assert (trusting.path / "attestation.2.tsr").read_bytes() == second
    # A name that the list knows is not given again even where the file is gone.
    (trusting.path / "attestation.3.tsr").unlink()
    assert stamp_bundle(trusting.path, url).token == "attestation.4.tsr"
    assert told(trusting)[1].splitlines() == [
        "attestation.tsr: is missing, but stamps.json names it",
        "attestation.3.tsr: is missing, but stamps.json names it",
    ]


@pytest.mark.parametrize("broken", [b"{", b"{}", b'{"attempts":5}'])
def test_a_list_that_cannot_be_read_is_said_before_anything_is_asked_or_written(
    trusting, serve, broken
):
    asked = []
    (trusting.path / "stamps.json").write_bytes(broken)
    with pytest.raises(InputFileError, match="nothing was asked for and nothing written"):
        stamp_bundle(trusting.path, serve(lambda query: asked.append(query) or b""))
    assert asked == []
    assert not list(trusting.path.glob("attestation*.tsr"))
    assert (trusting.path / "stamps.json").read_bytes() == broken


def test_a_list_that_cannot_be_written_does_not_hide_the_stamp(
    trusting, authority, serve, monkeypatch
):
    def full(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("drengine.evidence.bundle.timestamps.write_whole", full)
    with pytest.raises(InputFileError, match=r"the stamp itself is in attestation\.tsr"):
        stamp_bundle(trusting.path, serve(authority.reply))
    assert (trusting.path / "attestation.tsr").exists()


def test_more_stamps_than_names_are_refused_before_anything_is_asked(trusting, serve):
    (trusting.path / "attestation.99.tsr").write_bytes(b"")
    with pytest.raises(InputError, match="99 time stamps already"):
        stamp_bundle(trusting.path, serve(lambda _: b""))


def test_an_authority_that_lies_gives_no_stamp(trusting, serve):
    done = stamp_bundle(trusting.path, serve(lambda _: b"certainly"))
    assert done.token == ""
    assert "gave no time stamp" in done.result
    assert not (trusting.path / "attestation.tsr").exists()


def test_an_address_that_is_none_is_refused(trusting):
    with pytest.raises(InputError, match="not an http"):
        stamp_bundle(trusting.path, "file:///etc/passwd")


@pytest.mark.parametrize("kind", ["10 other document", "25 sha1", "25 no use", "25 stranger"])
def test_tampering_with_stamps_is_caught_by_both(trusting, authority, tmp_path, kind):
    data, by, algorithm = trusting.path / "attestation.dsse.json", authority, "sha256"
    if kind == "10 other document":
        data = trusting.path / "facts.json"
    elif kind == "25 sha1":
        algorithm = "sha1"
    else:
        folder = tmp_path / "other"
        folder.mkdir()
        by = Authority(folder)
    if kind == "25 no use":
        # openssl refuses to stamp so; the root is trusted, and the token is the stranger's.
        (trusting.cast.trust / "tsa-ca.pem").write_text((by.folder / "tsa.crt").read_text())
        by = authority
    (trusting.path / "attestation.tsr").write_bytes(by.stamp(data, algorithm))
    words = {
        "10 other document": "another document",
        "25 sha1": "sha1",
        "25 no use": "not signed by an authority",
        "25 stranger": "not signed by an authority",
    }[kind]
    _, problems = told(trusting)
    assert words in problems, problems
    assert trusting.alone().returncode == 9


def der(tag: int, content: bytes) -> bytes:
    size = len(content)
    length = bytes([size]) if size < 128 else b"\x82" + size.to_bytes(2, "big")
    return bytes([tag]) + length + content


def forge(good: Authority, careless: Authority, data: Path) -> bytes:
    """Take what a good authority says and have it signed by a certificate that may not."""
    folder = careless.folder
    (folder / "good").write_bytes(good.stamp(data))
    openssl("ts", "-reply", "-in", folder / "good", "-token_out", "-out", folder / "token")
    openssl(
        *("cms", "-verify", "-noverify", "-inform", "DER", "-in", folder / "token"),
        *("-out", folder / "said"),
    )
    openssl(
        *("cms", "-sign", "-nodetach", "-binary", "-cades", "-md", "sha256", "-outform", "DER"),
        *("-econtent_type", "1.2.840.113549.1.9.16.1.4", "-in", folder / "said"),
        *("-signer", folder / "tsa.crt", "-inkey", folder / "tsa.key", "-out", folder / "forged"),
    )
    granted = der(0x30, b"\x02\x01\x00")
    return der(0x30, granted + (folder / "forged").read_bytes())


@pytest.mark.parametrize(
    ("usage", "good"),
    [("critical,timeStamping", True), ("timeStamping", False), ("emailProtection", False)],
)
def test_25_a_certificate_that_may_not_stamp_is_refused(trusting, authority, tmp_path, usage, good):
    folder = tmp_path / "careless"
    folder.mkdir()
    careless = Authority(folder, usage=usage)
    made = forge(authority, careless, trusting.path / "attestation.dsse.json")
    (trusting.path / "attestation.tsr").write_bytes(made)
    add_tsa(trusting.cast.trust, careless.root)
    problems = told(trusting)[1]
    # The first row shows that the forged form itself is sound.
    assert ("may not stamp" in problems) is not good, problems
    assert trusting.alone().returncode == (0 if good else 9)


def test_checkpoints_of_a_run_that_goes_on_are_stamped_and_anchor_it(
    signers, authority, serve, tmp_path
):
    signers.number = 0
    store = MemoryStore()
    begun = now_ms() - 180_000
    story = recovery_stories.recover(Story(store, make_plan(), cast=signers, start=begun))
    before = [store.head(row.run) for row in store.runs()]
    assert stamp_run(store, story.run, "http://127.0.0.1:9/").token == ""
    assert stamp_run(store, story.run, serve(authority.reply)).token == "checkpoint-02"
    assert [store.head(row.run) for row in store.runs()] == before
    kept = stored_checkpoints(store, story.run)
    assert sorted(kept) == ["01.json", "02.json", "02.tsr"]
    path = seal(store, SealRequest(story.run, tmp_path / "b", signers.sealer, checkpoints=kept))
    trust = tmp_path / "trust"
    shutil.copytree(signers.trust, trust)
    add_tsa(trust, authority.root)
    report = verify_bundle(path, read_trust(trust))
    assert [str(problem) for problem in report.problems] == []
    assert report.unanchored == ()
    assert any("was not stamped" in note for note in report.notes)


def stamped_at(place, start, signers, authority):
    """Seal a run whose heads were stamped now; return bundle and a trust folder for it."""
    signers.number = 0
    store = MemoryStore()
    plan = make_plan(target_hsm="contoso-s")
    story = recovery_stories.recover(Story(store, plan, cast=signers, start=start))
    heads = [(row.run, store.head(row.run)) for row in store.runs()]
    rows = [{"run": run, "seq": head.seq, "sha256": head.sha256} for run, head in heads]
    doc = canonical({"schema": "drengine/checkpoint/v1", "heads": rows}) + b"\n"
    (place / "heads").write_bytes(doc)
    kept = {"01.json": doc, "01.tsr": authority.stamp(place / "heads")}
    out = place / story.run
    seal(store, SealRequest(story.run, out, signers.sealer, checkpoints=kept))
    shutil.copytree(signers.trust, place / "trust")
    add_tsa(place / "trust", authority.root)
    return out, place / "trust"


@pytest.fixture(scope="module")
def stamped(signers, authority, tmp_path_factory):
    """A bundle whose run was stamped when it had ended, and a trust folder for it."""
    place = tmp_path_factory.mktemp("stamped")
    return stamped_at(place, now_ms() - 180_000, signers, authority)


def test_an_insider_is_caught_up_to_the_last_stamp_by_both(stamped, forging, signers, tmp_path):
    bundle, trust = stamped
    forger = forging.Forger(bundle, tmp_path, signers)
    records = forger.records()
    place = next(
        i
        for i, doc in enumerate(records)
        if doc["type"] == "step.succeeded" and doc["body"]["step"] == "prove-databases"
    )
    records[place]["body"]["outputs"] = {"note": "made up"}
    forger.rechain(records)
    forger.rebuild()
    report = verify_bundle(forger.path, read_trust(trust))
    problems = "\n".join(str(problem) for problem in report.problems)
    assert f"names record {len(records) - 1} of {forger.run}" in problems, problems
    alone = forging.verify_standalone(forger.path, trust)
    assert alone.returncode == 9
    assert "with another digest" in alone.stdout


def test_what_a_stamp_covers_needs_no_later_signature_for_both(stamped, forging):
    bundle, trust = stamped
    assert verify_bundle(bundle, read_trust(trust)).unanchored == ()
    alone = forging.verify_standalone(bundle, trust)
    assert alone.returncode == 0, alone.stdout
    assert "signature or time stamp covers" not in alone.stdout


def test_a_stamp_counts_after_the_authoritys_certificates_ran_out_for_both(forger, tmp_path):
    folder = tmp_path / "short"
    folder.mkdir()
    short = Authority(folder)
    forger.trust(lambda doc: doc)
    short.run_out_in(5)  # a busy machine may need seconds for the stamp
    ends = time.time() + 6
    (forger.path / "attestation.tsr").write_bytes(
        short.stamp(forger.path / "attestation.dsse.json")
    )
    add_tsa(forger.cast.trust, short.root)
    time.sleep(max(0.0, ends - time.time()))
    report, problems = told(forger)
    assert problems == ""
    assert [file for file, _ in report.stamps] == ["attestation.tsr"]
    assert forger.alone().returncode == 0
    # One that was made when the certificate had run out already shows nothing.
    late = short.stamp(forger.path / "attestation.dsse.json")
    (forger.path / "attestation.tsr").write_bytes(late)
    assert "attestation.tsr: is not signed by an authority" in told(forger)[1]
    assert forger.alone().returncode == 9


def test_an_openssl_that_knows_no_time_but_now_checks_stamps_too_for_both(
    trusting, authority, tmp_path, monkeypatch
):
    (trusting.path / "attestation.tsr").write_bytes(
        authority.stamp(trusting.path / "attestation.dsse.json")
    )
    real, libre = shutil.which("openssl"), tmp_path / "bin" / "openssl"
    libre.parent.mkdir()
    libre.write_text(f'#!/bin/sh\ncase "$*" in *-attime*) exit 1;; esac\nexec {real} "$@"\n')
    libre.chmod(0o755)
    monkeypatch.setenv("PATH", f"{libre.parent}:{os.environ['PATH']}")
    assert told(trusting)[1] == ""
    assert trusting.alone().returncode == 0
    shutil.copy(trusting.path / "facts.json", trusting.path / "attestation.tsr")
    assert "attestation.tsr: is not a time stamp" in told(trusting)[1]


def test_a_stamp_counts_whatever_the_order_of_its_certificates(forger, tmp_path_factory):
    """OpenSSL puts the signer first. DER wants the shorter one first, and strict parsers insist."""
    chained = Authority(tmp_path_factory.mktemp("chained"), name="tsa" * 20)
    with (chained.folder / "config").open("a") as config:
        config.write(f"certs = {chained.folder}/root.crt\n")
    forger.trust(lambda doc: doc)
    add_tsa(forger.cast.trust, chained.root)
    token = chained.stamp(forger.path / "attestation.dsse.json")
    (forger.path / "attestation.tsr").write_bytes(token)
    report, problems = told(forger)
    assert (problems, [file for file, _ in report.stamps]) == ("", ["attestation.tsr"])


@pytest.mark.parametrize("fraction_digits", [0, 3])
def test_a_stamp_in_ber_has_the_time_that_openssl_shows(tmp_path_factory, fraction_digits):
    precise = Authority(tmp_path_factory.mktemp("precise"))
    with (precise.folder / "config").open("a") as config:
        config.write(f"clock_precision_digits = {fraction_digits}\n")
    data, token = precise.folder / "config", precise.folder / "ber.tsr"
    content = precise.stamp(data).removeprefix(b"\x30\x82")[2:]
    token.write_bytes(b"\x30\x80" + content + b"\0\0")  # an indefinite length
    stamp = check_stamp(data, token, precise.folder / "root.crt")
    assert (stamp.why, stamp.accuracy_ms) == ("", 1000)
    shown = openssl("ts", "-reply", "-in", token, "-text").stdout.decode()
    assert f"Time stamp: {stamp.time}" in shown.splitlines()


def test_a_stamp_counts_with_version_1_of_signed_data(authority, tmp_path):
    data, token = authority.folder / "config", tmp_path / "old.tsr"
    before, version, after = authority.stamp(data).partition(b"\x02\x01\x03\x31")
    assert version
    token.write_bytes(before + b"\x02\x01\x01\x31" + after)
    assert check_stamp(data, token, authority.folder / "root.crt").why == ""


def test_a_stamp_over_the_seal_covers_the_ends_of_all_chains_for_both(trusting, authority, serve):
    assert len(told(trusting)[0].unanchored) == 3
    stamp_bundle(trusting.path, serve(authority.reply))
    assert told(trusting)[0].unanchored == ()
    assert "signature or time stamp covers" not in trusting.alone().stdout


def test_a_stamp_that_came_long_after_the_run_says_what_it_shows(
    make_bundle, forging, authority, tmp_path, signers
):
    old = forging.Forger(
        make_bundle(tmp_path / "old", start=now_ms() - 86_400_000), tmp_path, signers
    )
    old.trust(lambda doc: doc)
    add_tsa(old.cast.trust, authority.root)
    (old.path / "attestation.tsr").write_bytes(authority.stamp(old.path / "attestation.dsse.json"))
    report, problems = told(old)
    assert (problems, len(report.unanchored)) == ("", 3)
    assert any("not that the records are as they were made" in note for note in report.notes)
    assert "it shows what was sealed by then" in old.alone().stdout


def test_an_authority_that_stamps_something_else_gives_no_stamp(trusting, authority, serve):
    other = authority.stamp(trusting.path / "facts.json")
    done = stamp_bundle(trusting.path, serve(lambda _: other))
    assert done.token == ""
    assert "stamped something else" in done.result


def test_an_old_answer_played_back_is_no_new_stamp(trusting, authority, serve):
    old = authority.stamp(trusting.path / "attestation.dsse.json")
    done = stamp_bundle(trusting.path, serve(lambda _: old))
    assert done.token == ""
    assert "answered another request" in done.result
    assert not (trusting.path / "attestation.tsr").exists()


def test_an_authority_that_keeps_silent_ends_in_time(serve):
    never = threading.Event()
    address = serve(lambda _: b"x" * never.wait(30))
    with pytest.raises(InputFileError, match="cannot be reached"):
        request_stamp(address, b"heads", seconds=0.2)
    never.set()


def test_a_stamp_that_came_late_covers_nothing_and_says_so_by_both(
    signers, authority, tmp_path, forging
):
    """An insider may rewrite a tail and have it stamped afterwards: that shows nothing of it."""
    bundle, trust = stamped_at(tmp_path, now_ms() - 3_600_000, signers, authority)
    report = verify_bundle(bundle, read_trust(trust))
    assert [str(problem) for problem in report.problems] == []
    assert len(report.unanchored) == 3
    (gap,) = [note for note in report.notes if "after the newest record" in note]
    assert gap.startswith(("checkpoints/01.tsr was made 58m", "checkpoints/01.tsr was made 58 min"))
    alone = forging.verify_standalone(bundle, trust)
    assert alone.returncode == 0, alone.stdout
    assert "01.tsr was made 58 min after the newest record" in alone.stdout
    for span in report.unanchored:
        assert f"signature or time stamp covers {span.partition(': ')[2]}" in alone.stdout


def test_a_stamp_tells_how_far_the_clock_of_the_host_was_ahead(signers, authority, tmp_path):
    bundle, trust = stamped_at(tmp_path, now_ms() + 60_000, signers, authority)
    report = verify_bundle(bundle, read_trust(trust))
    (ahead,) = [note for note in report.notes if "the host's clock" in note]
    assert re.fullmatch(
        r"checkpoints/01.tsr: by the authority's time .* at least [23](m\d\ds| min) ahead.", ahead
    )
    assert report.problems == ()


def test_a_clock_is_not_called_ahead_by_less_than_the_accuracy_of_the_stamp(
    signers, tmp_path, tmp_path_factory
):
    authority = Authority(tmp_path_factory.mktemp("coarse"))
    config = authority.folder / "config"
    config.write_text(config.read_text().replace("secs:1", "secs:240, millisecs:500"))
    bundle, trust = stamped_at(tmp_path, now_ms() + 60_000, signers, authority)
    report = verify_bundle(bundle, read_trust(trust))
    assert [note for note in report.notes if "the host's clock" in note] == []
    assert report.problems == ()


def test_a_stamp_from_before_its_record_is_refused_by_both(signers, authority, tmp_path, forging):
    bundle, trust = stamped_at(tmp_path, now_ms() + 3_600_000, signers, authority)
    problems = "\n".join(map(str, verify_bundle(bundle, read_trust(trust)).problems))
    assert re.search(r"was stamped 1h01m before record \d+ of \S+ is dated", problems)
    alone = forging.verify_standalone(bundle, trust)
    assert alone.returncode == 9
    assert re.search(r"was stamped before record \d+ of \S+ is dated", alone.stdout)


def test_a_seal_stamped_before_its_newest_record_is_refused_by_both(
    make_bundle, forging, authority, serve, tmp_path, signers
):
    ahead = make_bundle(tmp_path / "ahead", start=now_ms() + 3_600_000)
    forger = forging.Forger(ahead, tmp_path / "copy", signers)
    forger.trust(lambda doc: doc)
    add_tsa(forger.cast.trust, authority.root)
    stamp_bundle(forger.path, serve(authority.reply))
    assert "attestation.tsr: is from before the newest record" in told(forger)[1]
    assert "attestation.tsr: is from before the newest record" in forger.alone().stdout


def test_a_stamp_that_was_taken_away_again_is_missed_by_both(trusting, authority, serve):
    stamp_bundle(trusting.path, serve(authority.reply))
    (trusting.path / "attestation.tsr").unlink()
    assert "attestation.tsr: is missing, but stamps.json names it" in told(trusting)[1]
    alone = trusting.alone()
    assert alone.returncode == 9
    assert "attestation.tsr: is missing, but stamps.json names it" in alone.stdout


@pytest.mark.parametrize(
    "doc",
    [
        7,
        {"schema": "drengine/stamps/v1", "attempts": "none"},
        {"schema": "another/v1", "attempts": []},
        {"schema": "drengine/stamps/v1", "attempts": [{"tsa": "x", "token": None, "more": "y"}]},
        {"schema": "drengine/stamps/v1", "attempts": [{"tsa": "x", "token": "../a", "why": ""}]},
    ],
)
def test_a_list_of_stamps_holds_attempts_and_nothing_else(trusting, doc):
    (trusting.path / "stamps.json").write_bytes(canonical(doc) + b"\n")
    assert "stamps.json: is not a list of attempts" in told(trusting)[1]
    alone = trusting.alone()
    assert alone.returncode == 9
    assert "Traceback" not in alone.stderr


def test_a_stamp_larger_than_any_stamp_is_not_given_to_openssl(trusting):
    with (trusting.path / "attestation.tsr").open("wb") as file:
        file.truncate((1 << 20) + 1)
    assert "attestation.tsr: is larger than 1,048,576 bytes" in told(trusting)[1]
    assert "attestation.tsr is larger than 1,048,576 bytes" in trusting.alone().stdout


@pytest.mark.parametrize(("limit", "word"), [("not_after", "been valid"), ("not_before", "before")])
def test_a_seal_outside_the_time_of_its_key_is_refused_by_both(trusting, limit, word):
    at = {"not_after": "2020-01-01T00:00:00.000Z", "not_before": "2999-01-01T00:00:00.000Z"}[limit]
    change_trust(trusting, lambda doc: doc["sealers"][0].update({limit: at}))
    report, problems = told(trusting)
    assert re.search(f"is sealed at .* or later, but the key .*{word}", problems), problems
    assert report.sealed_by == ""
    assert re.search("when it was sealed, its key was no(t| longer) valid", trusting.alone().stdout)


def test_a_key_revoked_later_keeps_what_it_had_stamped_before_for_both(trusting, authority, serve):
    stamp_bundle(trusting.path, serve(authority.reply))
    revoked = {"revoked": utc_text(now_ms() + 60_000)}
    change_trust(trusting, lambda doc: doc["sealers"][0].update(revoked))
    assert told(trusting)[1] == ""
    assert trusting.alone().returncode == 0
    (trusting.path / "attestation.tsr").unlink()
    (trusting.path / "stamps.json").unlink()
    assert "no time stamp shows that it was sealed before" in told(trusting)[1]
    assert "is signed with a revoked key" in trusting.alone().stdout


def test_a_stamp_of_later_does_not_spoil_what_a_retired_key_sealed_for_both(
    trusting, authority, serve
):
    """Evidence is stamped again when the first authority's root is about to run out."""
    until = {"not_after": utc_text(now_ms() - 60_000)}
    change_trust(trusting, lambda doc: doc["sealers"][0].update(until))
    stamp_bundle(trusting.path, serve(authority.reply))
    report, problems = told(trusting)
    assert problems == ""
    assert any("No time stamp shows that it sealed before" in note for note in report.notes)
    assert trusting.alone().returncode == 0


def test_a_key_that_counts_for_a_time_is_judged_by_the_stamp_where_there_is_one(
    trusting, authority, serve
):
    change_trust(
        trusting, lambda doc: doc["sealers"][0].update(not_after="2999-01-01T00:00:00.000Z")
    )
    report, problems = told(trusting)
    assert problems == ""
    assert any("The sealing key is valid until 2999" in note for note in report.notes)
    assert "the sealing key expires" in trusting.alone().stdout
    stamp_bundle(trusting.path, serve(authority.reply))
    assert not any("counts until" in note for note in told(trusting)[0].notes)
    assert "key expires" not in trusting.alone().stdout


def change_trust(forger, change):
    file = forger.cast.trust / "trust.json"
    doc = json.loads(file.read_bytes())
    change(doc)
    file.write_text(json.dumps(doc))
