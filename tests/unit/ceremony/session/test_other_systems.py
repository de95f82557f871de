"""Custodians on Windows and macOS, as far as that can be shown on Linux."""

import sys
from types import SimpleNamespace

import pytest

from drengine.ceremony.documents.contribution import host_with_gaps
from drengine.ceremony.documents.fields import is_plain_text
from drengine.ceremony.session.contribute import reformat_to_digest
from drengine.ceremony.session.verify import verify_transcript
from drengine.ceremony.workers import hardening, spawn, token
from drengine.ceremony.workers.messages import KeySource
from drengine.cli.main import run
from drengine.common import system
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import CeremonyError, ShareError
from drengine.common.files import typed_path

AS_ON_WINDOWS = """
from drengine.ceremony.workers import channel, hardening
channel.IS_WINDOWS = hardening.IS_WINDOWS = True
print("a token's module says hello", end="")
main()
"""


@pytest.fixture
def macos(monkeypatch):
    monkeypatch.setattr(hardening, "sys", SimpleNamespace(platform="darwin", settrace=id))
    monkeypatch.setattr(hardening.faulthandler, "disable", lambda: None)
    monkeypatch.setattr(hardening.resource, "setrlimit", lambda *_: None)
    monkeypatch.setattr(hardening.resource, "getrlimit", lambda _: (0, 0))


@pytest.mark.usefixtures("macos")
def test_swap_is_unknown_on_macos():
    found = hardening.harden()
    assert (found.swap_active, found.may_swap, found.not_dumpable) == (None, True, False)


@pytest.mark.parametrize("command", ["open", "add", "combine"])
@pytest.mark.usefixtures("macos")
def test_combining_is_refused_before_any_option_is_asked_for(capsys, command):
    assert run(["ceremony", command]) == 2
    assert "needs Linux" in capsys.readouterr().err


@pytest.mark.slow
def test_the_transcript_names_the_custodian_whose_machine_lacked_protections(
    open_ceremony, monkeypatch
):
    start = spawn.start_line("drengine.ceremony.workers.contribute").removesuffix("main()")
    monkeypatch.setattr(spawn, "start_line", lambda *_: start + AS_ON_WINDOWS)
    monkeypatch.setattr(spawn, "IS_WINDOWS", True)
    monkeypatch.chdir(open_ceremony.folder)
    words = "ceremony contribute --request session/request.json --sd-file sd.json --key keys/1.key"
    assert run([*words.split(), "--name", "Ada", "--code", open_ceremony.code(), "--out", "a"]) == 0
    assert open_ceremony.combine("--contribution", "a", *open_ceremony.shares(2)).returncode == 0
    proven = verify_transcript(open_ceremony.transcript.read_bytes())
    gaps = proven.attestations[0].statement.gaps
    (remark,) = (text for text in proven.remarks if "debuggers" in text)
    assert remark.endswith(f"Ada reported: {gaps}")


def test_a_worker_that_cannot_start_is_explained(monkeypatch):
    monkeypatch.setattr(spawn, "IS_WINDOWS", True)
    monkeypatch.setattr(sys, "executable", "/no/python")
    with pytest.raises(CeremonyError, match="could not be started"):
        spawn.ask_child("", b"")


def test_a_report_keeps_the_released_format_and_the_word_that_identifies_the_machine():
    host = "x" * 220 + " 0123456789ab"
    assert host_with_gaps(host, "Linux", []) == host
    reported = host_with_gaps(host, "Windows", ["memory not locked"])
    assert is_plain_text(reported)
    assert reported.split()[-1] == "0123456789ab"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_domain_file_is_recognized_whichever_copy_was_saved_on_windows(encoding):
    plain, saved = b"{\n}", "{\r\n}\r\n".encode(encoding)
    assert reformat_to_digest(saved, sha256_hex(plain)) == plain
    assert reformat_to_digest(plain, sha256_hex(saved)) == saved


def test_a_pasted_path_keeps_its_backslashes(tmp_path):
    (file := tmp_path / "Zoë\\ files").touch()
    assert typed_path(f'"{file}"\r\n') == file


def test_a_key_on_a_fat_stick_needs_a_passphrase_and_is_reported(tmp_path, people, monkeypatch):
    monkeypatch.setattr(system, "_is_fat", lambda _: True)
    (key := tmp_path / "a.key").write_bytes(people[0].key_pem(b"secret"))
    key.chmod(0o755)
    with token.open_holder(KeySource(key, None, b"secret")) as (holder, _):
        assert holder.gaps
    with monkeypatch.context() as other_user:
        other_user.setattr("os.geteuid", lambda: key.stat().st_uid + 1)
        with (
            pytest.raises(ShareError, match="belongs"),
            token.open_holder(KeySource(key, None, b"secret")),
        ):
            pass
    key.write_bytes(people[0].key_pem())
    with pytest.raises(ShareError, match="isn't encrypted"), token.open_holder(KeySource(key)):
        pass


def test_windows_loads_only_an_installed_module(tmp_path, monkeypatch):
    monkeypatch.setattr(token, "IS_WINDOWS", True)
    monkeypatch.setenv("SYSTEMROOT", str(tmp_path))
    (writable := tmp_path / "System32" / "Tasks").mkdir(parents=True)
    (installed := writable.parent / "a.dll").touch()
    (writable / "a.dll").touch()
    assert token.trusted_module(installed) == installed
    with pytest.raises(ShareError, match="not loaded"):
        token.trusted_module(writable / "a.dll")
