"""Back up a living HSM, take its inventory, and find what a recovery would lack today.

A check that finds something has succeeded: each finding is a warning, and the run continues to its
end. What would stop a recovery, or stops databases now, carries the fact `STOPS`.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from drengine.actions import facts as general
from drengine.actions import permissions
from drengine.actions.action import (
    Absent,
    Action,
    ProbeResult,
    ReadAction,
    StepContext,
    Verified,
    known_operation,
)
from drengine.actions.backups.backup import BACKUP, CHECK_RESTORE, BackupTarget
from drengine.actions.backups.survival import survival_findings
from drengine.actions.drills.consumer_keys import check_consumers
from drengine.actions.drills.expiry import expiring, undated
from drengine.actions.drills.standby_keys import standby_findings
from drengine.actions.hsm.grants import grant_command, missing_grants
from drengine.actions.hsm.policies import rebuild_findings
from drengine.actions.inventory.take_inventory import inventory_bytes, take_inventory
from drengine.actions.lookup import storage_facts
from drengine.actions.lookup.inventory import inventory_of
from drengine.actions.lookup.predecessors import earlier_inventory
from drengine.actions.lookup.storage import BACKUP_RIGHTS, RIGHTS, writable
from drengine.actions.lookup.storage import storage_of as place_of
from drengine.actions.sql import switching
from drengine.actions.sql.groups import discover_groups
from drengine.errors import AzureError, DrError, JournalError, Waiting
from drengine.model.backup_folders import folder_prefix, folder_time_ms, is_folder_of, with_reported
from drengine.model.canonical import JsonObject, canonical, sha256_hex
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Permissions, Repeat
from drengine.model.cloud import Operation, OperationState, OperationStatus, find_named
from drengine.model.consumers import kind_of
from drengine.model.findings import STOPS, Finding, Findings, Severity, counted, named, ok, warn
from drengine.model.inventory import Inventory
from drengine.model.keep_known import (
    KEPT_RESOURCES,
    UNREAD,
    UNSEARCHED_USERS,
    describe_kept,
    kept_resources,
    unsearched_users,
)
from drengine.model.key_users import GAP, GAP_SUBJECTS, SUBJECT, Notes, gap_remedy, principal_of
from drengine.model.known_inputs import given_object
from drengine.model.protected import PROTECTED, protected_in
from drengine.model.standby import standbys_for
from drengine.model.stopped import is_stopped
from drengine.model.times import DAY_MS, utc_seconds, utc_text
from drengine.rules.catalogue import RULES
from drengine.rules.consumers import after_loss
from drengine.rules.contract import Rule
from drengine.shell import command

_MOST_GAPS: Final = 50
_FACTS: Final = {
    fact.name: fact
    for fact in (*general.FACTS, *storage_facts.FACTS, *switching.FACTS, *permissions.FACTS)
}
_OF_STORAGE: Final = ("H05", "storage-identity")
_OF_INSTANCES: Final = ("K09", "switch", "T02")
_SEVERE: Final = {"K09": False, "T02": True}
"""Where a finding weighs otherwise than in a recovery: without purge protection one succeeds all
the same, and a database that has lost its key has lost it now."""


def _stops(rule: str, message: str, advice: str) -> Finding:
    return warn(rule, message, advice, **{STOPS: True})


def _as_target(ctx: StepContext, resource_group: str = "") -> StepContext:
    """Return the context in which code for a run's target HSM looks at the living one."""
    given = {**ctx.inputs, "target_hsm": ctx.source.name, "resource_group": resource_group}
    return replace(ctx, inputs=given)


def _is_finding(ctx: StepContext, error: DrError) -> bool:
    """Whether an error says something of the HSM or its storage, and does not pass by itself."""
    if ctx.values.get("required"):
        return False
    return isinstance(error, Waiting) or (isinstance(error, AzureError) and not error.transient)


def ended(status: OperationStatus) -> OperationStatus:
    """Let a failed job count as ended, so that its step can report the failure and succeed."""
    if status.state is not OperationState.FAILED:
        return status
    code = status.error_code or "Failed"
    return replace(status, state=OperationState.SUCCEEDED, error_code=code, result="")


def problem_of(status: OperationStatus) -> JsonObject:
    """Return the outputs of a job that failed."""
    return {"problem": ": ".join(filter(None, (status.error_code, status.detail.rstrip("."))))}


class BackUpSource(BackupTarget):
    """Take a full backup of the living HSM; one that fails is a finding where it isn't required."""

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Ask the recorded job, then look for a folder younger than the intent."""
        return await super().probe(_as_target(ctx))

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        try:
            place = await place_of(writable(ctx), BACKUP_RIGHTS)
            return await ctx.cloud.hsm(ctx.source.uri).start_backup(place)
        except DrError as error:
            if not _is_finding(ctx, error):
                raise
            return {"problem": error.message}

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        status = await super().poll(ctx, operation)
        return status if ctx.values.get("required") else ended(status)

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        """Return the folder's name from the job's answer, or why there is none."""
        return problem_of(status) if status.error_code else super().outputs_of(status)

    async def verify(self, ctx: StepContext) -> Verified:
        problem = ctx.outputs[ctx.step].get("problem")
        try:
            if not problem:
                return await super().verify(_as_target(ctx))
            last = await _last_backup(ctx)
        except DrError as error:
            if not _is_finding(ctx, error):
                raise
            problem, last = problem or error.message, f"whether there is another: {error.message}"
        text = f"{ctx.source.name} could not be backed up: {problem}; {last}"
        advice = (
            "Correct what the other findings say of the storage. Where its container is full, make"
            f" room or plan with another; then: {self.manual(ctx)}"
        )
        return Verified((_stops("backup", text, advice),), {"folder": "", "taken_ms": 0})

    def manual(self, ctx: StepContext) -> str:
        return super().manual(_as_target(ctx))


async def _last_backup(ctx: StepContext) -> str:
    name = ctx.source.name
    folders = await ctx.cloud.storage.list_folders(
        await place_of(writable(ctx)), folder_prefix(name)
    )
    times = [folder_time_ms(folder) or 0 for folder in folders if is_folder_of(name, folder)]
    return f"the last backup is of {utc_seconds(max(times))}" if times else "there is no backup"


class CheckBackup(Action):
    """Let the service check whether the living HSM's backup could be restored.

    It is asked of the living HSM itself, and changes nothing there. Source: PUT /prerestore.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        return await known_operation(ctx, self) or Absent("not checked yet")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """PUT the check, where there is a backup and the HSM has the check."""
        data, folder = ctx.cloud.hsm(ctx.source.uri), str(ctx.values["folder"])
        if not folder or not data.checks_restores():
            return {}
        try:
            return await data.start_restore_check(await place_of(ctx, RIGHTS), folder) or {}
        except DrError as error:
            if not _is_finding(ctx, error):
                raise
            return {"problem": error.message}

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        return ended(await super().poll(ctx, operation))

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        """Return why the backup could not be restored, if so."""
        return problem_of(status) if status.error_code else {}

    async def verify(self, ctx: StepContext) -> Verified:
        folder = str(ctx.values["folder"])
        if problem := ctx.outputs[ctx.step].get("problem"):
            text = f"the service would not restore {folder}: {problem}"
            advice = "Find out what changed in the container, then back up again."
            return Verified((_stops("restore-check", text, advice),))
        text = f"the service would restore {folder}"
        if ctx.operation is None:
            text = "there is no new backup, or the API of this HSM has no check before a restore"
        return Verified((ok("restore-check", text),))

    def manual(self, ctx: StepContext) -> str:
        del ctx
        return "az has no command for it; the step may be skipped"


class TakeInventory(Action):
    """Take the inventory that a recovery is proved against; it is kept in drengine's home."""

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        return await self.take(ctx, ctx.source.name, str(ctx.inputs["container_url"]))

    async def take(self, ctx: StepContext, hsm_name: str, container_url: str) -> JsonObject:
        """Take the inventory of an HSM, store it, and return the step's outputs."""
        notes: Notes = {}
        inventory = await take_inventory(
            ctx.cloud,
            ctx.where,
            hsm_name=hsm_name,
            security_domain=ctx.plan.get("domain"),
            taken_at=utc_text(ctx.now_ms),
            entropy=secrets.token_bytes,
            container_url=container_url,
            notes=notes,
            applications=ctx.signed.consumers,
            skipped=ctx.values.get("written_off") or (),
            previous=self.previous(ctx),
        )
        taken = (str(one.get("folder")) for one in ctx.outputs.values() if one.get("taken_ms"))
        own = (folder for folder in taken if is_folder_of(hsm_name, folder))
        inventory = with_reported(inventory, container_url, own)
        kept = ctx.objects.put_object(inventory_bytes(self.completed(ctx, inventory)))
        unread: dict[str, Any] = {}
        if notes:
            unread = {"count": len(notes), "first": min(notes), "notes": sorted(notes)[:_MOST_GAPS]}
            unread["checksum"] = _checksum(sorted(notes)[_MOST_GAPS:])
            unread["subjects"] = {note: notes[note] for note in unread["notes"]}
        return {"sha256": kept, "keys": len(inventory["keys"]), "unread": unread}

    def previous(self, ctx: StepContext) -> Inventory:
        """Return the inventory from which the new one keeps what can't be read; it may be empty."""
        return earlier_inventory(ctx, given_object(ctx.inputs, "previous_inventory"))

    def completed(self, ctx: StepContext, inventory: Inventory) -> Inventory:
        """Return the inventory as it is stored."""
        del ctx
        return inventory

    async def verify(self, ctx: StepContext) -> Verified:
        taken = ctx.outputs[ctx.step]
        found = ok("inventory", f"{taken['keys']} key versions are recorded")
        if not (unread := taken["unread"]):
            return Verified((found,))
        notes = list(unread.get("notes") or [unread["first"]])  # earlier versions kept the first
        if more := unread["count"] - len(notes):
            text = f"{counted(more, 'more item')} could not be read for the inventory"
            notes.append(
                f"{text} (checksum {unread['checksum']})" if "checksum" in unread else text
            )
        advice = "Make it readable. A recovery can't restore or verify what no inventory records."
        subjects = unread.get("subjects", {})  # earlier versions have none
        findings = (warn(UNREAD, note, advice, **{SUBJECT: subjects.get(note)}) for note in notes)
        return Verified((found, *findings))

    def manual(self, ctx: StepContext) -> str:
        return command("drengine inventory --hsm {} --out inventory.json", ctx.source.name)


class CheckReadiness(ReadAction):
    """Find what a recovery of the living HSM would lack, and what ends soon."""

    async def verify(self, ctx: StepContext) -> Verified:
        """Check rules on the storage and the instances, dates, and the custodians."""
        await ctx.cloud.hsms.locate((), standbys_of=ctx.source.name)
        hsms = await ctx.cloud.hsms.all()
        hsm = find_named(hsms, ctx.source.name)
        standbys = standbys_for(ctx.source.name, hsms)
        kept = {"sha256": ctx.values["inventory"], "path": "the inventory of this run"}
        ctx = _as_target(ctx, hsm.resource_group if hsm else "")
        ctx = replace(ctx, inputs={**ctx.inputs, "inventory": kept})
        # The inventory step has just searched the tenant, so only its subscriptions are read again.
        groups = await discover_groups(
            replace(ctx, values={"hsm": ctx.source.name, "inventory": kept})
        )
        ctx = replace(ctx, plan={**ctx.plan, "groups": groups})
        found: list[Finding] = []
        for rule in (*_OF_STORAGE, *(_OF_INSTANCES if groups else ()), "LOCKOUT"):
            found += await _checked(ctx, RULES[rule])
        found = _without_repeated_gaps(ctx, groups, found)
        consumers = await check_consumers(ctx, hsms)
        found += [
            *consumers.findings,
            *await survival_findings(ctx),
            *_without_role(ctx, groups),
            *await permissions.restriction_findings(ctx, hsm.id if hsm else ""),
            *await permissions.operator_findings(ctx, hsm.id if hsm else ""),
            *_external(ctx),
            *undated(ctx),
            *expiring(ctx),
            *_custodians(ctx),
            *_after_loss(ctx),
            *_gaps(ctx),
            *_kept_values(ctx),
            *_never_read(ctx),
            *await rebuild_findings(ctx, hsm),
            *await standby_findings(ctx, standbys),
        ]
        # `drengine ready` compares this between checks. Unlike the inventory, it is the same object
        # every day until something changes, so earlier checks add nothing to read.
        inventory = inventory_of(ctx)
        standby_ids = [standby.id for standby in standbys]
        standby_ids += [standby["id"] for standby in inventory.get("standbys") or ()]
        seen = protected_in(inventory, ctx.source, standby_ids)
        protected = ctx.objects.put_object(canonical(consumers.add_to(seen).to_json()))
        outputs: dict[str, Any] = {PROTECTED: protected}
        if unreadable := kept_resources(inventory):
            outputs[KEPT_RESOURCES] = unreadable
        if unsearched := unsearched_users(inventory):
            outputs[UNSEARCHED_USERS] = unsearched
        nothing = ok("readiness", "nothing is known that is missing")
        return Verified(tuple(found) or (nothing,), outputs)

    def manual(self, ctx: StepContext) -> str:
        return command(
            "drengine ready --sd-file {} --register FOLDER", ctx.inputs["sd_file"]["path"]
        )


async def _checked(ctx: StepContext, rule: Rule) -> Findings:
    """Return what a rule of a recovery has against this HSM; nothing where it holds."""
    try:
        facts = {need: await _FACTS[need].read(ctx) for need in rule.needs}
        found = rule.check(facts, ctx)
    except JournalError:
        raise
    except DrError as error:
        if isinstance(error, AzureError) and error.transient:
            raise
        return (_stops(rule.id, f"{rule.title}: {error.message}", error.hint),)
    return tuple(
        (_stops if _SEVERE.get(one.rule, not one.holds) else warn)(
            one.rule, one.message, one.advice
        )
        for one in found
        # Whether it is this principal that keeps access matters in a recovery, not here.
        if one.severity is not Severity.OK and (rule.id != "LOCKOUT" or not one.holds)
    )


def _without_repeated_gaps(
    ctx: StepContext, groups: Iterable[Mapping[str, Any]], findings: Iterable[Finding]
) -> list[Finding]:
    """Leave out that a group can't be switched, where the cause is a gap with its own finding."""
    inventory = inventory_of(ctx)
    unread_ids, causes = kept_resources(inventory), []
    for group in groups:
        cause = str(group.get("unread") or "")
        is_gap = any(gap in cause for gap in inventory.get("gaps") or ())
        has_unread_member = any(member["id"].lower() in unread_ids for member in group["members"])
        if cause and (is_gap or has_unread_member):
            causes.append(cause)
    return [
        finding for finding in findings if not any(cause in finding.message for cause in causes)
    ]


def _without_role(ctx: StepContext, groups: Iterable[Mapping[str, Any]]) -> Iterator[Finding]:
    """Yield which instances miss their databases, and a role on their keys.

    An identity may have its role by a group of Microsoft Entra, which isn't read: where the
    databases are well, nothing is found.
    """
    for group in groups:
        for member in group["members"]:
            if all(one["status"] != "Inaccessible" for one in member["databases"]):
                continue
            for principal, scope in sorted(missing_grants(ctx, [{"members": [member]}])):
                text = f"{member['name']} may not use its key: its identity has no role at {scope}"
                yield _stops("I03", text, grant_command(ctx.source.name, principal, scope))


def _external(ctx: StepContext) -> Iterator[Finding]:
    if names := sorted({str(k["name"]) for k in inventory_of(ctx)["keys"] if k.get("external")}):
        text = f"the backup holds external keys: {named(names)}; it cannot be restored"
        yield _stops("H04", text, "Move them to another HSM, or ask Microsoft's support first.")


def _after_loss(ctx: StepContext) -> Iterable[Finding]:
    """Return which other users of the keys may not take another HSM's, once this one is lost.

    It is no work for today: where it were, the check would never again find nothing to do.
    """
    kinds: dict[str, list[str]] = {}
    for one in inventory_of(ctx).get("consumers") or ():
        kinds.setdefault(kind_of(str(one["type"])).title, []).append(str(one["name"]))
    return [replace(one, severity=Severity.INFO) for one in after_loss("consumers", kinds)]


def _gaps(ctx: StepContext) -> Iterator[Finding]:
    """Yield what may hide a consumer.

    What can't be read is a finding until it is readable or accepted. An application that uses a key
    directly is an unknown principal every day, so that is only information here: `drengine ready`
    makes it a finding on the day when it first appears.
    """
    why = "A recovery doesn't switch a consumer that it can't find."
    subjects = inventory_of(ctx).get(GAP_SUBJECTS) or {}
    gaps = [str(gap) for gap in inventory_of(ctx).get("gaps") or ()]
    principals = [gap for gap in gaps if principal_of(gap)]
    unread = [gap for gap in gaps if not principal_of(gap)]
    for texts, severity in ((unread, Severity.WARN), (principals, Severity.INFO)):
        if more := texts[_MOST_GAPS:]:
            text = f"the inventory of this check lists {len(more)} more gaps"
            texts[_MOST_GAPS:] = [f"{text} (checksum {_checksum(more)})"]
        for text in texts:
            advice = f"{why} {gap_remedy(text) or 'Make it readable.'}"
            facts = {SUBJECT: subjects[text]} if text in subjects else None
            yield Finding(GAP, severity, text, advice, facts)


def _checksum(texts: Iterable[str]) -> str:
    """Identify findings that are only counted, so that accepting them doesn't accept others."""
    return sha256_hex("\n".join(texts).encode())[:8]


def _kept_values(ctx: StepContext) -> Iterator[Finding]:
    """Yield what the inventory keeps from earlier days. Why it is unread is its own finding."""
    advice = "A recovery uses these values, and doesn't know of later changes."
    if kept_resources(inventory_of(ctx)):
        accept = "drengine ready --accept RESOURCE --by NAME --note WHY"
        if ctx.signed.id:  # the next inventory continues the kit's
            accept = "drengine check --accept RESOURCE --note WHY"
        advice += f" If one of the resources is gone: {accept}"
    for text in describe_kept(inventory_of(ctx)):
        yield replace(warn(UNREAD, text, advice), severity=Severity.INFO)


def _never_read(ctx: StepContext) -> Iterator[Finding]:
    """Yield the consumers that were stopped whenever an inventory was taken."""
    advice = "Run the check once while it is running, so that the inventory records them."
    for instance in inventory_of(ctx)["instances"]:
        if is_stopped(instance["state"]) and not instance["keys"]:
            text = f"{instance['name']} is stopped, and its keys and databases are not recorded"
            yield replace(warn(UNREAD, text, advice), severity=Severity.INFO)


def _custodians(ctx: StepContext) -> Iterator[Finding]:
    """Yield whose proof of possession is missing, and whether a quorum is left."""
    from drengine.ceremony.register.readiness import judge  # noqa: PLC0415 - loads cryptography
    from drengine.ceremony.register.store import read_register  # noqa: PLC0415 - as above

    rule, domain, folder = "custodians", ctx.plan["domain"], str(ctx.inputs.get("register") or "")
    if not folder:
        text = "whether a quorum can be reached is not known: no register of custodians is named"
        advice = "Have them enroll (drengine explain ceremony), and name the folder: input register"
        yield warn(rule, text, advice)
        return
    try:
        register = read_register(Path(folder))
    except DrError as error:
        yield _stops(rule, f"whether a quorum can be reached: {error.message}", error.hint)
        return
    days = int(ctx.inputs["practise_every"]) // DAY_MS
    custodians = [str(one) for one in domain["custodians"]]
    found = judge(domain["required"], custodians, register, now_ms=ctx.now_ms, max_days=days)
    if not found.reached:
        text = f"no quorum can be reached: {found.ready} custodians are ready"
        advice = (
            "Have the others practise; where some left, run custodian-rekey while the HSM lives."
        )
        yield _stops(rule, f"{text}, {found.required} are needed", advice)
    for one in found.custodians:
        if not one.is_ready:
            who = one.name or f"the custodian with the certificate {one.x5t_256}"
            text = f"{who}: {one.standing}"
            advice = "drengine ceremony check; where this person left: runbook custodian-rekey"
            yield warn(rule, text, advice)


BACK_UP_SOURCE = BackUpSource(
    replace(
        BACKUP.spec,
        name="readiness.backup",
        title="Back up the production HSM",
        parameters=(
            Parameter(
                "required", "whether the step fails if the backup does", required=False, type="bool"
            ),
        ),
        outlasts="a backup of the production HSM is in its container, like its others",
        needs=Needs(("source_hsm", "container_url")),
        reads=("own_target", "resource_group", "storage_sas", "target_container_url", "target_hsm"),
    )
)

CHECK_BACKUP = CheckBackup(
    replace(
        CHECK_RESTORE.spec,
        name="readiness.check_backup",
        title="Run Azure's pre-restore check of the production HSM's backup",
        parameters=(
            Parameter(
                "folder", "the backup folder; nothing is checked if it is empty", type="string"
            ),
        ),
        needs=Needs(("source_hsm", "container_url")),
        reads=("storage_sas",),
    )
)

TAKE_INVENTORY = TakeInventory(
    ActionSpec(
        name="readiness.inventory",
        title="Take the inventory of the production HSM",
        outputs=("sha256",),
        repeat=Repeat.READ,
        provides="inventory",
        needs=Needs(("source_hsm", "container_url")),
        reads=("securitydomain.inspect",),
        permissions=Permissions(
            inside_hsm=(
                "keys/read/action",
                "keys/wrap/action",
                "keys/encrypt/action",
                "roleAssignments/read/action",
                "keys/sign/action",
            )
        ),
    )
)

CHECK_READINESS = CheckReadiness(
    ActionSpec(
        name="readiness.check",
        title="Find what a recovery would lack today",
        parameters=(
            Parameter(
                "inventory", "SHA-256 of the inventory that the run has taken", type="string"
            ),
        ),
        repeat=Repeat.READ,
        needs=Needs(
            ("source_hsm", "sd_file", "securitydomain.inspect", "expires", "warn_before"),
            at_times=("practise_every", "container_url"),
        ),
        reads=("inventory", "register", "resource_group", "storage_sas", "target_hsm"),
    )
)

ACTIONS: Final = (BACK_UP_SOURCE, CHECK_BACKUP, TAKE_INVENTORY, CHECK_READINESS)
