"""Keys and domains open as vaults and scripts keep them, and no guard lets such a key pass."""

import base64
import json
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives import serialization as forms
from cryptography.hazmat.primitives.serialization import pkcs12

from drengine.actions.deliveries import check_file
from drengine.ceremony.documents.domain import MAX_DOMAIN_BYTES
from drengine.ceremony.domain_file import domain_reference, may_be_json, read_domain_file
from drengine.ceremony.workers.keys import MAX_KEY_BYTES, open_key_file
from drengine.ceremony.workers.messages import KeySource
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import InputFileError, ShareError
from drengine.common.keyfiles.wrapping import has_private_key
from drengine.host.connect import store_input_file
from drengine.kit.journals import is_secret
from drengine.recover.planner.find_documents import RecoveryDocuments
from drengine.runbook.input_types import looks_secret
from drengine.runs.decisions.override import read_evidence

pytestmark = pytest.mark.expensive


def as_string(data):
    return json.dumps(data.decode()).encode() + b"\r\n"


def labelled(label, der):
    return b"-----BEGIN %s-----\n%s-----END %s-----\n" % (label, base64.encodebytes(der), label)


WRAPPINGS = {
    "plain": lambda data: data,
    "string": as_string,
    "base64": base64.b64encode,
    "lines in a string": lambda data: as_string(base64.encodebytes(data)),
    "PowerShell": lambda data: as_string(base64.b64encode(data)).decode().encode("utf-16"),
}
each_wrapping = pytest.mark.parametrize("wrap", WRAPPINGS.values(), ids=WRAPPINGS)


@each_wrapping
def test_each_form_of_a_key_opens_and_is_refused_by_every_guard(key_folder, wrap):
    path = key_folder / "1.key"
    key = open_key_file(KeySource(path)).private_key
    der, plain, locked = (
        forms.Encoding.DER,
        forms.NoEncryption(),
        forms.BestAvailableEncryption(b"p"),
    )
    pkcs8, pkcs1 = forms.PrivateFormat.PKCS8, forms.PrivateFormat.TraditionalOpenSSL
    for text in (
        path.read_bytes().replace(b"\n", b" "),
        labelled(b"RSA PRIVATE KEY", key.private_bytes(der, pkcs8, plain)),
        labelled(b"CERTIFICATE", key.private_bytes(der, pkcs1, plain)),
        labelled(b"KEY", key.private_bytes(der, pkcs8, locked)),
        base64.b64encode(pkcs12.serialize_key_and_certificates(b"k", key, None, None, locked)),
    ):
        data = wrap(text)
        path.write_bytes(data)
        opened = open_key_file(KeySource(path, None, b"p"))
        assert opened.private_key.public_key() == key.public_key()
        assert is_secret(data)
        assert not check_file(data, {})[0].holds
        assert not may_be_json(path)
        with pytest.raises(InputFileError):
            store_input_file(Mock(), str(path))
        with pytest.raises(InputFileError):
            read_evidence(path)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_transcript_is_evidence_only_without_its_sas(tmp_path, encoding):
    path = tmp_path / "transcript"
    path.write_text("--storage-container-SAS-token sv=1&sig=abcdefghijkl", encoding)
    assert not check_file(path.read_bytes(), {})[0].holds
    with pytest.raises(InputFileError):
        read_evidence(path)
    path.write_text("--storage-container-SAS-token sv=1&sig=REDACTED", encoding)
    assert read_evidence(path).data == path.read_bytes()


def test_a_key_in_base64_is_noticed_inside_other_text(key_folder):
    encoded = base64.encodebytes((key_folder / "1.key").read_bytes()).decode()
    assert looks_secret(f"here is my key\n{encoded}thanks")
    assert looks_secret(json.dumps({"value": encoded}))
    assert looks_secret(json.dumps({"value": base64.b64encode(encoded.encode()).decode()}))


@each_wrapping
def test_a_certificate_or_domain_is_no_private_key(ceremony_files, wrap):
    for name in ("exchange.cer", "sd.json"):
        assert not has_private_key(wrap((ceremony_files / name).read_bytes()))


@each_wrapping
def test_a_domain_is_found_and_stored_with_the_digest_of_its_decoded_form(ceremony_files, wrap):
    path = ceremony_files / "sd.json"
    original = path.read_bytes()
    path.write_bytes(wrap(original))
    assert read_domain_file(path) == original
    assert is_secret(wrap(original))
    stored = store_input_file(Mock(put_object=sha256_hex), domain_reference(str(path), "hsm"))
    assert stored["sha256"] == sha256_hex(original)
    documents = RecoveryDocuments("hsm")
    documents.add_folders([ceremony_files])
    assert [domain.sha256 for domain in documents.domains] == [sha256_hex(original)]


@pytest.mark.parametrize(
    ("name", "limit", "read"),
    [
        ("sd.json", MAX_DOMAIN_BYTES, read_domain_file),
        ("keys/1.key", MAX_KEY_BYTES, lambda path: open_key_file(KeySource(path))),
    ],
)
def test_the_size_limit_applies_after_decoding(ceremony_files, name, limit, read):
    path = ceremony_files / name
    largest = path.read_bytes().ljust(limit)
    path.write_bytes(base64.b64encode(largest))
    read(path)
    path.write_bytes(base64.b64encode(largest + b" "))
    with pytest.raises((InputFileError, ShareError), match=str(limit)):
        read(path)
