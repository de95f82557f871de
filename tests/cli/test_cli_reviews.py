"""`drengine evidence review` and `attach`: what people say of a sealed bundle, and who sees it."""

from types import SimpleNamespace

import pytest
from support import recovery_stories
from support.forged_bundles import Signers
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore

from drengine.engine.trust.keys import save_key
from drengine.evidence.bundle.seal import SealRequest, seal
from drengine.host.home import Home
from drengine.kit.identity import Identity, save_identity

pytestmark = pytest.mark.expensive

PASSPHRASE = "a passphrase for tests only"


@pytest.fixture
def sealed(tmp_path, monkeypatch):
    """A sealed bundle, the folder that trusts its people, and the key file of one of them."""
    cast = Signers(tmp_path / "trust")
    store = MemoryStore()
    told = recovery_stories.recover(Story(store, make_plan(), cast=cast))
    bundle = seal(store, SealRequest(told.run, tmp_path / "bundle", cast.sealer))
    name, private = next(iter(cast.private.items()))
    save_key(private, tmp_path / "own.pem", PASSPHRASE.encode())
    monkeypatch.setenv("OWN", PASSPHRASE)
    key = ("--as", name, "--key", tmp_path / "own.pem", "--passphrase", "env:OWN")
    return SimpleNamespace(bundle=bundle, trust=tmp_path / "trust", name=name, key=key)


def test_verify_tells_who_said_what_and_who_attached_which_file(command, sealed, tmp_path):
    minutes = tmp_path / "minutes.txt"
    minutes.write_text("all were there\n")
    said = ("--role", "management", "--finding", "Signed off.\nOne action is open.")
    done = command("evidence", "review", sealed.bundle, *sealed.key, *said)
    assert (done.code, "✓" in done.out, "older version" in done.out) == (0, True, False), done.err
    done = command(
        "evidence", "attach", sealed.bundle, minutes, "--kind", "minutes", *sealed.key, "-o", "json"
    )
    assert done.document["schema"] == "drengine/reviewed/v1"
    told = command("verify", sealed.bundle, "--trust", sealed.trust)
    assert told.code == 0, told.out
    assert f"  {sealed.name} (management), " in told.out
    assert ": Signed off. One action is open.\n" in told.out
    assert "-minutes.txt (minutes)" in told.out
    rows = command("verify", sealed.bundle, "--trust", sealed.trust, "-o", "json").document
    assert {(row["by"], row["kind"], row["trusted"]) for row in rows["reviews"]} == {
        (sealed.name, "finding", True),
        (sealed.name, "minutes", True),
    }


def test_a_finding_without_a_key_is_refused_before_anything_is_written(command, sealed):
    said = ("--as", sealed.name, "--role", "owner", "--finding", "Good.")
    done = command("evidence", "review", sealed.bundle, *said)
    assert (done.code, "nothing was signed" in done.err) == (3, True)
    assert not (sealed.bundle / "reviews").exists()


def test_a_member_signs_off_with_their_own_key_but_not_for_another(command, sealed, tmp_path):
    member = Identity(sealed.name, "p256", str(tmp_path / "own.pem"), "")
    save_identity(Home.from_environment(), member)
    review = ("evidence", "review", sealed.bundle, "--role", "owner", "--finding", "Good.")
    assert command(*review, "--as", "another", "--passphrase", "env:OWN").code == 3
    assert command(*review, "--as", sealed.name, "--passphrase", "env:OWN").code == 0
    verified = command("verify", sealed.bundle, "--trust", sealed.trust, "-o", "json").document
    assert [(row["by"], row["trusted"]) for row in verified["reviews"]] == [(sealed.name, True)]


def test_a_bundle_with_an_older_verifier_says_who_will_refuse_the_statement(command, sealed):
    (sealed.bundle / "verify.py").write_text("# an older one\n")
    said = ("--role", "owner", "--finding", "Good.")
    done = command("evidence", "review", sealed.bundle, *sealed.key, *said)
    assert (done.code, "verify.py in this bundle is of an older version" in done.out) == (0, True)


def test_a_finding_in_broken_letters_is_refused_and_not_a_crash(command, sealed):
    done = command(
        "evidence", "review", sealed.bundle, *sealed.key, "--role", "x", "--finding", "a\udcff"
    )
    assert (done.code, "is not in UTF-8; nothing was signed" in done.err) == (3, True)
