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
    """Return the number and digest by which a journal record refers to a version."""
    return {"number": version.number, "digest": version.digest}


def why_not_next(first_record: FirstRecord, earlier: Chain, version: Version) -> str:
    """Return why a run can't use a version of the kit as its next version; empty if it can.

    The engine and `drengine verify` both use this rule, and `templates/verify.py` repeats it.

    Parameters:
        earlier: the run's versions so far. If it is empty, record 0 must name the version.
    """
    if earlier:
        return why_not_after(earlier, version)
    is_named = first_record.get(KIT_VERSION) == version_label(version)
    if is_named and first_record.get("approvers") == version.content.people.register.digest:
        return ""
    return "it is not the version that the run began with"


def judge_in_version(doc: object, terms: Terms, version: Version, register: Register) -> Judged:
    """Check a signed decision in a run whose journal has recorded a version of the kit.

    The engine and `drengine verify` both use this rule, and `templates/verify.py` repeats it.

    Parameters:
        register: the version's people, as far as the caller trusts their keys.
    """
    judged = judge(doc, terms, register)
    if judged.why:
        return judged
    # A key that the version has ended no longer counts, even if the owner's clock was ahead.
    at_ms = max(terms.at_ms, version.at_ms + 1)
    return replace(judged, why=version.content.people.refuses(judged.keyid, at_ms))
