"""Show what a new HSM takes over from its source's inventory. This rule never blocks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import Finding, Findings, ok, warn
from drengine.rules.contract import DOCS, Rule, RuleContext, rule_of
from drengine.rules.unsigned import new_warnings

_LIKE_SOURCE: Final = "like-source"


def like_source(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A new HSM gets the retention, the identities and the audit log of its source."""
    planned, name = ctx.plan.get("like") or {}, str(ctx.inputs["target_hsm"])
    # An adopted HSM exists already, so it gets nothing at creation.
    creation = () if ctx.plan.get("abandoned") else _creation_findings(planned, name, ctx)
    diagnostics = facts["planned-diagnostics"]
    ids = (*(planned.get("identities") or ()), *diagnostics.get("new", ()))
    return (
        *creation,
        *_diagnostics_findings(diagnostics, name),
        *new_warnings(_LIKE_SOURCE, ids, ctx),
    )


def _creation_findings(planned: JsonObject, name: str, ctx: RuleContext) -> Iterator[Finding]:
    """Yield which of its source's retention and identities the new HSM is created with."""
    if recorded := planned.get("retention"):
        days = ctx.inputs.get("soft_delete_days") or recorded
        text = f"{name} gets a soft-delete retention of {days} days"
        if days == recorded:
            yield ok(_LIKE_SOURCE, f"{text}, like its source")
        else:
            advice = "It can't be changed later, and Terraform replaces an HSM if it differs."
            yield warn(_LIKE_SOURCE, f"{text}, and its source had {recorded}", advice)
    for identity in planned.get("identities") or ():
        yield ok(_LIKE_SOURCE, f"{name} gets its source's identity {identity}")
    for omitted in planned.get("left_out") or ():
        text = f"{name} doesn't get its source's identity {omitted['id']}: {omitted['why']}"
        yield warn(_LIKE_SOURCE, text)


def _diagnostics_findings(diagnostics: JsonObject, name: str) -> Iterator[Finding]:
    """Yield a finding for each diagnostic setting that the new HSM needs."""
    for setting in diagnostics["missing"]:
        if why := setting["why"]:
            advice = (
                "The run continues without it, so the upload and the restore may not be logged."
            )
            if setting["commands"]:
                advice += f" Once {name} exists, have someone run: {setting['commands']}"
            yield warn(_LIKE_SOURCE, f"the run can't create {setting['title']}: {why}", advice)
        else:
            text = f"before the security domain is uploaded, {name} gets {setting['title']}"
            yield ok(_LIKE_SOURCE, text)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        _LIKE_SOURCE,
        "What the new HSM takes over from its source: retention, identities and audit log",
        ("planned-diagnostics",),
        f"{DOCS}key-vault/managed-hsm/logging",
        like_source,
        needs_inputs=Needs(("target_hsm",)),
        reads=("hsm.abandoned", "hsm.like_source", "soft_delete_days"),
    ),
)
