"""Report, for the daily check, what has broken the chain from a managed instance to its key."""

from collections.abc import Iterable, Iterator

from drengine.actions.access.read_access import describe_instance, read_access, with_validations
from drengine.actions.action import StepContext
from drengine.actions.daily_check.explain_losses import lost_role_command
from drengine.actions.key_use.instances import as_instance
from drengine.actions.lookup.inventory import inventory_of
from drengine.actions.lookup.lineage import earlier_inventory
from drengine.actions.shapes.groups import PlannedGroup
from drengine.actions.sql.validate_keys import group_untested
from drengine.estate.access.chain import (
    AccessCause,
    AccessChain,
    CauseKind,
    GrantRole,
    Link,
)
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.key_roles import BeforeLoss
from drengine.estate.access.left_out import LeftOut
from drengine.estate.access.verdict import HasKey
from drengine.estate.azure_resources import Consumer, HsmResource, HsmTrace
from drengine.estate.consumers.key_users import CONSUMER_KEY, SUBJECT
from drengine.estate.consumers.key_validation import describe_untested
from drengine.runbook.types.findings import STOPS, Finding, Severity, warn
from drengine.runbook.types.known_inputs import given_object
from drengine.runbook.types.runbook import RunClass


async def access_findings(
    ctx: StepContext, hsm: HsmResource | None, groups: Iterable[PlannedGroup]
) -> list[Finding]:
    """Return a finding for each instance and cause, also while its databases are still online.

    What was not tested is only information: the daily job needs no permission to validate a key.
    """
    left_out = LeftOut.of_plan(ctx.requested)
    instances = list(_list_instances(ctx, groups))
    # The groups lack these, but a revocation covers no other cause.
    revoked = [
        describe_instance(as_instance(entry), entry["protector"]["uri"])
        for entry in inventory_of(ctx).get("instances") or ()
        if left_out.find_intended(entry["id"])
    ]
    reading = await read_access(
        ctx.cloud,
        ctx.source,
        HsmTrace(live=hsm, why_unknown="" if hsm else "Azure doesn't list the HSM"),
        [*instances, *revoked],
        earlier_inventory(ctx, given_object(ctx.inputs, "previous_inventory")),
        ctx.now_ms,
        non_groups={ctx.where.principal, *BeforeLoss.of(inventory_of(ctx)).non_group_principals},
    )
    if ctx.run_class is not RunClass.TABLETOP:
        reading = await with_validations(ctx.cloud, reading, [user.id for user in instances])
    diagnosis = diagnose(reading)

    findings = [finding for chain in diagnosis.chains for finding in _report_chain(ctx, chain)]
    for cause in diagnosis.possible_causes:
        if any(revocation.is_about(cause) for revocation in left_out.revocations):
            continue
        text = f"an instance may be without its key: {cause.text}"
        findings.append(Finding(CONSUMER_KEY, Severity.INFO, text, _advise(ctx, cause)))
    validations = {
        access.resource.id: access.validation for access in reading.consumers if access.validation
    }
    untested = group_untested(validations)
    if unread := [access.resource.name for access in reading.consumers if access.unread]:
        untested["a read has failed"] = unread
    for why, names in untested.items():
        advice = "Without this test, a blocked connection may go unnoticed for hours."
        findings.append(Finding(CONSUMER_KEY, Severity.INFO, describe_untested(names, why), advice))
    return findings


def _list_instances(ctx: StepContext, groups: Iterable[PlannedGroup]) -> Iterator[Consumer]:
    links = {
        instance["id"].lower(): [key.get("uri", "") for key in instance.get("keys") or ()]
        for instance in inventory_of(ctx).get("instances") or ()
    }
    for group in groups:
        members = group["members"]
        linked = [uri for member in members for uri in links.get(member["id"].lower(), ())]
        for member in members:
            if "protector" in member and not member.get("unread"):
                yield describe_instance(as_instance(member), member["protector"]["uri"], linked)


def _report_chain(ctx: StepContext, chain: AccessChain) -> Iterator[Finding]:
    """Yield each cause of an instance that doesn't reach its key, unless it was accepted."""
    if chain.verdict.reaches_key is not HasKey.NO:
        return
    subject = f"the managed instance {chain.consumer.name}"
    revocations = LeftOut.of_plan(ctx.requested).find_intended(chain.consumer.id)
    intended = {revocation.link for revocation in revocations}
    # A past reason code may be left over from a recovery. The rule T02 reports its database.
    for cause in (row for row in chain.causes if not (row.is_past or row.link in intended)):
        # The rules of a recovery report the HSM and the state of each linked key version.
        is_reported = cause.link in (Link.KEY_STORE, Link.KEY)
        if is_reported and cause.kind not in (CauseKind.KEY_OPERATIONS, CauseKind.KEY_REFUSED):
            continue
        is_down_for_role = cause.kind is CauseKind.NO_ROLE and chain.access.inaccessible
        rule = "I03" if is_down_for_role else CONSUMER_KEY
        text = f"{subject} is without its key: {cause.problem}"
        advice = _advise(ctx, cause)
        if revocations:
            advice = (
                f"It was revoked: {revocations[0].text}. Ask the security officer first. {advice}"
            )
        finding = warn(rule, text, advice, **{STOPS: True, SUBJECT: subject})
        yield finding.about(chain.consumer.id.lower(), cause.id)


def _advise(ctx: StepContext, cause: AccessCause) -> str:
    """Return the remedy. That of a lost role also ends the finding `lost-role`."""
    line, repair = cause.command, cause.repair
    if isinstance(repair, GrantRole):
        return lost_role_command(ctx, inventory_of(ctx), repair.principal, repair.scope) or line
    return ": ".join(filter(None, (cause.team, cause.remedy, line)))
