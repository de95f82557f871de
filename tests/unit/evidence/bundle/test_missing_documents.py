"""Documents that a run names and that are lost: nothing is sealed without them by mistake."""

import json

import pytest
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore

from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import InputError
from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.seal import MISSING, LostDocuments, SealRequest, seal
from drengine.evidence.bundle.verify_bundle import verify_bundle

MINUTES = b"minutes of the ceremony"
SHA256 = sha256_hex(MINUTES)


@pytest.fixture
def run(signers, tmp_path):
    """A finished run with a document attached, and a way to seal it."""
    signers.number = 0
    store = MemoryStore()
    story = Story(store, make_plan(), cast=signers).create()
    story.say(R.NOTE, actor="operator:dana", attached="ceremony_transcript", sha256=SHA256)
    story.say(R.RUN_CANCELLED, actor="operator:dana", reason="enough")

    def sealed(*digests, reason="the disk broke"):
        without = LostDocuments(digests, "operator:dana", reason)
        out = tmp_path / "bundle"
        return seal(store, SealRequest(story.run, out, signers.sealer, without=without))

    return store, sealed


def problems(bundle, signers):
    return "\n".join(map(str, verify_bundle(bundle, read_trust(signers.trust)).problems))


def test_a_lost_document_is_named_and_nothing_is_sealed(run, tmp_path):
    _, sealed = run
    with pytest.raises(
        InputError, match=f"{SHA256}.* is not in this state directory; nothing"
    ) as refused:
        sealed()
    assert f"--without {SHA256} --reason TEXT" in refused.value.hint
    assert not (tmp_path / "bundle").exists()


def test_what_is_left_out_on_purpose_is_told_at_each_verification_by_both(
    run, signers, verify_standalone
):
    _, sealed = run
    bundle = sealed(SHA256)
    report = verify_bundle(bundle, read_trust(signers.trust))
    assert [str(problem) for problem in report.problems] == []
    assert report.notes[0].startswith("SEALED WITHOUT 1 document(s)")
    assert f"{SHA256}), by operator:dana: the disk broke" in report.notes[0]
    done = verify_standalone(bundle, signers.trust)
    assert done.returncode == 0, done.stdout
    assert f"SEALED WITHOUT artifacts/attached/{SHA256}, by operator:dana" in done.stdout


def test_a_document_that_is_here_cannot_be_left_out(run):
    store, sealed = run
    store.put_object(MINUTES)
    with pytest.raises(InputError, match="is not a document that this run names and that is"):
        sealed(SHA256)
    assert (sealed() / "artifacts" / "attached" / SHA256).read_bytes() == MINUTES


def test_a_document_taken_away_by_an_insider_is_missed_by_both(run, signers, forging, tmp_path):
    store, sealed = run
    store.put_object(MINUTES)
    forger = forging.Forger(sealed(), tmp_path / "copy", signers)
    (forger.path / "artifacts" / "attached" / SHA256).unlink()
    (forger.path / "artifacts" / "attached").rmdir()
    forger.resum()
    assert f"{SHA256}: is missing: the plan or a record names it" in problems(forger.path, signers)
    assert f"{SHA256}: is missing: the plan or a record names it" in forger.alone().stdout


@pytest.mark.parametrize("change", [{"reason": " "}, {"documents": []}, {"documents": 5}])
def test_a_bundle_says_who_sealed_it_without_what_and_why(run, signers, forging, tmp_path, change):
    forger = forging.Forger(run[1](SHA256), tmp_path / "copy", signers)
    doc = json.loads((forger.path / MISSING).read_bytes())
    forger.put(MISSING, {**doc, **change})
    forger.resum()
    assert "missing.json: does not say what is missing" in problems(forger.path, signers)
    assert forger.alone().returncode == 9
