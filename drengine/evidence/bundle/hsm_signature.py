"""Let the recovered HSM sign a bundle's manifest, and check that signature.

The public key comes from the inventory that was taken before the disaster. A valid signature
therefore shows that the recovered HSM has the private key from before.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from drengine.common.base64_text import decode_base64, encode_base64
from drengine.common.canonical_json import canonical, parse_line, sha256_hex
from drengine.common.errors import InputError, InputFileError
from drengine.common.files import read_bounded
from drengine.engine.trust.dsse import parse_json
from drengine.engine.trust.jwk import is_signed_by
from drengine.estate.inventory import Inventory, KeyEntry
from drengine.evidence.bundle.layout import (
    BUNDLE,
    INVENTORY,
    MANIFEST,
    MAX_DOCUMENT_BYTES,
    MAX_FILE_BYTES,
)
from drengine.runbook.types.plan import Plan

SCHEMA: Final = "drengine/hsm-signature/v1"


@dataclass(frozen=True, slots=True)
class HsmSignRequest:
    """The digest that the recovered HSM is asked to sign, and the key to sign it with.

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
        """The key's path on the HSM."""
        return f"keys/{self.key['name']}/{self.key['version']}"


def prepare_hsm_signature(bundle: Path, named: str) -> HsmSignRequest:
    """Choose the key with which the recovered HSM is to sign a sealed bundle's manifest.

    Parameters:
        named: `name/version`, or a key's name to use its newest version that may sign.

    Raises:
        InputFileError: the folder is not a sealed bundle with an inventory.
        InputError: the inventory has no such key, or the key can't sign.
    """
    try:
        manifest = read_bounded(bundle / MANIFEST, MAX_DOCUMENT_BYTES)
        inventory = read_bounded(bundle / INVENTORY, MAX_FILE_BYTES)
        plan = Plan.from_json(parse_json(read_bounded(bundle / BUNDLE.plan, MAX_DOCUMENT_BYTES)))
        keys = _keys_of(inventory)
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise InputFileError(
            f"reading {bundle}: it is not a sealed bundle with the inventory from before ({error})",
            hint="drengine evidence seal RUN   # the plan must have had an inventory",
        ) from None
    name, _, version = named.partition("/")
    matching = [
        key
        for (key_name, key_version), key in keys.items()
        if key_name == name and version in ("", key_version)
    ]
    usable = [key for key in matching if _signing_algorithm(key)]
    if not usable:
        reason = "does not let it sign by RSA or P-256" if matching else "holds no such key"
        raise InputError(
            f"signing with the key {named!r}: the inventory from before {reason}",
            hint="Name a key that signed before the disaster: its public half must be on record.",
        )
    key = max(usable, key=lambda key: key.get("created") or 0)
    algorithm = _signing_algorithm(key)
    target = str(plan.root.inputs.get("target_hsm"))
    return HsmSignRequest(plan, target, key, algorithm, sha256_hex(manifest), sha256_hex(inventory))


def _keys_of(inventory: bytes) -> dict[tuple[str, str], KeyEntry]:
    """Parse an inventory file into (key name, version) -> the key's entry."""
    parsed: Inventory = parse_json(inventory)
    return {(key["name"], key["version"]): key for key in parsed["keys"]}


def _signing_algorithm(key: KeyEntry) -> str:
    """Return `ES256` for a P-256 key and `PS256` for an RSA key.

    The result is empty for any other key, and for one that is disabled or may not sign.
    """
    if "sign" not in key.get("key_ops", ()) or key.get("enabled") is not True:
        return ""
    if key.get("crv") == "P-256":
        return "ES256"
    if str(key.get("kty")).startswith("RSA"):
        return "PS256"
    return ""


def signature_document(bundle: Path, request: HsmSignRequest, signature: bytes) -> bytes:
    """Return the content of `hsm-signature.json`.

    Raises:
        InputError: the public key in the inventory doesn't verify the signature.
    """
    if not is_signed_by(request.key, request.algorithm, bytes.fromhex(request.sha256), signature):
        raise InputError(
            f"{request.target} signed with {request.path}, but not with the key that was there"
            f" before: the recorded public half does not verify it; {bundle} was left as it is",
            hint="drengine verify BUNDLE --trust FOLDER   # and compare the proof of the keys",
        )
    doc = {
        "schema": SCHEMA,
        "hsm": request.target,
        "key": str(request.key["name"]),
        "version": str(request.key["version"]),
        "algorithm": request.algorithm,
        "manifest_sha256": request.sha256,
        "inventory_sha256": request.inventory_sha256,
        "signature": encode_base64(signature),
    }
    return canonical(doc) + b"\n"


def signature_problem(
    data: bytes, plan: Plan, inventory: bytes, manifest_sha256: str
) -> tuple[str, str]:
    """Check `hsm-signature.json` against the inventory and the digest of the manifest.

    Return the problem, which is empty if the signature is valid, and the key as `hsm/name/version`.
    """
    try:
        doc = parse_line(data)
        signature = decode_base64(doc["signature"])
        key = _keys_of(inventory).get((doc["key"], doc["version"]))
        key_path = f"{doc['hsm']}/{doc['key']}/{doc['version']}"
        expected = {
            "schema": SCHEMA,
            "hsm": str(plan.root.inputs.get("target_hsm")),
            "manifest_sha256": manifest_sha256,
            "inventory_sha256": sha256_hex(inventory),
            "signature": encode_base64(signature),
        }
    except (ValueError, KeyError, TypeError) as error:
        return f"cannot be read: {error}", ""
    planned_inventory = plan.root.inputs.get("inventory")
    if (
        not isinstance(planned_inventory, Mapping)
        or planned_inventory.get("sha256") != expected["inventory_sha256"]
    ):
        return "the inventory here is not the one that the plan names", key_path
    if mismatches := [name for name, value in expected.items() if doc.get(name) != value]:
        return f"its {mismatches[0]} is not this bundle's", key_path
    if doc.keys() != {*expected, "key", "version", "algorithm"} or key is None:
        return "names a key that the inventory from before does not hold", key_path
    if not is_signed_by(key, str(doc["algorithm"]), bytes.fromhex(manifest_sha256), signature):
        return "was not made with the key that was there before", key_path
    return "", key_path
