"""Put the recovery plan into the kit or a folder, or its emergency card into a file."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from drengine import __version__
from drengine.app.kit.history import YEAR_MS
from drengine.app.kit.kit import Kit
from drengine.app.recovery_plan.approval import HTML, Approval, owner_of, put_approval
from drengine.app.recovery_plan.card import join_command
from drengine.app.recovery_plan.document import RecoveryPlan
from drengine.app.status.card import Card
from drengine.app.status.command_prefix import prefixed
from drengine.errors import InputError, InputFileError
from drengine.evidence.report.pdf import pdf_of
from drengine.evidence.report.render import render_page
from drengine.files import replace_file
from drengine.model.canonical import sha256_hex
from drengine.model.times import utc_seconds
from drengine.trust.signatures import Signer

_EDITIONS_FOLDER: Final = "recovery-plans"


def keep_current(kit: Kit, plan: RecoveryPlan) -> None:
    """Queue a new edition of the plan if more than its dates changed, and at least once a month.

    Files of the kit are never replaced, so an edition each day would only pile up.
    """
    now = utc_seconds(plan.at_ms)
    month = now[:7]
    approved_ms = plan.approval.at_ms if plan.approval else None
    forecast_rows = plan.forecast.losses if plan.forecast else ()
    losses = [
        (loss.state, loss.way, loss.keys_back_ms, loss.left_behind, loss.risks)
        for loss in forecast_rows
    ]
    findings = sorted(finding.same for finding in plan.findings or ())
    undated_keys = [replace(key, as_of="") for key in plan.keys]
    content = (month, plan.substance, plan.drills, approved_ms, losses, findings, undated_keys)
    digest = sha256_hex(repr(content).encode())[:12]

    newest_file = max(kit.names(_EDITIONS_FOLDER), default="")
    if f"-{digest}/" not in newest_file:
        stamp = f"{_EDITIONS_FOLDER}/{now.replace(':', '')}"
        for name, data in plan.files().items():
            kit.put_file(f"{stamp}-{digest}/{name}", data)


def with_approval(kit: Kit, plan: RecoveryPlan, keyid: str, review_by: str) -> RecoveryPlan:
    """Return the plan as it will read once it is signed; by default it is reviewed in a year.

    Raises:
        InputError: the key is no owner's, the date is past, or the configuration isn't signed.
    """
    review_by = review_by or utc_seconds(plan.at_ms + YEAR_MS)[:10]
    if review_by <= utc_seconds(plan.at_ms)[:10]:
        raise InputError(f"--review-by {review_by} isn't in the future; nothing was signed")
    if kit.edits:
        hint = "Sign them first with 'drengine init', or undo them."
        raise InputError("drengine.yaml has unsigned changes; nothing was signed", hint=hint)
    owner = owner_of(kit, keyid)
    findings = plan.findings
    if findings:
        settled_by_signing = ("recovery-plan", "card")
        findings = [
            finding for finding in findings if not finding.rule.startswith(settled_by_signing)
        ]
    approval = Approval(owner, plan.at_ms, review_by, plan.substance)
    return replace(plan, approval=approval, findings=findings)


def sign_plan(kit: Kit, plan: RecoveryPlan, signer: Signer) -> None:
    """Sign a plan that `with_approval` has returned, and store it in the kit.

    Raises:
        DrError: the kit can't be written; the next command that writes to it catches up.
    """
    if plan.approval:
        put_approval(kit, plan.approval, plan.html().encode(), signer)
    keep_current(kit, plan)
    if not kit.flush() and kit.problem:
        raise kit.problem


def write_plan(kit: Kit, plan: RecoveryPlan, folder: Path) -> list[Path]:
    """Write the plan's current files and the last signed page to a folder; return their paths.

    Raises:
        InputFileError: the folder can't be written.
    """
    files = plan.files()
    if plan.approval:
        signed_page = kit.get_object(plan.approval.html) if plan.approval.html else files[HTML]
        if signed_page:
            files[f"signed-{HTML}"] = signed_page
    try:
        folder.mkdir(parents=True, exist_ok=True)
        # Without WeasyPrint, an earlier PDF would stay beside the new page, and be printed.
        (folder / "recovery-plan.pdf").unlink(missing_ok=True)
    except OSError as error:
        hint = "Give another folder with --out."
        raise InputFileError(f"writing to {folder}: {error.strerror}", hint=hint) from None
    for name, data in files.items():
        replace_file(folder / name, data, "the recovery plan")
    return [folder / name for name in files]


def write_card(run: Card | None, plan: RecoveryPlan | None, out: Path, at_ms: int) -> None:
    """Write a run's card, a plan's emergency card, or both; as PDF if `out` ends in `.pdf`."""
    join = plan and join_command(plan.address, plan.substance["card"]["words"])
    page = render_page(
        "card.html.j2", card=run, prefixed=prefixed, plan=plan, version=__version__, join=join
    )
    content = pdf_of(page, at_ms) if out.suffix.lower() == ".pdf" else page.encode()
    replace_file(out, content, "the card")
