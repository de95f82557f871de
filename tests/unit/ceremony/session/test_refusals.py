"""What a ceremony refuses, by name, and that nothing was written when it did."""

import json
import re

import pytest
from click.testing import CliRunner
from support import domain_writer

from drengine.cli.ceremony.contribute import contribute_command
from drengine.cli.ceremony.open import open_command
from drengine.cli.ceremony.verify import status_command
from drengine.common.errors import InputFileError, UsageError

pytestmark = pytest.mark.slow


def assert_refused(result, words, out=None, code=15):
    said = re.sub(r"\x1b\[[0-9;]*m", "", result.stderr.decode())
    assert result.returncode == code, said
    assert re.search(words, said), said
    assert "Traceback" not in said
    assert out is None or not out.exists()


def test_too_few_contributions_leave_the_ceremony_open(open_ceremony):
    shares = open_ceremony.shares(1)
    assert_refused(open_ceremony.combine(*shares), "needs 2 of its 3 custodians; 1 contributed")
    assert not (open_ceremony.folder / "blob.json").exists()
    assert open_ceremony.running.poll() is None
    assert open_ceremony.combine(*open_ceremony.shares(2)).returncode == 0


def test_the_same_contribution_twice_counts_once(open_ceremony):
    first = open_ceremony.shares(1)
    done = open_ceremony.combine(*first, *first)
    assert_refused(done, "needs 2 of its 3 custodians; 1 contributed")
    assert b"was already there and is counted once" in done.stderr


def test_one_custodian_with_two_contributions_is_refused(open_ceremony):
    one = open_ceremony.shares(1)
    other, out = open_ceremony.contribute(1, out=open_ceremony.folder / "again.json")
    assert other.returncode == 0
    assert_refused(
        open_ceremony.combine(*one, "--contribution", out), "two contributions are of the same"
    )


def test_a_contribution_to_another_ceremony_is_refused(open_ceremony):
    stranger = open_ceremony.shares(1)
    open_ceremony.end()
    open_ceremony.printed.clear()
    open_ceremony.session.rename(open_ceremony.folder / "old")
    open_ceremony.open("--class", "drill")
    assert_refused(open_ceremony.combine(*stranger), "was given to another request")
    assert open_ceremony.entries()[-1]["kind"] == "refused"


def test_a_drills_contribution_never_serves_an_incident(open_ceremony):
    drill = open_ceremony.shares(1)
    open_ceremony.end()
    open_ceremony.printed.clear()
    open_ceremony.session.rename(open_ceremony.folder / "old")
    open_ceremony.open("--class", "incident", "--witness", "Wanda")
    assert_refused(open_ceremony.combine(*drill), "a drill's share can't be used in an incident")


def test_an_incident_needs_a_witness(ceremony):
    result = ceremony.command(
        *("open", "--session", ceremony.session, "--sd-file", ceremony.folder / "sd.json"),
        *("--exchange-cert", ceremony.folder / "exchange.cer", "--target", "t"),
        *("--combiner", "Olga", "--purpose", "p", "--class", "incident"),
    )
    assert_refused(result, "needs a witness")
    assert not ceremony.session.exists()


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (lambda place: place.write_bytes(b""), "cannot be its folder: Not a directory"),
        (lambda place: (place.mkdir(), (place / "x").write_bytes(b"")), "is not empty"),
        (lambda place: place.symlink_to(place.parent / "gone"), "folder .*: File exists"),
    ],
    ids=["file", "full", "dangling link"],
)
def test_a_place_that_cannot_be_the_ceremonys_folder_is_refused(ceremony, spoil, words):
    spoil(ceremony.session)
    files = ["--sd-file", ceremony.folder / "sd.json"]
    files += ["--exchange-cert", ceremony.folder / "exchange.cer", "--session", ceremony.session]
    people = ["--target", "t", "--combiner", "Olga", "--purpose", "p", "--class", "drill"]
    told = CliRunner().invoke(open_command, [*map(str, files), *people])
    assert isinstance(told.exception, InputFileError)
    assert re.search(words, told.exception.message)
    assert told.exception.hint


def test_the_combiner_is_no_custodian_and_a_witness_neither(ceremony):
    ceremony.open("--class", "drill", "--witness", "Wanda")
    assert_refused(ceremony.contribute(1, "--name", "olga ")[0], "is the combiner of this ceremony")
    assert_refused(ceremony.contribute(1, "--name", "WANDA")[0], "is a witness of this ceremony")


def test_a_wrong_code_opens_nothing_and_shows_no_right_one(open_ceremony):
    result, out = open_ceremony.contribute(1, "--code", "0000 " * 6)
    assert_refused(result, "typed code is not the code", out)
    assert open_ceremony.code().replace(" ", "") not in result.stderr.decode().replace(" ", "")


def test_the_code_may_be_typed_in_words(open_ceremony):
    words = open_ceremony.code("  in words").upper()
    assert open_ceremony.contribute(1, "--code", words)[0].returncode == 0


@pytest.mark.parametrize("saved", [b"\n", b"\r\n"])
def test_a_copy_of_the_domain_with_a_line_end_more_is_the_same_domain(open_ceremony, saved):
    copy = open_ceremony.folder / "copy.json"
    copy.write_bytes((open_ceremony.folder / "sd.json").read_bytes() + saved)
    assert open_ceremony.contribute(1, "--sd-file", copy)[0].returncode == 0


def test_a_domain_that_is_not_the_requests_is_refused_before_a_key_is_opened(open_ceremony, people):
    other = open_ceremony.folder / "other.json"
    other.write_bytes(domain_writer.write_domain(people[:3], 2).data)
    (open_ceremony.folder / "keys" / "1.key").unlink()
    result, out = open_ceremony.contribute(1, "--sd-file", other)
    assert_refused(result, "it is another domain, or one of the two was changed", out)


def test_a_stranger_is_refused(open_ceremony):
    assert_refused(open_ceremony.contribute(4)[0], "opens none of the 3 shares")


def test_a_key_that_is_not_its_certificates_is_refused(open_ceremony):
    keys = open_ceremony.folder / "keys"
    result, out = open_ceremony.contribute(1, "--cert", keys / "2.cer", "--name", "Ben")
    assert_refused(result, "does not belong to its certificate", out)


def test_a_wrong_passphrase_is_named(open_ceremony, people):
    key = open_ceremony.folder / "keys" / "1.key"
    key.write_bytes(people[0].key_pem(b"right"))
    assert_refused(open_ceremony.contribute(1, secret=b"wrong\n")[0], "the passphrase is wrong")
    assert open_ceremony.contribute(1, secret=b"right\n")[0].returncode == 0


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (lambda key: key.chmod(0o644), "others on this machine may read the key"),
        (lambda key: key.rename(key.with_name("x")) and key.symlink_to("x"), "symbolic link"),
        (lambda key: key.write_bytes(b"-" * 70_000), "more than 65536 bytes"),
        (lambda key: key.unlink(), "No such file"),
    ],
    ids=["mode", "link", "size", "missing"],
)
def test_a_key_file_that_is_not_guarded_is_refused(open_ceremony, spoil, words):
    spoil(open_ceremony.folder / "keys" / "1.key")
    assert_refused(open_ceremony.contribute(1)[0], words)


def test_an_oversized_request_is_refused(open_ceremony):
    big = open_ceremony.folder / "big.json"
    big.write_bytes(b" " * 33_000)
    assert_refused(
        open_ceremony.contribute(1, "--request", big)[0], "more than 32768 bytes", code=3
    )


def test_a_plain_key_needs_a_word_in_an_incident(ceremony):
    ceremony.open("--class", "incident", "--witness", "Wanda")
    assert_refused(ceremony.contribute(1)[0], "has no passphrase")
    home = ceremony.folder / "home1"
    accepted = ceremony.command(
        *("contribute", "--request", ceremony.request, "--sd-file", ceremony.folder / "sd.json"),
        *("--name", "Ada", "--code", ceremony.code(), "--out", home / "share.json"),
        *("--key", ceremony.folder / "keys" / "1.key", "--accept-plain-key"),
    )
    assert accepted.returncode == 0
    statement = json.loads((home / "share.json").read_bytes())["statement"]
    assert statement["holder"]["encrypted"] is False


def test_an_incident_with_all_keys_on_one_machine_needs_a_word(ceremony):
    words = [
        *("combine", "--sd-file", ceremony.folder / "sd.json"),
        *("--exchange-cert", ceremony.folder / "exchange.cer", "--out", ceremony.folder / "b.json"),
        *("--key", ceremony.folder / "keys" / "1.key", "--key", ceremony.folder / "keys" / "2.key"),
    ]
    assert_refused(ceremony.command(*words), "all keys of a quorum on one machine", code=8)
    transcript = ceremony.folder / "t.json"
    made = ceremony.command(*words, "--keys-on-one-machine", "--transcript", transcript)
    assert made.returncode == 0
    proof = ceremony.command("verify", transcript, "--blob", ceremony.folder / "b.json")
    assert b"ALL KEYS WERE ON ONE MACHINE (incident)" in proof.stdout


def test_cancel_ends_the_ceremony_and_its_contributions_open_nothing(open_ceremony):
    shares = open_ceremony.shares(1, 2)
    words = (
        "cancel",
        "--session",
        open_ceremony.session,
        "--reason",
        "wrong target",
        "--by",
        "Olga",
    )
    assert open_ceremony.command(*words).returncode == 0
    assert open_ceremony.running.wait(20) == 15
    assert_refused(open_ceremony.combine(*shares), "no ceremony is open")
    status = open_ceremony.command("status", "--session", open_ceremony.session, "-o", "json")
    assert json.loads(status.stdout)["outcome"] == "cancelled"


def test_a_session_that_was_killed_says_that_its_key_is_gone(open_ceremony):
    open_ceremony.running.kill()
    open_ceremony.running.wait()
    status = open_ceremony.command("status", "--session", open_ceremony.session)
    assert b"the one-time key was deleted" in status.stdout


def test_a_deviation_stands_in_the_transcript(open_ceremony):
    words = (
        "deviation",
        "--session",
        open_ceremony.session,
        "--text",
        "the lamp failed",
        "--by",
        "Olga",
    )
    assert open_ceremony.command(*words).returncode == 0
    assert open_ceremony.combine(*open_ceremony.shares(1, 2)).returncode == 0
    shown = open_ceremony.command(
        "verify", open_ceremony.transcript, "--blob", open_ceremony.folder / "blob.json"
    )
    assert shown.returncode == 0
    assert "⚠ Olga: the lamp failed" in shown.stdout.decode()
    assert "NOT SIGNED" in shown.stdout.decode()


def test_a_changed_transcript_does_not_hold(open_ceremony):
    assert open_ceremony.combine(*open_ceremony.shares(1, 2)).returncode == 0
    good = open_ceremony.transcript.read_bytes()
    changed = open_ceremony.folder / "changed.json"
    changed.write_bytes(good.replace(b"drill 7", b"drill 8"))
    assert_refused(open_ceremony.command("verify", changed), "does not follow|not the hash", code=9)
    other = open_ceremony.folder / "other-blob.json"
    other.write_bytes(
        (open_ceremony.folder / "blob.json").read_bytes().replace(b"hsm_backup", b"hsm_bockup")
    )
    result = open_ceremony.command("verify", open_ceremony.transcript, "--blob", other)
    assert result.returncode in (3, 9)


def test_a_refused_file_is_named_and_the_ceremonys_status_lists_the_refusal(
    open_ceremony, tmp_path
):
    made, good = open_ceremony.contribute(1, "-o", "json")
    facts = json.loads(made.stdout)
    assert facts["schema"] == "drengine/ceremony-contributed/v1"
    assert facts["attestation"]["statement"]["custodian"] == "Ada"
    assert json.loads(good.read_bytes())["share"] not in made.stdout.decode()
    bad = tmp_path / "by-phone.json"
    bad.write_bytes(b"not a contribution")
    added = open_ceremony.command("add", "--session", open_ceremony.session, good, bad)
    assert_refused(added, "by-phone.json: reading the contribution", code=3)
    shown = CliRunner().invoke(status_command, ["--session", str(open_ceremony.session)])
    assert "Quorum:     1 of 2 contributed" in shown.output
    assert "✗ refused contribution: reading the contribution: it is not JSON" in shown.output


def test_a_contribution_and_facts_about_it_do_not_share_one_stream():
    words = ["--request", "r", "--sd-file", "s", "--name", "n", "--out", "-", "-o", "json"]
    told = CliRunner().invoke(contribute_command, words)
    assert isinstance(told.exception, UsageError)
    assert "--out - puts the contribution" in told.exception.message
