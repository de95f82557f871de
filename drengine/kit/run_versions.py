"""Decide which versions of the kit count in a run, and whose decisions they accept.

The engine and `drengine verify` both use these rules. `templates/verify.py` has them again.
"""

from __future__ import annotations

from dataclasses import replace

from drengine.kit.chain import Chain, why_not_after
from drengine.kit.version import Version
from drengine.model.first_record import FirstRecord, KitVersionLabel
from drengine.model.kit_version import KIT_VERSION
from drengine.trust.approval import Judged, Terms
from drengine.trust.check_approval import judge
from drengine.trust.register import Register


def version_label(version: Version) -> KitVersionLabel:
    """Return how a record names a version."""
    return {"number": version.number, "digest": version.digest}


def why_not_next(first_record: FirstRecord, earlier: Chain, version: Version) -> str:
    """Return why a run can't follow a version next; empty if it can.

    Parameters:
        earlier: the run's versions so far; empty before the one that it began with.
    """
    if earlier:
        return why_not_after(earlier, version)
    is_named = first_record.get(KIT_VERSION) == version_label(version)
    if is_named and first_record.get("approvers") == version.content.people.register.digest:
        return ""
    return "it is not the version that the run began with"


def judge_in_version(doc: object, terms: Terms, version: Version, register: Register) -> Judged:
    """Check a signed decision in a chain that has recorded a version.

    Parameters:
        register: the version's people, as far as the caller trusts their keys.
    """
    judged = judge(doc, terms, register)
    # A key that the version has ended counts no longer, even if the owner's clock was ahead.
    at_ms = max(terms.at_ms, version.at_ms + 1)
    return replace(judged, why=judged.why or version.content.people.refuses(judged.keyid, at_ms))
