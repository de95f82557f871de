"""Describe what the listing of a backup folder shows, for the rules H02 and H04."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from drengine.model.backup_folders import UNLISTED, rehydrate_advice, unlisted_text
from drengine.model.findings import Finding, counted, ok, warn
from drengine.model.lineage import doubt_text


def was_compared(listing: Mapping[str, Any], planned: Mapping[str, Any]) -> bool:
    """Whether the backup folder was listed both for the plan and now, so that a change shows."""
    return not listing.get(UNLISTED) and not planned.get(UNLISTED)


def listing_findings(
    source: str, listing: Mapping[str, Any], planned: Mapping[str, Any]
) -> list[Finding]:
    """Return the findings of H04 about the listing of a backup folder.

    The caller has already refused a folder that is empty or has changed since the plan.
    """
    folder = str(listing["folder"])
    findings = []
    if not was_compared(listing, planned):
        not_in_plan = f"{folder} was not listed for the plan, so a change since then can't be seen"
        advice = (
            "Whether it exists, is complete, is the newest or is only an empty restore point was"
            " not checked. The HSM reads it as a trusted service, and refuses a folder that it"
            " can't restore."
        )
        text = unlisted_text(folder) if listing.get(UNLISTED) else not_in_plan
        findings.append(warn("H04", text, advice))
    if doubt := planned.get("may_be_empty"):
        findings.append(warn("H04", *doubt_text(source, folder, doubt)))
    # A warning, so that the HSM can be created and activated while the blobs are rehydrated.
    if archived := planned.get("archived"):
        text = (
            f"{folder} had {counted(archived, 'blob')} in the archive tier when the plan was made:"
            " the HSM can't restore an archived backup"
        )
        advice = rehydrate_advice(str(planned["container"]), folder)
        findings.append(warn("H04", text, advice).refusing())
    if findings:
        return findings
    return [ok("H04", f"{folder}: {counted(listing['blobs'], 'blob')}, unchanged since the plan")]


def unlisted_restore_point(listing: Mapping[str, Any]) -> Finding:
    """Return the finding of H02 for a backup of the target that this machine can't list."""
    advice = "Only the HSM's backup job, which succeeded, shows that it was written."
    return warn("H02", unlisted_text(str(listing["folder"])), advice)
