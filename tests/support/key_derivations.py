"""Count how often this process derives a key from a passphrase."""

from drengine.common.keyfiles import encryption, private_keys


def record_derivations(monkeypatch) -> list[str]:
    """Return a list to which each later derivation adds "encrypt" or "decrypt"."""
    derivations = []
    derive, load = encryption.PBKDF2HMAC, private_keys.load_der_private_key

    def derive_and_record(*arguments):
        derivations.append("encrypt")
        return derive(*arguments)

    def load_and_record(data, passphrase):
        if passphrase is not None:
            derivations.append("decrypt")
        return load(data, passphrase)

    monkeypatch.setattr(encryption, "PBKDF2HMAC", derive_and_record)
    monkeypatch.setattr(private_keys, "load_der_private_key", load_and_record)
    return derivations
