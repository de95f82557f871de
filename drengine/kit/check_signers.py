"""List the keys that have signed the daily checks' results, for an auditor's trust folder.

They have a file of their own there. `trust.json` has neither the daily job nor people who have
left, and earlier releases refuse a `trust.json` with an unknown field.
"""

import json
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.common.canonical_json import parse_strict
from drengine.common.errors import InputFileError
from drengine.common.files import is_present, read_text
from drengine.engine.trust.approvers import TrustedPublicKey
from drengine.engine.trust.trust_folder import Trust, key_from_json
from drengine.kit.format.chain import Chain
from drengine.kit.format.records import JOB
from drengine.kit.format.signed import untrusted
from drengine.kit.format.version import OPERATOR, signing_keys

CHECK_SIGNERS_FILE: Final = "check-signers.json"
_SCHEMA: Final = "drengine/check-signers/v1"


@dataclass(frozen=True, slots=True)
class CheckSigner:
    """A key of the daily job or of an operator, with the time in which it could sign results."""

    name: str
    key: TrustedPublicKey

    def why_invalid(self, at_ms: int) -> str:
        """Return why a result of this time doesn't count; empty if it does."""
        if self.name != JOB and self.key.revoked_ms is not None:
            return "the key was revoked"  # as in the kit, because a thief chooses the date
        return self.key.why_invalid(at_ms)


def format_check_signers(chain: Chain) -> bytes:
    """Return the file with the job's keys, and each key that any version gives an operator."""
    people = chain[-1].content.people
    signers = {key.keyid: CheckSigner(JOB, key) for key in people.job_keys}
    until_ms = None
    for version in reversed(chain):
        for person in version.content.people.with_role(OPERATOR):
            for key in signing_keys(person):
                _, present_key = people.register.owner_of(key.keyid) or (person, key)
                limited = replace(present_key, not_before_ms=None, not_after_ms=until_ms)
                signers.setdefault(key.keyid, CheckSigner(person.name, limited))
        until_ms = version.at_ms
    rows = [{"name": signer.name, **signer.key.to_json()} for signer in signers.values()]
    return f"{json.dumps({'schema': _SCHEMA, 'signers': rows}, indent=2)}\n".encode()


def read_check_signers(trust: Trust) -> dict[str, CheckSigner]:
    """Return a trust folder's signers by key id. Without the file, those are its operators.

    A revocation that the auditor has entered in `trust.json` counts in either case.

    Raises:
        InputFileError: the file is invalid.
    """
    signers = {}
    path = trust.folder / CHECK_SIGNERS_FILE
    if is_present(path):
        text = read_text(path, "the signers of checks")
        try:
            with untrusted():
                signers = _parse_signers(text)
        except ValueError as error:
            hint = "Ask an owner for a new folder: drengine people --export FOLDER"
            raise InputFileError(f"reading {path}: {error}", hint=hint) from None
    for person in trust.register.people:
        for key in person.keys:
            is_missing = OPERATOR in person.roles and key.keyid not in signers
            if is_missing or key.revoked_ms is not None:
                signers[key.keyid] = CheckSigner(person.name, key)
    return signers


def _parse_signers(text: str) -> dict[str, CheckSigner]:
    doc: Any = parse_strict(text)
    if doc["schema"] != _SCHEMA:
        raise ValueError(f"its schema is not {_SCHEMA}")
    signers = [CheckSigner(str(row.pop("name")), key_from_json(row)) for row in doc["signers"]]
    return {signer.key.keyid: signer for signer in signers}
