"""A passkey of the tests' own: what a browser and a device make together, in a few lines."""

import hashlib
import json
from base64 import urlsafe_b64encode

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from drengine.engine.trust.approvers import Approver, TrustedPublicKey
from drengine.engine.trust.passkeys import Assertion, new_passkey
from drengine.engine.trust.signatures import Signer
from drengine.engine.trust.trust_folder import key_id
from support.gated_run import Person

PAGE = "https://recovery.contoso.com"
MAKERS = {
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
}


class SoftPasskey:
    """Signs on a page; the keywords of `sign` are what may go wrong there."""

    def __init__(self, algorithm="ES256", page=PAGE):
        self.key, self.page = MAKERS[algorithm](), page
        self.der = self.key.public_key().public_bytes(
            Encoding.DER, PublicFormat.SubjectPublicKeyInfo
        )
        self.text = new_passkey(b"one credential", self.der).to_text()
        self.trusted = TrustedPublicKey("passkey", key_id("passkey", self.text), self.text)

    def assertion(self, covered, *, page=None, host=None, flags=0x05, prefix=b"", **said):
        page = page or self.page
        challenge = urlsafe_b64encode(hashlib.sha256(covered).digest()).rstrip(b"=").decode()
        told = {"type": "webauthn.get", "challenge": challenge, "origin": page}
        client = prefix + json.dumps({**told, "crossOrigin": False, **said}).encode()
        host = host or page.partition("://")[2].partition(":")[0]
        device = hashlib.sha256(host.encode()).digest() + bytes([flags]) + bytes(4)
        data = device + hashlib.sha256(client).digest()
        return Assertion(device, client, self._sign(data))

    def _sign(self, data):
        match self.key:
            case ec.EllipticCurvePrivateKey():
                return self.key.sign(data, ec.ECDSA(SHA256()))
            case rsa.RSAPrivateKey():
                return self.key.sign(data, padding.PKCS1v15(), SHA256())
        return self.key.sign(data)

    def sign(self, covered, **wrong):
        return self.assertion(covered, **wrong).to_bytes()


class PasskeyPerson(Person):
    """An approver who decides with a passkey."""

    def __init__(self, name, *roles, algorithm="ES256", page=PAGE, **wrong):
        super().__init__(name, *roles)
        self.passkey = SoftPasskey(algorithm, page)
        self.key = self.passkey.trusted
        self.signer = Signer(self.key.keyid, lambda data: self.passkey.sign(data, **wrong))
        self.entry = Approver(name, roles, (self.key,))
