"""`drengine key trust-tsa`: whose time stamps count is entered by a command, and only then do they."""

import os
import shutil
import subprocess
import sys

import pytest
from support import recovery_stories
from support.forged_bundles import Signers
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore
from support.stamp_authority import Authority, authority, serve

from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.seal import SealRequest, seal
from drengine.evidence.bundle.timestamps import stamp_bundle

__all__ = ["authority", "serve"]  # fixtures

pytestmark = pytest.mark.tools("openssl")


@pytest.fixture
def root(authority, tmp_path):
    file = tmp_path / "root.pem"
    file.write_text(authority.root)
    return file


@pytest.fixture
def sealed(tmp_path):
    """A sealed bundle and the folder that trusts its people, without a root for stamps."""
    cast = Signers(tmp_path / "trust")
    store = MemoryStore()
    told = recovery_stories.recover(Story(store, make_plan(), cast=cast))
    return seal(store, SealRequest(told.run, tmp_path / "bundle", cast.sealer))


def test_a_stamp_counts_once_its_root_was_entered_and_not_before(
    command, authority, serve, sealed, root, tmp_path
):
    stamp_bundle(sealed, serve(authority.reply))
    before = command("verify", sealed, "--trust", tmp_path / "trust")
    assert (before.code, "has no root for time stamps" in before.out) == (0, True)
    entered = command("key", "trust-tsa", tmp_path / "trust", "--root", root)
    assert (entered.code, "CN=root" in entered.out) == (0, True), entered.err
    after = command("verify", sealed, "--trust", tmp_path / "trust")
    assert (after.code, "attestation.tsr: stamped" in after.out) == (0, True)
    assert "has no root" not in after.out


def test_a_stamp_verifies_with_an_openssl_that_writes_crlf_and_has_no_configuration(
    command, authority, serve, sealed, root, tmp_path, monkeypatch
):
    stamp_bundle(sealed, serve(authority.reply))
    command("key", "trust-tsa", trust := tmp_path / "trust", "--root", root)
    line = f'OPENSSL_CONF={tmp_path}/none {shutil.which("openssl")} "$@" | sed "s/$/\\r/"'
    (tmp_path / "openssl").write_text(f"#!/bin/bash\nset -o pipefail\n{line}\n")
    (tmp_path / "openssl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    ended = command("verify", sealed, "--trust", trust, "-o", "json")
    assert (ended.code, len(ended.document["stamps"])) == (0, 1)
    subprocess.run([sys.executable, sealed / "verify.py", sealed, trust], check=True)


def test_a_second_authority_does_not_put_the_first_one_out(command, authority, root, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    second = Authority(other)
    for file in (root, other / "root.crt"):
        ended = command("key", "trust-tsa", tmp_path / "trust", "--root", file, "-o", "json")
        assert [row["anchor"] for row in ended.document["entered"]] == [True]
    again = command("key", "trust-tsa", tmp_path / "trust", "--root", root, "-o", "json")
    assert again.document["entered"] == []
    kept = read_trust(tmp_path / "trust").tsa.read_text()
    assert kept == authority.root + second.root


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("tsa.crt", "no certificate in the file is self-signed"),
        ("root.key", "a private key"),
        ("ext", "no certificate in PEM"),
    ],
)
def test_what_is_no_root_is_refused_and_changes_nothing(command, authority, tmp_path, name, words):
    shutil.copy(authority.folder / name, tmp_path / name)
    ended = command("key", "trust-tsa", tmp_path / "trust", "--root", tmp_path / name)
    assert (ended.code, words in ended.err) == (3, True), ended.err
    assert not (tmp_path / "trust").exists()


def test_a_sealing_key_that_is_revoked_later_does_not_count_any_more(command, sealed, tmp_path):
    trust = tmp_path / "trust"
    told = ("key", "trust", trust, "engine", "--public", trust / "engine.pem", "--sealer")
    assert command(*told).code == 0
    again = command("verify", sealed, "--trust", trust)
    assert (again.code, "too many values" in again.out + again.err) == (0, False), again.out
    assert command(*told, "--revoked", "2020-01-01T00:00:00Z").code == 0
    ended = command("verify", sealed, "--trust", trust)
    assert (ended.code, "revoked" in ended.out) == (9, True), ended.out
    keyid = command("key", "show", trust / "engine.pem", "-o", "json").document["keyid"]
    gone = command("key", "trust", trust, "engine", "--remove", keyid, "--sealer")
    assert (gone.code, f"{keyid} can no longer seal" in gone.out) == (0, True), gone.err
