"""Fixtures of the ceremony tests: people with keys, domains made by the tests' own writer."""

import os
import re
from pathlib import Path
from typing import NamedTuple

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from support import domain_writer
from unit.ceremony.ceremony_process import Ceremony

ROOT = Path(__file__).parents[3]


class KeyPair(NamedTuple):
    private: rsa.RSAPrivateKey
    public_der: bytes


@pytest.fixture(scope="session")
def people():
    return [domain_writer.person(number) for number in range(1, 5)]


@pytest.fixture(scope="session")
def exchange_key():
    return domain_writer.person(99)


@pytest.fixture
def domain(people):
    """A fresh 2-of-3 domain; tests may damage its document."""
    return domain_writer.write_domain(people[:3], 2)


@pytest.fixture
def key_folder(tmp_path, people):
    """Key files `1.key` .. `4.key` with mode 0600, each with its certificate beside it."""
    folder = tmp_path / "keys"
    folder.mkdir()
    for number, one in enumerate(people, start=1):
        key = folder / f"{number}.key"
        key.write_bytes(one.key_pem())
        key.chmod(0o600)
        (folder / f"{number}.cer").write_bytes(one.certificate_pem)
    return folder


@pytest.fixture
def ceremony_files(tmp_path, domain, exchange_key, key_folder):
    """Paths of everything that `combine` takes, on a disk."""
    (tmp_path / "sd.json").write_bytes(domain.data)
    (tmp_path / "exchange.cer").write_bytes(exchange_key.certificate_pem)
    assert key_folder.parent == tmp_path
    return tmp_path


@pytest.fixture
def ceremony(tmp_path, domain, exchange_key, key_folder):
    """Files of a 2-of-3 domain; nothing is open yet."""
    (tmp_path / "sd.json").write_bytes(domain.data)
    (tmp_path / "exchange.cer").write_bytes(exchange_key.certificate_pem)
    assert key_folder.parent == tmp_path
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "PYTHONPATH": str(ROOT),
        "COLUMNS": "200",
    }
    made = Ceremony(tmp_path, environment)
    yield made
    made.end()


@pytest.fixture
def open_ceremony(ceremony):
    """An open drill."""
    return ceremony.open("--class", "drill")


@pytest.fixture(scope="session")
def strip_colours():
    """A reader of error output: no colours, one line."""
    return lambda data: re.sub(r"\x1b\[[0-9;]*m", "", data.decode())


@pytest.fixture(scope="session")
def one_time_key():
    """A ceremony's key pair, the public half as DER: making one takes longer than most tests."""
    key = rsa.generate_private_key(65537, 3072)
    return KeyPair(
        key, key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    )
