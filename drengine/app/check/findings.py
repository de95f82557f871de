"""Find what is wrong with an estate's people, its kit and its configuration."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from drengine.app.connect import signed_in
from drengine.app.kit.history import YEAR_MS, History
from drengine.app.kit.kit import Kit
from drengine.app.kit.local_copy import version_name
from drengine.app.kit.lock import REWRITE_LOCK
from drengine.app.kit.roles import gates_of, unfilled_roles
from drengine.app.kit.storage import REHYDRATE, describe_archived
from drengine.app.kit.survival import why_lost_with_hsm
from drengine.app.kit.unpack import custody_proofs
from drengine.app.sign_in import SignIn
from drengine.app.status.checklist import Task
from drengine.errors import DrError
from drengine.evidence.report.readiness import Check, Todo
from drengine.evidence.text import utc
from drengine.kit.chain import SIGN_IT, why_words_outdated, with_words
from drengine.kit.config import names_secret
from drengine.kit.succession import Serving
from drengine.model.cloud import find_named
from drengine.model.findings import Finding, counted, named, warn
from drengine.model.hsm_roles import ADMINISTRATOR
from drengine.model.ids import is_same_id
from drengine.model.inventory import Inventory
from drengine.model.known import role_assignments_in
from drengine.model.protected import STANDBY
from drengine.model.recorded_text import is_about_missing_key
from drengine.shell import command

_JOIN: Final = "drengine join --custodian-key FILE --sd-file FILE"
_CUSTODIANS: Final = "custodians"
_WHO_DELETES: Final = "Find out who or what deletes the kit's files."


def in_kit_terms(kit: Kit, todo: Todo) -> Todo:
    """Return a finding of the runbook with a remedy for an estate that has a kit.

    The runbook knows only its inputs, so its own remedies don't mention the kit.
    """
    if todo.rule != _CUSTODIANS:
        advice = todo.advice.replace("the input expires", "drengine.yaml, under check.expires")
        return replace(todo, advice=advice)
    advice = f"The custodian runs '{_JOIN}'. If they have left: drengine explain custodian-rekey"
    if not kit.content.people.custodians:
        todo = replace(
            todo, message="no quorum can be reached: no custodian has joined", stops=True
        )
    if todo.stops:
        advice = f"Each custodian runs '{_JOIN}'; an owner admits new ones: drengine people"
    return replace(todo, advice=advice)


def point_to_tasks(check: Check, tasks: Sequence[Task]) -> Check:
    """Return a check in which a consumer's finding refers to the consumer's open manual task.

    The check would otherwise advise a switch that has already failed. Only the task has Azure's
    response to that switch.
    """

    def with_task(todo: Todo) -> Todo:
        consumer = check.subjects.get(todo.message)
        for task in reversed(tasks):
            if consumer and not task.is_done and is_about_missing_key(task.text, consumer):
                show = command("drengine actions show {}", task.id)
                return replace(todo, advice=f"Its manual task has the next step: {show}")
        return todo

    return replace(check, todo=tuple(map(with_task, check.todo)))


def administrator_remarks(inventory: Inventory, principal: str) -> Iterator[str]:
    """Yield a remark if the check ran as an administrator of the HSM.

    It is no finding, because people run the check too, and the kit doesn't name the job's identity.
    """
    if any(
        is_same_id(assignment.principal, principal) and is_same_id(assignment.role, ADMINISTRATOR)
        for assignment in role_assignments_in(inventory)
    ):
        yield (
            f"this check ran as {principal}, an administrator of the HSM. If that is the daily"
            " job's identity, remove that role: drengine explain schedule"
        )


def people_findings(kit: Kit) -> Iterator[Todo]:
    """Yield a finding for each unfilled role, and one if the domain file wasn't shown lately.

    A custodian must prove at least once a year that they still have the security domain file.
    """
    for role, text, blocks in unfilled_roles(kit, gates_of(kit)):
        give_role = command("drengine people --role NAME={}", role)
        advice = f"A person runs 'drengine join'; then an owner runs: {give_role}"
        yield Todo("roles", text, advice, stops=blocks)
    sha256 = kit.content.domain.get("sha256")
    shown_at_ms = [
        custody.proof.at_ms for custody in custody_proofs(kit) if custody.domain == sha256
    ]
    if not shown_at_ms or kit.home.clock().now_ms() - shown_at_ms[-1] > YEAR_MS:
        when = f"since {utc(shown_at_ms[-1])[:10]}" if shown_at_ms else "yet"
        text = f"no custodian has shown the security domain file {when}"
        yield Todo("domain-file", text, f"A rebuild needs it. A custodian runs: {_JOIN}")


def restore_domain_file(kit: Kit) -> list[Todo]:
    """Put the stored security domain file back into the kit if the kit has lost it.

    The result has one finding if the file was lost, whether or not it could be put back.
    """
    sha256 = kit.content.domain["sha256"] if kit.content.has_domain_file else ""
    if not sha256 or not kit.lacks_object(sha256):
        return []
    text = "the stored security domain file was deleted from the kit, or changed"
    data = kit.get_object(sha256)
    if data is None:
        advice = "An owner stores it again: drengine init --store-domain --sd-file FILE"
        return [Todo("kit-domain", text, f"{_WHO_DELETES} {advice}")]
    kit.put_object(data)
    kit.flush()
    if kit.problem or kit.lacks_object(sha256):
        advice = "Correct the kit's other findings; the next check on this machine puts it back."
        return [Todo("kit-domain", f"{text}, and couldn't be put back", advice)]
    return [Todo("kit-domain", f"{text}; it was put back from this machine's copy", _WHO_DELETES)]


def kit_findings(kit: Kit) -> Iterator[Todo]:
    """Yield what went wrong with the kit so far, and how the local file differs from it."""
    if kit.problem:
        yield Todo("kit", f"nothing is stored in the kit: {kit.problem.message}", kit.problem.hint)
    if kit.skipped:
        text = f"{counted(len(kit.skipped), 'file')} of the kit can't be used"
        advice = "Find out who changed the kit; then restore or remove each file."
        yield Todo("kit-files", f"{text}: {named(sorted(kit.skipped))}", advice)
    if kit.half_signed:
        yield Todo("kit-release", f"the kit's {kit.half_signed.describe()}", SIGN_IT, stops=True)
    if archived := kit.storage.archived():
        yield Todo("kit-archived", describe_archived(archived), REHYDRATE)
    if kit.deleted:
        numbers = [str(version.number) for version in kit.deleted]
        text = f"{counted(len(numbers), 'version')} had been deleted from the kit: {named(numbers)}"
        advice = "The next write to the kit puts them back."
        if any(version_name(version) in kit.skipped for version in kit.deleted):
            advice = "Remove the files that have their names; the next write then puts them back."
        yield Todo("kit-versions", text, f"{advice} {_WHO_DELETES}")
    yield from _config_file_findings(kit)


def _config_file_findings(kit: Kit) -> Iterator[Todo]:
    """Yield how `drengine.yaml` and its lock file differ from the kit."""
    if kit.file is None or kit.is_held_back:  # the file may be newer than this machine's version
        return
    name = kit.file.path.name
    if kit.lock:
        if kit.lock.problem:
            yield Todo("kit-lock", f"{kit.lock.path.name} {kit.lock.problem}", REWRITE_LOCK)
        elif unusable := _secrets_without_lock(kit):
            text = (
                f"{kit.lock.path.name} is missing, or lacks the version that {name} names: while"
                " the kit is down, a job on an empty runner can't use the secrets of"
                f" {', '.join(unusable)}"
            )
            advice = (
                "An owner runs 'drengine people' in its folder, and commits the lock. Check that"
                " .gitignore doesn't exclude it, as *.lock does."
            )
            yield Todo("kit-lock", text, advice)
    if why := _why_checkout_outdated(kit, kit.file.config.fingerprint):
        advice = "An owner runs 'drengine people' in its folder, and commits the updated files."
        yield Todo("fingerprint", f"{name} or its lock is outdated: {why}", advice)
    if kit.edits:
        text = f"{name} has changes that no owner has signed: {', '.join(kit.edits)}"
        if container := kit.effective_edits.get("container_url"):
            signed = kit.content.config.container_url
            text += f"; the backups go to {container}, not to the signed {signed}"
        yield Todo("unsigned", text, "Undo them, or have an owner sign them: drengine init")


def _secrets_without_lock(kit: Kit) -> list[str]:
    """Return the settings whose secrets an empty machine couldn't verify without the kit."""
    if kit.file is None or kit.lock is None:
        return []
    config = kit.file.config
    locked = (version for version in kit.chain if version in kit.lock.versions.values())
    if with_words(locked, config.fingerprint):
        return []
    # The heartbeat isn't among them: a job without its kit sends none.
    return [key for key in ("notify", "storage_sas") if names_secret(getattr(config, key))]


def _why_checkout_outdated(kit: Kit, fingerprint: str) -> str:
    """Return why the files in git must be updated; empty if they needn't be.

    A version that only admits a person or changes a setting is no reason.
    """
    if kit.unconfirmed:
        return f"in version {kit.version.number + 1}, the owners or their keys changed"
    if why := why_words_outdated(kit.chain, fingerprint):
        return why
    in_lock = kit.lock.versions.values() if kit.lock else ()
    locked = [version for version in kit.chain if version in in_lock]
    return why_words_outdated(kit.chain, locked[-1].words) if locked else ""


def standby_findings(kit: Kit, history: History) -> Iterator[Todo]:
    """Yield a finding if a complete check didn't find the configured standby.

    A standby that was seen before and is now missing already has the finding of a lost resource,
    unless an operator has accepted that loss.
    """
    name = kit.config.standby.lower()
    if name in ("", history.hsm):  # after a takeover, `standing_findings` asks for a new one
        return
    followed = history.followed
    lost = [
        resource
        for resource, loss in followed.missing.items()
        if loss.key not in history.work.accepted
    ]
    resources = (*followed.present, *lost)
    if not any((resource.kind, resource.name) == (STANDBY, name) for resource in resources):
        advice = (
            "Build one: drengine explain mhsm-standby-build. An owner changes or removes 'standby'"
            " in drengine.yaml, and runs: drengine init"
        )
        yield Todo("no-standby", f"the configured standby {name} was not found", advice)


async def survival_findings(kit: Kit, production: Serving, sign_in: SignIn) -> list[Finding]:
    """Return the reasons why the kit would be lost together with the production HSM."""
    container = production.storage.get("container_url", kit.config.container_url)
    try:
        async with signed_in(kit.home, sign_in, only_reads=True, hsms=[production.hsm]) as session:
            hsm = find_named(await session.cloud.hsms.all(), production.hsm)
            if not hsm:
                return []
            return await why_lost_with_hsm(session.cloud, kit.address, hsm, container)
    except DrError as error:
        text = f"the kit's storage account was not checked: {error.message}"
        return [warn("kit-storage", text, error.hint)]
