"""Show what a run takes from the inventory, and warn where that is missing, old or unsigned.

These rules never block.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from drengine.actions.rules.contract import DOCS, RECOVERY, Rule, RuleContext, rule_of
from drengine.actions.shapes.placement import LikeSource
from drengine.common.canonical_json import JsonObject
from drengine.common.cautions import Cause
from drengine.common.traits import Trait
from drengine.runbook.types.catalogue import Needs
from drengine.runbook.types.findings import ANNOUNCES, PRINCIPALS, Finding, Findings, ok, warn

_LIKE_SOURCE: Final = "like-source"


def has_inventory(facts: JsonObject, ctx: RuleContext) -> Findings:
    """An inventory lists what there was before; without one the keys are only proved by use."""
    # Warns if the plan has no inventory, and names what can't be compared as a result.
    del facts
    if ctx.inputs.get("inventory"):
        return (ok("compared", "the result is compared with an inventory"),)
    uncompared = ", ".join(_uncompared_settings(ctx))
    text = (
        "without an inventory, these can't be compared with their state before the loss:"
        f" {uncompared}"
    )
    advice = (
        "Look for one with the backups of the HSM, in evidence and in copies of journals: grep -rl"
        " drengine/inventory/v1 FOLDER. Without one, the run only tests that the restored keys"
        " work."
    )
    warning = warn("compared", text, advice)
    if not (ctx.inputs.get("sd_file") or "standby" in ctx.plan):
        return (warning.caused_by(Cause.UNCOMPARED_SWITCH),)
    brief = "The plan has no earlier record of this HSM, so missing keys or roles go unnoticed."
    return (warning.caused_by(Cause.NO_INVENTORY, brief),)


def _uncompared_settings(ctx: RuleContext) -> Iterator[str]:
    """Yield what can't be compared without an inventory; the HSM's part only if it is rebuilt."""
    # Only a run that rebuilds the HSM has a security-domain file.
    if ctx.inputs.get("sd_file"):
        yield "security domain"
        yield "keys (external ones cannot be restored)"
        yield "role assignments"
        yield "network rules"
        yield "region"
        if not ctx.inputs.get("sku"):
            yield "size (a new HSM gets Standard_B1)"
    if ctx.inputs.get("protects_sql") is not False:
        yield "instances and their databases"


def kept_values(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The inventory's values were read when it was taken, before the incident. This only warns."""
    # Warns of the values that couldn't be read when the inventory was taken, and were copied
    # ("kept") from an earlier one. Usually there is no finding.
    del ctx
    rule, findings = "kept-values", []
    if summary := facts["kept-values"]["summary"]:
        kept = warn(rule, summary, "The recovery doesn't know of later changes to these.")
        findings.append(
            kept.in_short(
                "Some of the inventory's values are from an earlier one, and may be outdated."
            )
        )
    if taken_at := facts["kept-values"].get("taken_late_at"):
        text = (
            f"the inventory of {taken_at} is from after the incident began, so it may include the"
            " damage or an intruder's changes"
        )
        advice = "Check each role, identity and network setting that this run takes from it."
        findings.append(warn(rule, text, advice).in_short().with_traits(Trait.LATE_INVENTORY))
    return tuple(findings)


def like_source(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A new HSM gets the retention, the identities and the audit log of its source."""
    # Only reports and warns. The plan's `like` has the settings to copy from the lost HSM, and its
    # `abandoned` is an HSM that an earlier run left behind and this run adopts.
    planned, name = ctx.plan.get("like"), str(ctx.inputs["target_hsm"])
    # An adopted HSM exists already, so it gets nothing at creation.
    is_adopted = ctx.plan.get("abandoned") or ctx.plan.get("adopted_candidate")
    creation = _creation_findings(planned, name, ctx) if planned and not is_adopted else ()
    identities = planned.get("identities", []) if planned else []
    diagnostics = facts["planned-diagnostics"]
    ids_to_check = (*identities, *diagnostics.get("new", ()))
    return (
        *creation,
        *_diagnostics_findings(diagnostics, name),
        *unsigned_warnings(_LIKE_SOURCE, ids_to_check, ctx),
    )


def _creation_findings(planned: LikeSource, name: str, ctx: RuleContext) -> Iterator[Finding]:
    """Yield which of its source's retention and identities the new HSM is created with.

    A different retention and each identity that is left out are warnings; the rest is OK.
    """
    if recorded := planned.get("retention"):
        days = ctx.inputs.get("soft_delete_days") or recorded
        text = f"{name} gets a soft-delete retention of {days} days"
        if days == recorded:
            yield ok(_LIKE_SOURCE, f"{text}, like its source", **{ANNOUNCES: False})
        else:
            advice = "It can't be changed later, and Terraform replaces an HSM if it differs."
            yield warn(_LIKE_SOURCE, f"{text}, and its source had {recorded}", advice)
    for identity in planned.get("identities") or ():
        text = f"{name} gets its source's identity {identity}"
        short = f"{name} gets its source's identity {identity.rpartition('/')[2]}."
        yield ok(_LIKE_SOURCE, text, **{ANNOUNCES: True}).in_short(short)
    for omitted in planned.get("left_out") or ():
        text = f"{name} doesn't get its source's identity {omitted['id']}: {omitted['why']}"
        yield warn(_LIKE_SOURCE, text).in_short(
            f"{name} doesn't get these identities of its source", [omitted["id"].rpartition("/")[2]]
        )


def _diagnostics_findings(diagnostics: JsonObject, name: str) -> Iterator[Finding]:
    """Yield a finding for each diagnostic setting that the new HSM needs.

    It is a warning if the run can't create the setting (`why` has the reason), and else OK.
    """
    for setting in diagnostics["missing"]:
        if why := setting["why"]:
            advice = (
                "The run continues without it, so the upload and the restore may not be logged."
            )
            if setting["commands"]:
                advice += f" Once {name} exists, have someone run: {setting['commands']}"
            text = f"the run can't create {setting['title']}: {why}"
            yield warn(_LIKE_SOURCE, text, advice).in_short(
                "The run can't create", [setting["title"]]
            )
        else:
            text = f"before the security domain is uploaded, {name} gets {setting['title']}"
            yield ok(_LIKE_SOURCE, text, **{ANNOUNCES: True})


def unsigned_warnings(rule: str, ids: Iterable[str], ctx: RuleContext) -> Iterator[Finding]:
    """Warn of each principal, subnet, zone or log destination that the kit's owners didn't sign.

    An intruder may have added it to the inventory. `ids` are principal ids or resource ids. Without
    a recovery kit nothing is signed, and nothing is yielded.
    """
    for new_id in ctx.signed.new_among(ids):
        is_resource = new_id.startswith("/")
        subject = new_id if is_resource else f"the principal {new_id}"
        mentions = {} if is_resource else {PRINCIPALS: [new_id]}
        heading = f"NEW since an owner signed version {ctx.signed.version} of the recovery kit"
        yield warn(
            rule,
            f"{heading}: {subject}",
            "Confirm that it belongs to your organization before you approve.",
            **mentions,
        ).caused_by(Cause.UNSIGNED_VALUE, heading, [subject])


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "compared",
        "What the recovery is compared with",
        (),
        RECOVERY,
        has_inventory,
        reads=("hsm.standby", "inventory", "protects_sql", "sd_file", "sku"),
    ),
    rule_of(
        "kept-values",
        "Values that are older than the inventory",
        ("kept-values",),
        RECOVERY,
        kept_values,
    ),
    rule_of(
        _LIKE_SOURCE,
        "What the new HSM takes over from its source: retention, identities and audit log",
        ("planned-diagnostics",),
        f"{DOCS}key-vault/managed-hsm/logging",
        like_source,
        needs_inputs=Needs(("target_hsm",)),
        reads=("hsm.abandoned", "hsm.candidate", "hsm.like_source", "soft_delete_days"),
    ),
)
