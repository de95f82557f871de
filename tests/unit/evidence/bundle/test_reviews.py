"""Signed statements beside the seal: good, changed, swapped, foreign, and by keys of strangers."""

import json
import shutil
from base64 import b64decode

import pytest

from drengine.common.canonical_json import canonical
from drengine.common.errors import InputError, InputFileError
from drengine.engine.trust.keys import make_key
from drengine.engine.trust.signatures import key_signer, sign_envelope
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.reviews import Review, _name_of, draft_review, sign_review
from drengine.evidence.bundle.verify_bundle import verify_bundle

AT_MS = 1_800_000_000_000


def add_review(bundle, review, signer, attach=None):
    return sign_review(bundle, *draft_review(bundle, review, attach), signer)


def finding(by, text="It was recovered in time."):
    return Review("", "finding", by, "owner", text, AT_MS)


@pytest.fixture
def people(signers):
    """Names with keys that the trust folder knows."""
    return list(signers.keys)


@pytest.fixture
def review(forger, signers, people):
    """Let somebody say something of the forger's copy."""

    def say(by=None, signer=None, text="It was recovered in time.", bundle=None):
        name = by or people[0]
        return add_review(bundle or forger.path, finding(name, text), signer or signers.keys[name])

    return say


@pytest.fixture
def attach(forger, signers, people, tmp_path):
    def put(name="minutes of May.txt", content=b"all were there\n", by=None, kind="minutes"):
        file = tmp_path / name
        file.write_bytes(content)
        who = by or people[0]
        return add_review(
            forger.path, Review("", kind, who, "", "", AT_MS), signers.keys[who], attach=file
        )

    return put


@pytest.fixture
def judged(forger, verify_standalone):
    """Verify with both verifiers, which must agree; return the reviews and what is wrong."""

    def judge():
        report = verify_bundle(forger.path, read_trust(forger.cast.trust))
        done = verify_standalone(forger.path, forger.cast.trust)
        assert (done.returncode == 0) == report.holds, done.stdout
        return report.reviews, "\n".join(map(str, report.problems)), done.stdout

    return judge


def attached_file(forger):
    (file,) = (forger.path / "reviews").glob("*.txt")
    return file


def test_several_people_sign_findings_and_the_seal_stays_whole(review, judged, people):
    review(people[0])
    review(people[1], text="Signed off.")
    reviews, wrong, alone_said = judged()
    assert not wrong
    assert {(each.review.by, each.review.text, each.why) for each in reviews} == {
        (people[0], "It was recovered in time.", ""),
        (people[1], "Signed off.", ""),
    }
    assert f"{people[1]} (owner), 2027-01-15T08:00:00.000Z" in alone_said
    assert "NOT TRUSTED" not in alone_said


def test_an_attached_file_is_named_with_who_attached_it(attach, judged, people, forger):
    attach()
    attach(by=people[1])  # the same file: both vouch for it
    reviews, wrong, alone_said = judged()
    assert not wrong
    assert {each.review.by for each in reviews} == {people[0], people[1]}
    assert attached_file(forger).name.endswith("-minutes-of-May.txt")
    assert "minutes-of-May.txt (minutes)" in alone_said


def test_a_changed_or_missing_attached_file_is_a_problem(attach, judged, forger):
    attach()
    attached_file(forger).write_bytes(b"nobody was there\n")
    assert "which is not the one that was attached" in judged()[1]
    attached_file(forger).unlink()
    assert "which is missing" in judged()[1]


def test_an_attached_file_without_its_statement_is_a_problem(attach, judged, forger):
    (forger.path / attach()).unlink()
    assert "is an attachment without a valid statement" in judged()[1]


def test_a_changed_statement_is_a_problem(review, judged, forger, people):
    name = review()
    doc = forger.document(name)
    other = review(people[1], text="It was not recovered.")
    forger.put(name, {**doc, "payload": forger.document(other)["payload"]})
    assert "is not the statement that was written under this name" in judged()[1]
    (forger.path / name).unlink()
    forger.put(other, {**forger.document(other), "signatures": doc["signatures"]})
    assert "it does not verify" in judged()[1]


def test_a_statement_copied_to_another_name_does_not_count_twice(review, judged, forger):
    shutil.copy(forger.path / review(), forger.path / "reviews/0123456789abcdef.dsse.json")
    reviews, wrong, _ = judged()
    assert len(reviews) == 1
    assert "0123456789abcdef.dsse.json: is not the statement" in wrong


def test_a_statement_about_another_bundle_is_a_problem(review, judged, forger, tmp_path):
    other = forger.make(tmp_path / "other")
    name = review(bundle=other)
    (forger.path / "reviews").mkdir()
    shutil.copy(other / name, forger.path / name)
    assert "is about another bundle" in judged()[1]


def test_a_person_cannot_speak_for_another(review, judged, signers, people):
    review(people[0], signer=signers.keys[people[1]])
    assert f"names '{people[0]}', but the key is {people[1]}'s" in judged()[1]


def test_a_key_that_nobody_knows_is_told_and_not_believed(review, judged):
    review("mallory", signer=key_signer(make_key()))
    (found,), wrong, alone_said = judged()
    assert not wrong
    assert "does not know its key" in found.why
    assert "NOT TRUSTED, the trust folder does not know its key" in alone_said


def test_a_revoked_key_is_told_and_not_believed(review, judged, forger, people):
    review()

    def revoke(doc):
        for person in doc["people"]:
            if person["name"] == people[0]:
                person["keys"][0]["revoked"] = "2099-01-01T00:00:00.000Z"
        return doc

    forger.trust(revoke)
    (found,), wrong, alone_said = judged()
    assert not wrong
    assert "the key was revoked" in found.why
    assert "NOT TRUSTED, its key was revoked" in alone_said


def test_any_other_file_in_the_folder_of_reviews_is_a_problem(review, judged, forger):
    review()
    (forger.path / "reviews" / "note.txt").write_text("hello")
    assert "reviews/note.txt: is not named in SHA256SUMS" in judged()[1]


@pytest.mark.parametrize("change", [{"kind": "minutes"}, {"text": 3}, {"more": "x"}])
def test_a_statement_of_another_form_is_a_problem(review, judged, forger, signers, people, change):
    name = review()
    payload = json.loads(b64decode(forger.document(name)["payload"]))
    payload["predicate"] |= change
    (forger.path / name).unlink()
    forged = sign_envelope(canonical(payload), signers.keys[people[0]])
    forger.put(_name_of(forged), forged.to_json())
    assert judged()[1]


def test_nothing_is_signed_about_a_folder_that_was_not_sealed_so(review, forger, tmp_path):
    with pytest.raises(InputFileError):
        review(bundle=tmp_path)
    forger.edit("manifest.json", b'"files"', b'"Files"')
    with pytest.raises(InputFileError, match="not the one that was sealed; nothing was signed"):
        review()
    assert not (forger.path / "reviews").exists()


def test_what_was_attached_is_taken_away_where_the_statement_cannot_be_written(
    attach, forger, monkeypatch
):
    from drengine.evidence.bundle import reviews

    def full(path, content, what, **more):
        if what == "the statement":
            raise InputFileError("the disk is full")
        write(path, content, what, **more)

    write = reviews.write_new
    monkeypatch.setattr(reviews, "write_new", full)
    with pytest.raises(InputFileError, match="the disk is full"):
        attach()
    assert not (forger.path / "reviews").exists()


def test_a_finding_needs_a_name_and_a_text(review, signers, people):
    with pytest.raises(InputError, match="--as 'Ada L' is not a name"):
        review("Ada L", signer=signers.keys[people[0]])
    with pytest.raises(InputError, match="needs a text and a role"):
        review(text=" ")
