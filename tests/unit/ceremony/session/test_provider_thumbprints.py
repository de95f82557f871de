"""A security domain may list the thumbprints that Terraform's azurerm provider sends."""

import base64
import hashlib
import json

import pytest
from support import domain_writer
from support.kits import public_key

from drengine.ceremony.crypto.certificates import load_certificate
from drengine.ceremony.crypto.recover import refuse_custodian_certificate
from drengine.ceremony.documents.domain import describe_domain, parse_security_domain
from drengine.ceremony.documents.register import CustodianRegister
from drengine.ceremony.register.readiness import judge_readiness
from drengine.ceremony.workers.messages import KeySource
from drengine.common.errors import CeremonyError, ShareError
from drengine.common.secret import Secret
from drengine.host.home import Home
from drengine.kit.format.members import JoinRequest, admit, share_holders
from drengine.kit.format.version import People
from drengine.kit.identity import signing_key_file
from drengine.kit.join import Custodian, prove_custody

pytestmark = pytest.mark.expensive

NOW = 1_800_000_000_000


@pytest.fixture
def domain(domain):
    """The usual domain, with padded digests of each certificate's base64 text."""
    for share, person in zip(
        domain.document["SharedKeys"]["enc_shares"], domain.people, strict=True
    ):
        digest = hashlib.sha256(base64.standard_b64encode(person.der)).digest()
        share["x5t_256"] = base64.urlsafe_b64encode(digest).decode()
    return domain


def join(domain, key_file):
    holder = KeySource(key_file, None, b"")
    custodian = Custodian(holder, None, parse_security_domain(domain.data), "safe")
    request = JoinRequest("ada", public_key("ada"), NOW)
    home, passphrase = Home(key_file.parent / "home", None), Secret("a long enough passphrase")
    signing_key_file(home).parent.mkdir(parents=True)
    custody = prove_custody(home, None, request, custodian, passphrase)
    return JoinRequest("ada", public_key("ada"), NOW, custody=custody)


def test_a_custodian_joins_and_then_counts_for_the_quorum(domain, key_folder):
    request, described = join(domain, key_folder / "2.key"), describe_domain(domain.data)
    holders = share_holders(admit(People(), request, NOW), described)
    assert [entry.name for entry in holders] == ["ada"]
    register = CustodianRegister((request.custody.enrolment,), (request.custody.proof,))
    readiness = judge_readiness(2, described["custodians"], register, now_ms=NOW, max_days=1)
    assert [status.is_ready for status in readiness.custodians] == [False, True, False]


def test_a_key_without_a_share_still_cannot_join(domain, key_folder):
    with pytest.raises(ShareError, match="has no share"):
        join(domain, key_folder / "4.key")


def test_a_custodians_certificate_is_refused_as_the_exchange_certificate(domain):
    certificate = load_certificate(domain.people[0].der)
    with pytest.raises(CeremonyError, match="is a custodian's"):
        refuse_custodian_certificate(certificate, parse_security_domain(domain.data).custodians)


@pytest.mark.slow
def test_a_ceremony_with_the_register_opens_the_domain(ceremony, domain, exchange_key):
    register = ("--register", ceremony.folder / "register")
    for number, name in ((1, "Ada"), (2, "Ben")):
        enrolled = ceremony.command(
            *("enroll", "--name", name, "--location", "safe", "--contact", "-", "--acknowledge"),
            *(*register, "--key", ceremony.folder / f"keys/{number}.key", "--without-passphrase"),
            *("--new-signing-key", ceremony.folder / f"s{number}.key"),
        )
        assert enrolled.returncode == 0, enrolled.stderr
    ceremony.open("--class", "drill", *register)
    invited = json.loads(ceremony.request.read_bytes())["custodians"]
    assert [custodian["name"] for custodian in invited] == ["Ada", "Ben", ""]
    shares = []
    for number in (1, 2):
        _, share = ceremony.contribute(number, "--signing-key", ceremony.folder / f"s{number}.key")
        shares += ["--contribution", share]
    assert ceremony.combine(*shares).returncode == 0
    assert (
        domain_writer.open_blob((ceremony.folder / "blob.json").read_bytes(), exchange_key)
        == domain.parts
    )
    assert ceremony.command("verify", ceremony.transcript, *register).returncode == 0
