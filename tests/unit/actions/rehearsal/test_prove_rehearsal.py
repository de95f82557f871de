"""A copy is proved key by key against the living source, which is asked slowly."""

import asyncio
import hashlib
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, utils
from support.fake_reads import context

from drengine.actions.registry import REGISTRY
from drengine.actions.rehearsal import prove_rehearsal
from drengine.common.base64_text import encode_base64url
from drengine.common.errors import AzureError
from drengine.estate.azure_resources import KeyVersion
from drengine.runbook.types.findings import Severity, all_hold

PROVE = REGISTRY.actions["proof.copy"]
BACKUP = "mhsm-source-2026111811000000"
BACKED_UP = 1_794_999_600
WRAPS = KeyVersion(
    "tde",
    "1",
    "kid",
    "RSA-HSM",
    ("unwrapKey", "wrapKey"),
    True,
    created=BACKED_UP - 9,
    n="n",
    e="e",
)


class Hsm:
    """The data plane of one HSM: a key wraps by turning bytes round."""

    def __init__(self, *keys: KeyVersion, signs_with: Any = None) -> None:
        self.known = {key.name: key for key in keys}
        self.signs_with = signs_with
        self.asked: list[str] = []

    async def key_names(self) -> list[str]:
        return sorted(self.known)

    async def newest(self, name: str) -> KeyVersion | None:
        return self.known.get(name)

    async def wrap(self, _: str, __: str, value: bytes) -> bytes:
        self.asked.append("wrap")
        return value[::-1]

    async def unwrap(self, _: str, __: str, value: bytes) -> bytes:
        self.asked.append("unwrap")
        return value[::-1]

    async def sign(self, _: str, __: str, digest: bytes) -> bytes:
        self.asked.append("sign")
        der = self.signs_with.sign(digest, ec.ECDSA(utils.Prehashed(hashes.SHA256())))
        return b"".join(part.to_bytes(32, "big") for part in utils.decode_dss_signature(der))


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prove_rehearsal, "_PER_SECOND", 1_000_000)
    monkeypatch.setattr(prove_rehearsal, "_PAUSES_SECONDS", (0.0, 0.0))


def proved(source: Hsm, copy: Hsm) -> Any:
    by_uri = {"source": source, "target": copy}
    cloud = SimpleNamespace(hsm=lambda uri: by_uri[uri.removeprefix("https://").partition(".")[0]])
    return asyncio.run(PROVE.verify(context(cloud, values={"backup": BACKUP})))


def signing(private: Any) -> KeyVersion:
    numbers = private.public_key().public_numbers()
    x, y = (encode_base64url(part.to_bytes(32, "big")) for part in (numbers.x, numbers.y))
    return KeyVersion("sig", "1", "kid", "EC-HSM", ("sign",), True, crv="P-256", x=x, y=y)


def test_the_source_wraps_and_the_copy_unwraps():
    source, copy = Hsm(WRAPS), Hsm(WRAPS)
    assert all_hold(proved(source, copy).findings)
    assert (source.asked, copy.asked) == (["wrap"], ["unwrap"])


def test_a_key_that_only_signs_is_used_on_the_copy_alone():
    private = ec.generate_private_key(ec.SECP256R1())
    source, copy = Hsm(signing(private)), Hsm(signing(private), signs_with=private)
    seen = proved(source, copy)
    assert [row["outcome"] for row in seen.evidence["live_keys"]] == ["signature verified"]
    assert (source.asked, copy.asked) == ([], ["sign"])


def test_a_signature_of_another_key_proves_nothing():
    private = ec.generate_private_key(ec.SECP256R1())
    other = ec.generate_private_key(ec.SECP256R1())
    seen = proved(Hsm(signing(private)), Hsm(signing(private), signs_with=other))
    assert not all_hold(seen.findings)


@pytest.mark.parametrize("found", [(), (replace(WRAPS, version="0"),), (replace(WRAPS, n="m"),)])
def test_a_key_that_the_copy_lacks_or_has_otherwise_is_no_recovery(found):
    assert not all_hold(proved(Hsm(WRAPS), Hsm(*found)).findings)


def test_a_key_that_is_newer_than_the_backup_is_named_and_no_failure():
    young = replace(WRAPS, version="2", created=BACKED_UP + 60)
    seen = proved(Hsm(young), Hsm(WRAPS))
    assert [finding.severity for finding in seen.findings] == [Severity.WARN, Severity.OK]


def test_a_disabled_key_is_not_asked_for():
    source = Hsm(replace(WRAPS, enabled=False))
    seen = proved(source, Hsm(replace(WRAPS, enabled=False)))
    assert all_hold(seen.findings)
    assert source.asked == []


def test_a_source_that_does_not_answer_ends_the_proof():
    class Mute(Hsm):
        async def wrap(self, *_: Any) -> bytes:
            raise AzureError("503", status=503, transient=True)

    with pytest.raises(AzureError):
        proved(Mute(WRAPS), Hsm(WRAPS))


def test_the_source_is_asked_for_so_many_keys_a_second(monkeypatch):
    pauses: list[float] = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr(prove_rehearsal, "_PER_SECOND", 5)
    monkeypatch.setattr(prove_rehearsal.asyncio, "sleep", sleep)
    names = [hashlib.sha256(bytes([n])).hexdigest()[:8] for n in range(3)]
    keys = [replace(WRAPS, name=name) for name in names]
    proved(Hsm(*keys), Hsm(*keys))
    assert [round(pause, 1) for pause in pauses] == [0.0, 0.2, 0.4]


def test_a_source_that_is_away_for_a_moment_does_not_end_the_proof():
    class Away(Hsm):
        async def wrap(self, kid: str, algorithm: str, value: bytes) -> bytes:
            if not self.asked:
                self.asked.append("no answer")
                raise AzureError("503", status=503, transient=True)
            return await super().wrap(kid, algorithm, value)

    other = replace(WRAPS, name="other")
    source = Away(WRAPS, other)
    assert all_hold(proved(source, Hsm(WRAPS, other)).findings)
    assert source.asked == ["no answer", "wrap", "wrap"]
