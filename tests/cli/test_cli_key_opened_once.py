"""A command derives the key from a person's passphrase once, because each time is slow."""

import pytest
from support.key_derivations import record_derivations
from support.kits import Site, first_content, private_key

from drengine.cli.kit.person import TerminalPerson
from drengine.cli.runs.kit_access import kit_access
from drengine.common.errors import InputFileError
from drengine.common.keyfiles import encryption
from drengine.engine.trust import keys
from drengine.engine.trust.keys import WrongPassphrase, load_key, public_pem, save_key
from drengine.kit.identity import default_key_file, read_identity
from drengine.kit.options import KitOptions

PASSPHRASE = "five words nobody would guess"
REFERENCE = "env:PASSPHRASE"


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(encryption, "ROUNDS", 1000)
    monkeypatch.setenv("PASSPHRASE", PASSPHRASE)
    monkeypatch.setenv("DRENGINE_KEY_PASSPHRASE_REF", REFERENCE)
    save_key(private_key("olga"), tmp_path / "olga.key", PASSPHRASE.encode())
    return Site(tmp_path, first_content())


@pytest.fixture
def derivations(monkeypatch):
    return record_derivations(monkeypatch)


@pytest.fixture
def derivations_of(site, derivations, command, monkeypatch):
    """Run a command as a person, and return its derivations."""

    def run(name, *words):
        monkeypatch.setenv("DRENGINE_HOME", str(site.home(name).folder))
        derivations.clear()
        ended = command(*words, "-o", "json")
        assert ended.code == 0, ended.out
        return [*derivations]

    return run


def test_join_does_not_decrypt_the_key_that_it_has_created(site, derivations_of):
    join = ("join", site.address, "--words", site.words, "--name", "ada")

    assert derivations_of("ada", *join) == ["encrypt"]
    assert derivations_of("ada", *join) == ["decrypt"]
    assert derivations_of("ada", *join, "--new-key") == ["encrypt"]

    home = site.home("ada")
    stored_key = load_key(default_key_file(home), PASSPHRASE.encode())
    assert public_pem(stored_key) == read_identity(home).public


def test_join_and_people_decrypt_a_key_that_was_brought_once(site, derivations_of):
    assert derivations_of("olga", "join", site.address, "--key", "olga.key") == ["decrypt"]
    assert derivations_of("olga", "people", "--new-job-key") == ["decrypt"]


def test_a_person_who_signs_several_times_decrypts_their_key_once(site, derivations):
    person = TerminalPerson(site.home("olga"), REFERENCE)

    identity = person.with_key("olga", site.folder / "olga.key")

    assert {person.signer(identity).keyid for _ in range(3)} == {identity.key.keyid}
    assert derivations == ["decrypt"]


def test_a_run_does_not_decrypt_the_key_that_it_has_created(site, derivations):
    access = kit_access(site.home("ada"), KitOptions(), REFERENCE, "json")

    identity = access.create_key(None, "ada", "nobody has joined")

    assert access.open_key(identity).keyid == identity.key.keyid
    assert derivations == ["encrypt"]


def test_a_new_key_replaces_the_open_one_at_the_same_path(site):
    person = TerminalPerson(site.home("ada"), REFERENCE)
    old_identity = person.with_key("ada")

    new_identity = person.with_new_key("ada")

    assert person.signer(new_identity).keyid == new_identity.key.keyid != old_identity.key.keyid


def test_an_open_key_spares_no_one_else_the_passphrase(site, monkeypatch):
    identity = TerminalPerson(site.home("ada"), REFERENCE).with_key("ada")
    monkeypatch.setenv("PASSPHRASE", "five other words than before")

    with pytest.raises(WrongPassphrase):
        TerminalPerson(site.home("ada"), REFERENCE).signer(identity)


def test_a_new_key_that_others_can_read_is_refused(site, monkeypatch):
    def write_for_everyone(path, data, *_, **__):
        path.write_bytes(data)
        path.chmod(0o644)

    monkeypatch.setattr(keys, "write_new", write_for_everyone)

    with pytest.raises(InputFileError, match="may be read by others"):
        TerminalPerson(site.home("ada"), REFERENCE).with_key("ada")
