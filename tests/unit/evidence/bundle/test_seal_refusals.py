"""What is refused while sealing, because nobody could verify it afterwards."""

import subprocess

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore

import drengine
from drengine.common.errors import InputError
from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.enroll import KeyToEnrol, enrol
from drengine.engine.trust.keys import make_key, public_pem
from drengine.engine.trust.signatures import key_signer
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle import seal as sealable
from drengine.evidence.bundle.layout import MAX_SUMS_BYTES, read_sums, write_sums
from drengine.evidence.bundle.seal import SealRequest, require_verifiable, seal
from drengine.evidence.bundle.verify_bundle import verify_bundle


def begun_without_a_journal(store, signers):
    """A run whose process ended between a child's beginning and its first record."""
    story = Story(store, make_plan(), cast=signers)

    def begin_and_die(step, item):
        run = f"{story.run}/{step}/{item['name']}"
        story.say(R.CHILD_STARTED, step, name=item["name"], run=run, item=item)
        raise KeyboardInterrupt

    story.child = begin_and_die
    with pytest.raises(KeyboardInterrupt):
        recovery_stories.recover(story)
    return story


def request(story, signers, out):
    return SealRequest(story.run, out, signers.sealer)


def test_a_child_that_has_no_journal_yet_is_waited_for(signers, tmp_path):
    signers.number = 0
    store = MemoryStore()
    story = begun_without_a_journal(store, signers)
    with pytest.raises(InputError, match=r"fog-weu: its journal is missing.*nothing was sealed"):
        seal(store, request(story, signers, tmp_path / "b"))
    assert not (tmp_path / "b").exists()


def test_a_run_that_was_cancelled_in_that_moment_is_sealed_and_verifies(
    signers, verify_standalone, tmp_path
):
    signers.number = 0
    store = MemoryStore()
    story = begun_without_a_journal(store, signers).open()
    story.say(R.RUN_CANCELLED, actor="operator:dana", reason="no more", signal="c-1")
    out = seal(store, request(story, signers, tmp_path / "b"))
    report = verify_bundle(out, read_trust(signers.trust))
    assert [str(problem) for problem in report.problems] == []
    done = verify_standalone(out, signers.trust)
    assert done.returncode == 0, done.stdout


def test_a_run_of_an_earlier_version_is_sealed_by_the_next(signers, tmp_path, monkeypatch):
    signers.number = 0
    store = MemoryStore()
    story = recovery_stories.recover(Story(store, make_plan(), cast=signers))
    made = drengine.__version__
    monkeypatch.setattr("drengine.__version__", "9.9.9")
    bundle = seal(store, request(story, signers, tmp_path / "b"))
    report = verify_bundle(bundle, read_trust(signers.trust))
    assert [str(problem) for problem in report.problems] == []
    assert not any("not compared were" in note for note in report.notes)
    monkeypatch.setattr("drengine.__version__", made)
    report = verify_bundle(bundle, read_trust(signers.trust))
    assert [str(problem) for problem in report.problems] == []
    assert any("Made by drengine 9.9.9" in note for note in report.notes)


def test_what_is_larger_than_what_is_read_is_refused(monkeypatch):
    monkeypatch.setattr(sealable, "MAX_FILE_BYTES", 10)
    monkeypatch.setattr(sealable, "MAX_FILES", 1)
    with pytest.raises(InputError, match=r"journals/r\.jsonl would have 11 bytes"):
        require_verifiable("r", {"journals/r.jsonl": b"x" * 11})
    with pytest.raises(InputError, match="it has 2 files, more than 1"):
        require_verifiable("r", {"a": b"", "b": b""})
    with pytest.raises(InputError, match="is not a valid file name for evidence"):
        require_verifiable("r", {"../a": b""})


def test_a_list_of_as_many_files_as_are_verified_can_be_read_again():
    """A bundle of 9,000 files once sealed well and could not be verified."""
    names = {f"artifacts/probes/{number:06}{'x' * 200}.json": "0" * 64 for number in range(9_000)}
    data = write_sums(names)
    assert 1 << 20 < len(data) < MAX_SUMS_BYTES
    assert read_sums(data) == names


@pytest.mark.tools("openssl")
def test_the_readme_finds_the_key_of_whoever_sealed(make_bundle, signers, tmp_path):
    """A second sealer's key does not stand in engine.pem."""
    second = make_key()
    folder = tmp_path / "bundles"
    bundle = make_bundle(folder, signer=key_signer(second))
    for name, key in (("engine", signers.sealing), ("other", second)):
        enrol(folder / "trust", KeyToEnrol(name, "p256", public_pem(key), sealer=True))
    text = (bundle / "README.txt").read_text()
    (command,) = [line.strip() for line in text.splitlines() if "openssl dgst" in line]
    done = subprocess.run(
        ["bash", "-c", command], cwd=bundle, capture_output=True, text=True, check=False
    )
    assert done.stdout == "Verified OK\n"
    (folder / "trust" / "sealers" / "other.pem").unlink()
    done = subprocess.run(
        ["bash", "-c", command], cwd=bundle, capture_output=True, text=True, check=False
    )
    assert done.stdout == ""
