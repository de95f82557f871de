"""People's notes in facts, pages and the sealed bundle."""

import json
import shutil

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan
from support.soft_passkey import PAGE, SoftPasskey

from drengine.common.canonical_json import sha256_hex
from drengine.driver.inbox import note_request_of
from drengine.engine.core.signals import judge
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.trust.approval import ApprovalStatement
from drengine.engine.trust.enroll import KeyToEnrol, enrol
from drengine.engine.trust.signatures import Signer, sign_envelope
from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.compare_facts import as_known_to_sealer
from drengine.evidence.bundle.verify_bundle import verify_bundle
from drengine.evidence.report.render import render_html, render_markdown, timeline_svg

PHOTO = b"a photo of the door"


def noting(text, **attached):
    """Return a step of a story in which somebody notes something."""

    def tale(story):
        said = {"text": text, **attached}
        signal = Signal("n-1", story.run, "note", "operator:dana", said, story.now)
        accepted = judge(signal, story.states[story.run], None)
        return story.say(accepted.type, actor=signal.actor, **accepted.body)

    return tale


def test_a_note_is_in_the_timeline_and_is_no_deviation(store, collect_facts):
    story = recovery_stories.recover(Story(store, make_plan()))
    before = collect_facts(story).deviations
    noting("Payments are back")(story)
    found = collect_facts(story)
    assert [(note.actor, note.words) for note in found.notes] == [
        ("operator:dana", "Payments are back")
    ]
    assert found.deviations == before
    for page in (render_html(found), render_markdown(found), timeline_svg(found)):
        assert "Payments are back" in page


def test_a_note_stays_text_in_every_page(store, collect_facts):
    story = noting("<script>alert(1)</script> [x](javascript:y)")(
        Story(store, make_plan()).create()
    )
    found = collect_facts(story)
    for page in (render_html(found), timeline_svg(found)):
        assert "<script" not in page
        assert "&lt;script&gt;alert(1)" in page
    assert r"\[x\]\(javascript:y\)" in render_markdown(found)


def test_a_sealed_bundle_has_the_note_and_its_file(
    make_bundle, signers, verify_standalone, tmp_path
):
    sha256 = sha256_hex(PHOTO)

    def tale(story):
        story.store.put_object(PHOTO)
        note = noting("The door is open", sha256=sha256, size=len(PHOTO), file="door.jpg")
        return note(recovery_stories.recover(story))

    folder = make_bundle(tmp_path, tale)
    assert (folder / "artifacts/attached" / sha256).read_bytes() == PHOTO
    (note,) = json.loads((folder / "facts.json").read_text())["notes"]
    assert (note["words"], note["file"], note["sha256"]) == ("The door is open", "door.jpg", sha256)
    assert [str(each) for each in verify_bundle(folder, read_trust(signers.trust)).problems] == []
    assert verify_standalone(folder, signers.trust).returncode == 0
    (folder / "artifacts/attached" / sha256).write_bytes(PHOTO[:-1])
    assert verify_bundle(folder, read_trust(signers.trust)).problems


@pytest.mark.parametrize(
    "changed",
    [
        {},
        {"why": "All is lost"},
        {"file": "other.jpg"},
        {"actor": "approver:eve"},
        {"noted_ms": 1_700_000_000_000},
        {"noted_ms": 4_000_000_000_000},
        {"page": {"address": PAGE, "served_by": "vm"}},
        {"signer": "ab" * 32},
    ],
)
def test_both_verifiers_accept_a_signed_note_only_as_it_was_signed(
    make_bundle, signers, verify_standalone, tmp_path, changed
):
    actor, file = "simulated:approver:alice", {"size": len(PHOTO), "file": "door.jpg"}

    def tale(story):
        recovery_stories.recover(story)
        file["sha256"] = story.store.put_object(PHOTO)
        note = Signal("n-1", story.run, "note", actor, {"text": "Back", **file}, story.now)
        asked = note_request_of(story.store, note)
        said = ApprovalStatement(
            asked, "note", "alice", "", "", story.now, story.now + 60_000, "f" * 32
        )
        envelope = sign_envelope(said.to_bytes(), signers.keys["alice"]).to_json()
        body = {**judge(note, story.states[story.run], None).body, "envelope": envelope}
        return story.say(R.NOTE, **{"actor": actor, **body, **changed})

    folder = make_bundle(tmp_path, tale)
    problems = verify_bundle(folder, read_trust(signers.trust)).problems
    assert ["the signed note" in str(each) for each in problems] == [True] * len(changed)
    checked = verify_standalone(folder, signers.trust)
    assert checked.returncode == (9 if changed else 0), checked.stdout


def test_evidence_of_an_earlier_version_has_the_note_among_its_deviations(store, collect_facts):
    story = noting("Payments are back")(recovery_stories.recover(Story(store, make_plan())))
    found = collect_facts(story)
    earlier = as_known_to_sealer(found, {"deviations": []})
    (note,) = [each for each in earlier.deviations if each not in found.deviations]
    assert (note.kind, note.actor, note.seq) == ("note", "operator:dana", story.last.seq)
    assert as_known_to_sealer(found, found.to_json()).deviations == found.deviations


@pytest.mark.parametrize("address", [PAGE, "https://other.contoso.com", None])
def test_a_note_that_was_recorded_late_verifies_but_only_with_the_page_of_its_passkey(
    make_bundle, signers, verify_standalone, tmp_path, monkeypatch, address
):
    passkey, trust = SoftPasskey(), tmp_path / "trust"
    shutil.copytree(signers.trust, trust)
    enrol(trust, KeyToEnrol("pia", "passkey", passkey.text))
    listed = json.loads((trust / "trust.json").read_text())
    (trust / "trust.json").write_text(json.dumps({**listed, "addresses": [PAGE]}))
    monkeypatch.setattr(signers, "register", read_trust(trust).register)

    def tale(story):
        recovery_stories.recover(story)
        note = Signal("n-1", story.run, "note", "approver:pia", {"text": "Back"}, story.now)
        valid = (story.now - 3_600_000, story.now + 60_000)
        said = ApprovalStatement(
            note_request_of(story.store, note), "note", "pia", "", "", *valid, "f" * 32
        )
        envelope = sign_envelope(
            said.to_bytes(), Signer(passkey.trusted.keyid, passkey.sign)
        ).to_json()
        body = {**judge(note, story.states[story.run], None).body, "envelope": envelope}
        page = {"page": {"address": address, "served_by": "vm"}} if address else {}
        return story.say(R.NOTE, actor=note.actor, **body, **page)

    folder = make_bundle(tmp_path, tale)
    problems = verify_bundle(folder, read_trust(trust)).problems
    assert ["another page" in str(each) for each in problems] == [True] * (address != PAGE)
    assert ("another page" in verify_standalone(folder, trust).stdout) is (address != PAGE)


@pytest.mark.parametrize(
    "changed",
    [{"page": {"address": PAGE}}, {"reason": "said otherwise"}, {"break_glass": True}],
)
def test_both_verifiers_refuse_an_approval_whose_record_differs_from_what_was_signed(
    make_bundle, signers, verify_standalone, tmp_path, monkeypatch, changed
):
    sign = signers.sign

    def differently(story, gate, step, actor, reason, said):
        made = sign(story, gate, step, actor, changed.get("reason", reason), said)
        return made if "reason" in changed else {**made, **changed}

    monkeypatch.setattr(signers, "sign", differently)
    folder = make_bundle(tmp_path)
    assert "count: its record" in str(verify_bundle(folder, read_trust(signers.trust)).problems)
    assert "count: its record" in verify_standalone(folder, signers.trust).stdout


def test_a_note_without_a_signature_is_marked_whoever_it_names(store, collect_facts):
    story = recovery_stories.recover(Story(store, make_plan()))
    story.say(R.NOTE, actor="approver:ada", why="Back", noted_ms=story.now, page={"address": PAGE})
    assert "approver:ada, not signed: Back" in render_markdown(collect_facts(story))
