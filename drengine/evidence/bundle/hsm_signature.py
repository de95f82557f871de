"""Let the recovered HSM sign a bundle's manifest, and check that signature.

The public key comes from the inventory that was taken before the disaster. A valid signature
therefore shows that the recovered HSM has the private key from before.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from drengine.errors import InputError, InputFileError
from drengine.evidence.bundle.layout import (
    BUNDLE,
    INVENTORY,
    MANIFEST,
    MAX_DOCUMENT_BYTES,
    MAX_FILE_BYTES,
)
from drengine.files import read_bounded
from drengine.model.canonical import canonical, parse_line, sha256_hex
from drengine.model.inventory import Inventory, KeyEntry
from drengine.model.plan import Plan
from drengine.trust.dsse import parse_json
from drengine.trust.jwk import is_signed_by

SCHEMA: Final = "drengine/hsm-signature/v1"


@dataclass(frozen=True, slots=True)
class Question:
    """What the recovered HSM is asked to sign, and with what.

    Attributes:
        target: the recovered HSM's name, as the plan has it.
        key: the key version as the inventory recorded it.
        sha256: digest of manifest.json.
    """

    plan: Plan
    target: str
    key: KeyEntry
    algorithm: str
    sha256: str
    inventory_sha256: str

    @property
    def path(self) -> str:
        """The key's place on the HSM."""
        return f"keys/{self.key['name']}/{self.key['version']}"


def question_of(bundle: Path, named: str) -> Question:
    """Return what to ask of the HSM for a sealed bundle.

    Parameters:
        named: a key's name, or `name/version`; by default its newest version that may sign.
    """
    try:
        manifest = read_bounded(bundle / MANIFEST, MAX_DOCUMENT_BYTES)
        before = read_bounded(bundle / INVENTORY, MAX_FILE_BYTES)
        plan = Plan.from_json(parse_json(read_bounded(bundle / BUNDLE.plan, MAX_DOCUMENT_BYTES)))
        keys = _keys_of(before)
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise InputFileError(
            f"reading {bundle}: it is not a sealed bundle with the inventory from before ({error})",
            hint="drengine evidence seal RUN   # the plan must have had an inventory",
        ) from None
    name, _, version = named.partition("/")
    found = [key for (its, of), key in keys.items() if its == name and version in ("", of)]
    able = [(key, algorithm) for key in found for algorithm in _able(key)]
    if not able:
        reason = "holds no such key" if not found else "does not let it sign by RSA or P-256"
        raise InputError(
            f"signing with the key {named!r}: the inventory from before {reason}",
            hint="Name a key that signed before the disaster: its public half must be on record.",
        )
    key, algorithm = max(able, key=lambda pair: pair[0].get("created") or 0)
    target = str(plan.root.inputs.get("target_hsm"))
    return Question(plan, target, key, algorithm, sha256_hex(manifest), sha256_hex(before))


def _keys_of(inventory: bytes) -> dict[tuple[str, str], KeyEntry]:
    parsed: Inventory = parse_json(inventory)
    return {(key["name"], key["version"]): key for key in parsed["keys"]}


def _able(key: KeyEntry) -> tuple[str, ...]:
    if "sign" not in key.get("key_ops", ()) or key.get("enabled") is not True:
        return ()
    if key.get("crv") == "P-256":
        return ("ES256",)
    return ("PS256",) if str(key.get("kty")).startswith("RSA") else ()


def keep_signature(bundle: Path, question: Question, signature: bytes) -> bytes:
    """Return the document to be put into the bundle."""
    if not is_signed_by(
        question.key, question.algorithm, bytes.fromhex(question.sha256), signature
    ):
        raise InputError(
            f"{question.target} signed with {question.path}, but not with the key that was there"
            f" before: the recorded public half does not verify it; {bundle} was left as it is",
            hint="drengine verify BUNDLE --trust FOLDER   # and compare the proof of the keys",
        )
    doc = {
        "schema": SCHEMA,
        "hsm": question.target,
        "key": str(question.key["name"]),
        "version": str(question.key["version"]),
        "algorithm": question.algorithm,
        "manifest_sha256": question.sha256,
        "inventory_sha256": question.inventory_sha256,
        "signature": base64.b64encode(signature).decode(),
    }
    return canonical(doc) + b"\n"


def signature_problem(data: bytes, plan: Plan, inventory: bytes, manifest: str) -> tuple[str, str]:
    """Return what is wrong with a signature of the HSM, and the key that made it."""
    try:
        doc = parse_line(data)
        signature = base64.b64decode(doc["signature"], validate=True)
        key = _keys_of(inventory).get((doc["key"], doc["version"]))
        place = f"{doc['hsm']}/{doc['key']}/{doc['version']}"
        expected = {
            "schema": SCHEMA,
            "hsm": str(plan.root.inputs.get("target_hsm")),
            "manifest_sha256": manifest,
            "inventory_sha256": sha256_hex(inventory),
            "signature": base64.b64encode(signature).decode(),
        }
    except (ValueError, KeyError, TypeError) as error:
        return f"cannot be read: {error}", ""
    named = plan.root.inputs.get("inventory")
    if not isinstance(named, Mapping) or named.get("sha256") != expected["inventory_sha256"]:
        return "the inventory here is not the one that the plan names", place
    if wrong := [name for name, value in expected.items() if doc.get(name) != value]:
        return f"its {wrong[0]} is not this bundle's", place
    if doc.keys() != {*expected, "key", "version", "algorithm"} or key is None:
        return "names a key that the inventory from before does not hold", place
    if not is_signed_by(key, str(doc["algorithm"]), bytes.fromhex(manifest), signature):
        return "was not made with the key that was there before", place
    return "", place
