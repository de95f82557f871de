"""Certificates as vaults, Windows and openssl write them, made here by openssl itself."""

import base64
import subprocess

import pytest

from drengine.ceremony.crypto.certificates import load_certificate, subject_of
from drengine.ceremony.register import new_domain
from drengine.cli.main import run
from drengine.common.errors import CeremonyError, InputFileError
from drengine.engine.trust.approvers import TrustedPublicKey
from drengine.engine.trust.check_approval import verify_with
from drengine.engine.trust.keys import extract_public_key
from drengine.engine.trust.signatures import cms_signer
from drengine.engine.trust.trust_folder import key_id

pytestmark = pytest.mark.tools("openssl")


def openssl(*arguments):
    done = subprocess.run(["openssl", *map(str, arguments)], capture_output=True, check=True)
    return done.stdout


@pytest.fixture(scope="module")
def chain(tmp_path_factory):
    """A root, and the certificate of a person that it issued."""
    folder = tmp_path_factory.mktemp("chain")
    new = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
    root, mine, key = (folder / name for name in ("root.pem", "mine.pem", "mine.key"))
    openssl("req", "-x509", *new, "-keyout", folder / "root.key", "-subj", "/CN=root", "-out", root)
    openssl("req", *new, "-keyout", key, "-subj", "/CN=ada", "-out", folder / "mine.csr")
    issuer = ("-CA", root, "-CAkey", folder / "root.key", "-CAcreateserial")
    openssl("x509", "-req", "-in", folder / "mine.csr", *issuer, "-out", mine)
    return root, mine, key


def forms(chain):
    root, mine, key = chain
    both = ("crl2pkcs7", "-nocrl", "-certfile", root, "-certfile", mine)
    pfx = ("pkcs12", "-export", "-inkey", key, "-in", mine, "-certfile", root, "-passout", "pass:")
    der = openssl("x509", "-in", mine, "-outform", "DER")
    return {
        "pem": mine.read_bytes(),
        "notepad": mine.read_text().replace("\n", "\r\n").encode("utf-16"),
        "der": der,
        "bare base64": base64.encodebytes(der),
        "chain": root.read_bytes() + mine.read_bytes(),
        "vault": key.read_bytes() + mine.read_bytes() + root.read_bytes(),
        "p7b": openssl(*both),
        "p7b of Microsoft's own authority": openssl(*both).replace(b" PKCS7-", b" CERTIFICATE-"),
        "p7b of openssl cms": openssl(*both).replace(b" PKCS7-", b" CMS-"),
        "p7b der": openssl(*both, "-outform", "DER"),
        "pfx": openssl(*pfx),
    }


def test_every_form_gives_the_certificate_at_the_end_of_the_chain(chain):
    wanted = key_id("cms", chain[1].read_text())
    for name, data in forms(chain).items():
        assert subject_of(load_certificate(data)) == "CN=ada", name
        given = extract_public_key(data)
        assert key_id("cms", given) == wanted, name
        assert given.count("-----BEGIN") == 1, name


def test_certificates_that_are_no_chain_are_refused(chain, tmp_path):
    new = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
    other = openssl("req", "-x509", *new, "-keyout", tmp_path / "k", "-subj", "/CN=other")
    with pytest.raises(CeremonyError, match="holds 2 certificates"):
        load_certificate(chain[1].read_bytes() + other)


def test_a_certificate_behind_the_number_that_openssl_writes_is_found(chain):
    mine = chain[1].read_bytes()
    assert extract_public_key(b"0 s:CN = ada\n" + mine) == extract_public_key(mine)


def test_a_bundle_of_custodians_is_read_in_every_encoding(chain):
    root, mine, _ = chain
    text = (root.read_text() + mine.read_text()).replace("\n", "\r\n")
    wanted = [root.read_bytes(), mine.read_bytes()]
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        assert new_domain.certificates_in(text.encode(encoding)) == wanted
    with pytest.raises(InputFileError, match="not a bundle of certificates"):
        new_domain.certificates_in(b"nothing")


def test_a_file_of_a_vault_signs_as_its_own_certificate(chain, tmp_path):
    root, mine, key = chain
    vault = tmp_path / "vault.pem"
    vault.write_bytes(key.read_bytes() + root.read_bytes() + mine.read_bytes())
    text = extract_public_key(vault.read_bytes())
    made = cms_signer(vault, text, str(vault)).sign(b"what is signed")
    pinned = TrustedPublicKey("cms", key_id("cms", mine.read_text()), mine.read_text())
    assert verify_with(pinned, made, b"what is signed")


def test_a_locked_pfx_is_not_taken_for_an_ssh_key(chain, tmp_path, capsys):
    _, mine, key = chain
    locked = tmp_path / "locked.pfx"
    given = ("-inkey", key, "-in", mine, "-passout", "pass:right horse")
    locked.write_bytes(openssl("pkcs12", "-export", *given))
    assert run(["key", "show", str(locked)]) != 0
    told = capsys.readouterr().err
    assert "locked.pfx: is neither a public key nor a certificate" in told
    assert f"openssl pkcs12 -in {locked} -nokeys" in told
