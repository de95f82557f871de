"""Decisions signed with a passkey: both verifiers accept the same ones, and refuse the others."""

import hashlib
import importlib.util
import json
from base64 import b64decode, b64encode
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.soft_passkey import MAKERS, PAGE, PasskeyPerson, SoftPasskey

from drengine.common.canonical_json import canonical, digest
from drengine.common.errors import InputError, InputFileError
from drengine.common.installation import template_folder
from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.approval import ApprovalStatement, Terms, asked_to_deliver
from drengine.engine.trust.check_approval import check_signed_decision
from drengine.engine.trust.enroll import KeyToEnrol, add_or_remove_address, enrol
from drengine.engine.trust.passkeys import (
    Assertion,
    new_passkey,
    read_passkey,
    short_code,
    typed_address,
    why_invalid,
)
from drengine.engine.trust.signatures import sign_envelope
from drengine.engine.trust.trust_folder import ApproverRegister, read_trust
from drengine.runbook.types.runbook import RunClass

pytestmark = pytest.mark.expensive

LOCAL = "http://localhost:8400"
OFFICER = "security-officer"


@pytest.fixture(scope="module")
def bundled():
    """The verifier that ships in bundles, which imports nothing of drengine."""
    path = template_folder() / "verify.py"
    spec = importlib.util.spec_from_file_location("bundled_verifier", path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def place_of(make_gated_run, *people, pages=(PAGE,), **more):
    register = ApproverRegister(tuple(each.entry for each in people), tuple(pages))
    return make_gated_run(*people, register=register, **more)


@pytest.mark.parametrize("algorithm", MAKERS)
def test_an_approval_with_a_passkey_counts_like_any_other(make_gated_run, algorithm):
    ada = PasskeyPerson("ada", OFFICER, algorithm=algorithm)
    record = place_of(make_gated_run, ada).decide(ada)
    assert record.type is R.GATE_APPROVED, record.body
    assert record.body["signer"] == ada.key.keyid


@pytest.mark.parametrize("algorithm", MAKERS)
@pytest.mark.tools("openssl")
def test_both_verifiers_accept_what_a_passkey_signed(bundled, algorithm):
    passkey = SoftPasskey(algorithm)
    made, public = passkey.sign(b"a decision"), passkey.text.encode()
    assert why_invalid(passkey.text, made, b"a decision") == ""
    assert bundled.why_not_passkey(public, made, b"a decision", [PAGE], False) == ""
    assert bundled.key_id("passkey", public) == passkey.trusted.keyid


WRONG = {
    "no PIN, finger or face": ({"flags": 0x01}, "did not check who"),
    "no one there": ({"flags": 0x04}, "did not check who"),
    "a passkey of another page": ({"host": "elsewhere.example"}, "belong"),
    "a page inside another one": ({"crossOrigin": True}, "page of its own"),
    "a passkey that is only made": ({"type": "webauthn.create"}, "page of its own"),
    "a frame that names only its parent": ({"topOrigin": PAGE}, "page of its own"),
    "synced, but not eligible": ({"flags": 0x15}, "synced"),
    "another decision": ({"challenge": "AAAA"}, "signed something else"),
}


@pytest.mark.parametrize(("wrong", "why"), WRONG.values(), ids=list(WRONG))
def test_both_verifiers_refuse_a_passkey_that_was_used_otherwise(
    make_gated_run, bundled, wrong, why
):
    ada = PasskeyPerson("ada", OFFICER, **wrong)
    record = place_of(make_gated_run, ada).decide(ada)
    assert record.type is R.NOTE
    assert why in record.body["why"]
    made, public = ada.signer.sign(b"a decision"), ada.key.public.encode()
    assert why in bundled.why_not_passkey(public, made, b"a decision", [PAGE], False)


PAGES = {
    "an address that is not listed": (LOCAL, (PAGE,), RunClass.DRILL, "the trust folder list"),
    "another port": (f"{PAGE}:8443", (PAGE,), RunClass.DRILL, "the trust folder list"),
    "localhost in an incident": (LOCAL, (LOCAL,), RunClass.INCIDENT, "drills and labs only"),
}


@pytest.mark.parametrize(("page", "listed", "run_class", "why"), PAGES.values(), ids=list(PAGES))
def test_a_passkey_counts_only_on_the_pages_of_the_trust_folder(
    make_gated_run, page, listed, run_class, why
):
    ada = PasskeyPerson("ada", OFFICER, page=page)
    record = place_of(make_gated_run, ada, pages=listed, run_class=run_class).decide(ada)
    assert record.type is R.NOTE
    assert why in record.body["why"]


@pytest.mark.tools("openssl")
def test_a_page_on_localhost_counts_in_a_drill(make_gated_run, bundled):
    ada = PasskeyPerson("ada", OFFICER, page=LOCAL)
    place = place_of(make_gated_run, ada, pages=(LOCAL,), run_class=RunClass.DRILL)
    assert place.decide(ada).type is R.GATE_APPROVED
    made, public = ada.signer.sign(b"data"), ada.key.public.encode()
    assert bundled.why_not_passkey(public, made, b"data", [LOCAL], True) == ""
    assert "drills and labs" in bundled.why_not_passkey(public, made, b"data", [LOCAL], False)
    assert "not list" in bundled.why_not_passkey(public, made, b"data", [PAGE], True)


def test_changing_any_byte_of_a_signature_makes_it_invalid(bundled):
    passkey = SoftPasskey("EdDSA")
    made, public = passkey.sign(b"a decision"), passkey.text.encode()
    parts = json.loads(made)
    for name, text in parts.items():
        data = b64decode(text)
        for at in range(len(data)):
            changed = data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]
            sig = canonical({**parts, name: b64encode(changed).decode()})
            assert why_invalid(passkey.text, sig, b"a decision"), (name, at)
    del parts["signature"]
    assert "not a passkey's signature" in why_invalid(passkey.text, canonical(parts), b"")
    assert why_invalid(passkey.text, made, b"another decision")
    assert bundled.why_not_passkey(public, made, b"another decision", [PAGE], False)


def test_a_trust_folder_keeps_passkeys_and_addresses(tmp_path, bundled):
    passkey = SoftPasskey()
    enrol(tmp_path, KeyToEnrol("ada", "passkey", passkey.text, (OFFICER,)))
    assert add_or_remove_address(tmp_path, f"{PAGE.upper()}:443/") == PAGE
    add_or_remove_address(tmp_path, LOCAL)
    register = read_trust(tmp_path).register
    assert register.addresses == (LOCAL, PAGE)
    assert register.people[0].keys == (passkey.trusted,)
    assert ApproverRegister.from_json(register.to_json()) == register
    trust = bundled.Trust(tmp_path)
    assert trust.addresses == [LOCAL, PAGE]
    assert list(trust.owner) == [passkey.trusted.keyid]
    add_or_remove_address(tmp_path, LOCAL, remove=True)
    assert read_trust(tmp_path).register.addresses == (PAGE,)
    with pytest.raises(InputError, match="does not list"):
        add_or_remove_address(tmp_path, LOCAL, remove=True)


def test_a_register_without_pages_has_the_digest_that_it_always_had(gated_run):
    assert gated_run.register.to_json().keys() == {"schema", "people"}
    assert gated_run.register.digest == digest(gated_run.register.to_json())


@pytest.mark.parametrize(
    "text",
    [
        *("http://127.0.0.1:8400", "http://recovery.contoso.com", "https://10.0.0.1"),
        *("https://localhost", "https://a.example/runs", "recovery.contoso.com", "https://*.com"),
    ],
)
def test_an_address_where_no_passkey_can_count_is_not_listed(tmp_path, text):
    with pytest.raises(InputError, match="not the address of a page"):
        add_or_remove_address(tmp_path / "trust", text)
    assert not (tmp_path / "trust").exists()
    with pytest.raises(ValueError, match="not the address"):
        typed_address(text)


def test_a_list_with_an_address_in_another_form_says_how_to_write_it(tmp_path):
    add_or_remove_address(tmp_path, PAGE)
    listed = tmp_path / "trust.json"
    listed.write_text(listed.read_text().replace(PAGE, f"{PAGE}/"))
    with pytest.raises(InputFileError, match=f"as {PAGE}"):
        read_trust(tmp_path)


def test_a_passkey_of_another_kind_is_refused():
    p384 = "Credential: YQ\n" + SoftPasskey().text.partition("\n")[2].replace("MFkw", "MFkx")
    with pytest.raises(ValueError, match="not a passkey's file"):
        read_passkey(p384)
    with pytest.raises(ValueError, match="names no credential"):
        read_passkey(SoftPasskey().text.partition("\n")[2])


def test_a_signature_for_a_delivered_file_counts_for_that_file_only():
    ada = PasskeyPerson("ada", OFFICER)
    first_record = {
        "plan": "1" * 64,
        "class": "incident",
        "cloud": {"lab": False},
        "initiator": "ines",
    }
    request = {"step": "blob", "kind": "file", "expects": {}, "ask": "The blob"}
    files = [{"sha256": digit * 64, "size": 9} for digit in "ab"]
    asked, other = (
        asked_to_deliver("r-0123456789ab", first_record, request, (7, "2" * 64), file)
        for file in files
    )
    times = {"issued_ms": 0, "expires_ms": 9, "nonce": "f" * 32}
    said = ApprovalStatement(asked=asked, decision="deliver", by="ada", role="", reason="", **times)
    envelope = sign_envelope(said.to_bytes(), ada.signer).to_json()
    register = ApproverRegister((ada.entry,), (PAGE,))
    terms = Terms(asked=asked, roles=(), break_glass=False, first_record=first_record, at_ms=1)
    assert check_signed_decision(envelope, terms, register).why == ""
    assert "the facts" in check_signed_decision(envelope, replace(terms, asked=other), register).why


def test_the_short_code_is_the_same_on_every_machine():
    assert short_code(b"x") == "GRDZ BVMX 1P57 Y4DC CDFW"
    assert short_code(b"y") != short_code(b"x")


@pytest.mark.tools("openssl")
@pytest.mark.parametrize(("flags", "synced"), [(0x05, "no"), (0x0D, "not yet"), (0x1D, "yes")])
def test_a_file_says_whether_its_passkey_is_synced_and_a_bom_is_ignored(bundled, flags, synced):
    passkey = SoftPasskey()
    made = passkey.assertion(b"data", flags=flags, prefix=b"\xef\xbb\xbf")
    text = new_passkey(b"id", passkey.der, made.authenticator).to_text()
    assert (read_passkey(text).synced, read_passkey(passkey.text).synced) == (synced, "")
    assert why_invalid(text, made.to_bytes(), b"data") == ""
    assert bundled.why_not_passkey(text.encode(), made.to_bytes(), b"data", [PAGE], False) == ""
    assert bundled.key_id("passkey", text.encode()) == passkey.trusted.keyid


W3C = {
    "packed-es256": "",
    "none-es256-long-credential-id": "",
    "none-es256": "did not check who",
    "none-es256-crossOrigin": "page of its own",
    "none-es256-topOrigin": "page of its own",
}


@pytest.mark.tools("openssl")
@pytest.mark.parametrize(("name", "why"), W3C.items())
def test_both_verifiers_judge_the_test_vectors_of_the_w3c(bundled, monkeypatch, name, why):
    vectors = json.loads(Path(__file__).with_name("w3c_passkeys.json").read_text())["vectors"]
    der, challenge, *parts = map(bytes.fromhex, vectors[name].values())

    def sha256(data):  # drengine's challenge is a digest, and theirs is random
        return SimpleNamespace(digest=lambda: data) if data == challenge else hashlib.sha256(data)

    monkeypatch.setattr(bundled, "hashlib", SimpleNamespace(sha256=sha256))
    monkeypatch.setattr("drengine.engine.trust.passkeys.challenge_of", bytes)
    text, made = new_passkey(b"id", der).to_text(), Assertion(*parts).to_bytes()
    for found in (
        why_invalid(text, made, challenge),
        bundled.why_not_passkey(text.encode(), made, challenge, ["https://example.org"], False),
    ):
        assert why in found if why else found == ""
