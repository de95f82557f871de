"""Fill in the inputs of the plan that recovers an HSM.

The user's inputs come first, then earlier runs, files and Azure. The user is asked for the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from drengine.app.plans.choose_inventory import choose_inventory
from drengine.app.recover.backups import Backup, choose_backup, may_be_incomplete
from drengine.app.recover.documents import Documents, choose_domain
from drengine.app.recover.questions import CheckInputs, Questions, retry_command
from drengine.app.recover.read_azure import RestoreOptions
from drengine.app.recover.ways import LostHsm, Way
from drengine.errors import InputError
from drengine.model.addresses import backup_folder
from drengine.model.backup_folders import folder_time_ms, is_folder_of, is_secondary
from drengine.model.canonical import Json
from drengine.model.cloud import HsmResource
from drengine.model.findings import named
from drengine.model.ids import group_of, is_same_id, part_of_id
from drengine.model.lineage import doubt_text
from drengine.model.runbook import Runbook
from drengine.model.secret import USER_DELEGATION
from drengine.model.times import instant_ms, utc_seconds
from drengine.text import one_line

ReadRestoreOptions = Callable[[str, Sequence[str]], RestoreOptions]
"""Takes a container URL and the known identities of the lost HSM, and reads from Azure."""

_ADOPTED_INPUTS: Final = (
    *("target_hsm", "resource_group", "location", "storage_identity", "storage_sas"),
    *("sku", "protects_sql", "operator_addresses", "allow_all_networks"),
)
"""Inputs that a plan takes from the cancelled run whose HSM it reuses."""

_REBUILD_INPUTS: Final = ("location", "sd_file", "container_url")

_FILE_INPUTS: Final = ("sd_file", "inventory")


@dataclass(slots=True)
class Proposal:
    """What is known of the plan so far.

    Attributes:
        given: the inputs that the user gave.
        began: when the loss began, as UTC text; empty if unknown.
        subscription: the subscription of the sign-in.
        known_id: the resource id of the lost HSM from the user or an inventory, if any.
        command_line: the arguments that the user typed, for hints that repeat them.
        found: the other inputs.
        sources: where each of these comes from.
        unclear: why an input was not found, if the reason is known.
        warnings: what the user should know about the inputs.
    """

    lost: LostHsm
    given: Mapping[str, Json]
    began: str = ""
    subscription: str = ""
    known_id: str = ""
    command_line: Sequence[str] = ()
    found: dict[str, Json] = field(default_factory=dict)
    sources: dict[str, str] = field(default_factory=dict)
    unclear: dict[str, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)

    @property
    def began_ms(self) -> int | None:
        """When the loss began; None if unknown."""
        return instant_ms(self.began)

    @property
    def hsm_id(self) -> str:
        """The resource id of the lost HSM; empty if unknown."""
        return self.lost.resource_id or self.known_id

    @property
    def hsm_subscription(self) -> str:
        """The subscription of the lost HSM; empty if unknown."""
        return part_of_id(self.hsm_id, "subscriptions")

    @property
    def names_target(self) -> bool:
        """Whether the user named the HSM to create or to reuse."""
        return not self.given.keys().isdisjoint(("adopt", "target_hsm"))

    def retry(self, *more: str, without: Sequence[str] = ()) -> str:
        """Return the `recover` command for this HSM, as in `retry_command`."""
        return retry_command(self.command_line, self.lost.name, *more, without=without)

    def retry_with(self, way: Way) -> str:
        """Return the `recover` command that plans a way."""
        needs_name = way.keeps_name and not self.names_target
        name = ["--input", f"target_hsm={self.lost.name}"] if needs_name else []
        return self.retry("--way", way.runbook, *name)

    def add(self, name: str, value: Json, source: str) -> None:
        """Set an input, unless it is already known or the value is empty."""
        if value and not self.has(name):
            self.found[name], self.sources[name] = value, source

    def has(self, name: str) -> bool:
        """Whether an input is known."""
        return name in self.given or name in self.found

    def note_unread(self, why: Sequence[str]) -> None:
        """Warn about what could not be read in Azure."""
        if why:
            self.warnings.append(f"Not everything could be read: {named(list(dict.fromkeys(why)))}")

    def text(self, name: str) -> str:
        """Return an input as text; empty if it is not known."""
        return str(self.given.get(name) or self.found.get(name) or "")


def fill_existing_hsm(proposal: Proposal, documents: Documents) -> None:
    """Fill in the inputs for an HSM that Azure still has: its name is enough."""
    how = "its databases miss their key" if proposal.lost.needs_triage else "the lost HSM"
    proposal.add("hsm", proposal.lost.name, how)
    _add_inventory(proposal, documents, proposal.began_ms)
    if proposal.lost.deleted:  # for the backup at the end of the run
        proposal.add("container_url", documents.container_url, documents.container_source)


def fill_surviving_hsm(proposal: Proposal, documents: Documents, hsm: HsmResource) -> None:
    """Fill in the inputs of `mhsm-region-failover` for an HSM that serves from its other region."""
    proposal.add("region", proposal.lost.lost_region, "your word")
    proposal.add("source_hsm", hsm.name, "it serves from its other region")
    proposal.add("resource_group", hsm.resource_group, "that of the HSM")
    _add_inventory(proposal, documents, proposal.began_ms)
    # For the backups that the run takes.
    proposal.add("container_url", *_known_container(proposal, documents))
    if proposal.has("container_url") and not hsm.identities:
        proposal.add("storage_sas", USER_DELEGATION, "the HSM has no managed identity")


def fill_takeover(
    proposal: Proposal, documents: Documents, standby: HsmResource, *, leaves_region: bool
) -> None:
    """Fill in the inputs of `mhsm-standby-takeover`.

    Parameters:
        leaves_region: whether instances in the lost HSM's region are lost, too.
    """
    lost = proposal.lost
    _add_standby(proposal, standby)
    _add_inventory(proposal, documents, proposal.began_ms)
    # For the backup at the end of the run.
    proposal.add("container_url", _known_container(proposal, documents)[0], "its backups are there")
    if proposal.has("container_url") and not standby.identities:
        proposal.add("storage_sas", USER_DELEGATION, "the standby has no managed identity")
    if lost.live:  # a takeover is offered only after the user has written it off
        proposal.add("written_off", lost.name, "your word")
    if leaves_region and lost.live:
        proposal.add("written_off_instances", list(lost.local_instances), "your word")
        proposal.add("write_off_reason", f"{lost.live.location} is lost", "your word")


def fill_catch_up(
    proposal: Proposal,
    documents: Documents,
    standby: HsmResource,
    read_options: ReadRestoreOptions,
) -> None:
    """Fill in the inputs of `mhsm-standby-catch-up`."""
    _add_standby(proposal, standby)
    options = _add_container(proposal, documents, read_options)
    if not proposal.has("storage_sas"):  # the standby can use only an identity that it has
        shared = [one for one in standby.identities if is_same_id(one, options.storage_identity)]
        proposal.add(
            "storage_identity", [*shared, *standby.identities, ""][0], "the standby has it"
        )
    if not proposal.has("storage_identity"):
        proposal.add("storage_sas", USER_DELEGATION, "the standby has no managed identity")
    _add_backup_and_inventory(proposal, documents, options)
    proposal.warnings.append(
        "This plan only restores the backup into the standby. If you start it with run, plan the"
        f" takeover afterwards: {proposal.retry(without=['--way'])}"
    )


def _add_standby(proposal: Proposal, standby: HsmResource) -> None:
    proposal.add("source_hsm", proposal.lost.name, "the lost HSM")
    proposal.add("standby_hsm", standby.name, "its tags say so")
    proposal.add("resource_group", standby.resource_group, "that of the standby")


def _known_container(proposal: Proposal, documents: Documents) -> tuple[str, str]:
    """Return the backup container and how it is known; empty strings if it must be searched for."""
    newest = choose_inventory(documents.inventories, None, proposal.began_ms)
    if documents.container_url:
        return documents.container_url, documents.container_source
    return (newest.containers[-1], "the inventory") if newest and newest.containers else ("", "")


def _restore_options(
    proposal: Proposal, documents: Documents, read_options: ReadRestoreOptions
) -> RestoreOptions:
    newest = choose_inventory(documents.inventories, None, proposal.began_ms)
    recorded = (newest.hsm if newest else {}).get("identities") or ()
    listed = (
        one for hsm in (proposal.lost.live, proposal.lost.standby) if hsm for one in hsm.identities
    )
    container = proposal.text("container_url") or _known_container(proposal, documents)[0]
    identities = dict.fromkeys([*documents.identities, *recorded, *listed])
    options = read_options(container, tuple(identities))
    if options.is_listed:
        return options
    return replace(options, backups=documents.recorded_backups(options.container_url))


def _add_container(
    proposal: Proposal, documents: Documents, read_options: ReadRestoreOptions
) -> RestoreOptions:
    options = _restore_options(proposal, documents, read_options)
    proposal.note_unread(options.unread)
    if is_secondary(options.container_url) and not proposal.has("container_url"):
        proposal.add("container_url", options.container_url, "the primary endpoint doesn't respond")
        proposal.warnings.append(
            "The backups are read from the storage account's secondary endpoint. Replication is"
            " asynchronous, so the newest backup may be missing or incomplete there"
        )
    if is_secondary(proposal.text("container_url")):
        _add_writable(proposal, "target_container_url", options.writable)
    proposal.add("container_url", *_known_container(proposal, documents))
    proposal.add("container_url", options.container_url, "it has backups of the HSM")
    return options


def _add_writable(proposal: Proposal, name: str, containers: Sequence[str]) -> None:
    if len(containers) == 1:
        proposal.add(name, containers[0], "the only other container of that name that responds")
    elif containers:
        proposal.unclear[name] = (
            f"these have the name of the backups' container: {named(containers)}"
        )


def replace_lost_container(
    proposal: Proposal, documents: Documents, read_options: ReadRestoreOptions
) -> None:
    """Send the closing backup of a takeover elsewhere, if the known container is now read-only."""
    if "container_url" not in proposal.found:
        return
    options = _restore_options(proposal, documents, read_options)
    if not is_secondary(options.container_url):
        return
    lost = proposal.found.pop("container_url")
    _add_writable(proposal, "container_url", options.writable)
    if not proposal.has("container_url"):  # a takeover must not wait for an answer
        proposal.found["container_url"] = lost
        proposal.warnings.append(
            f"{lost} doesn't respond, so the backup at the end of the run will fail. To avoid that,"
            " add --input container_url=URL with a container in another region"
        )


def backup_to_restore(
    proposal: Proposal, documents: Documents, read_options: ReadRestoreOptions
) -> Backup | None:
    """Return the backup that a plan would restore; None if none was found."""
    backups = _restore_options(proposal, documents, read_options).backups
    if named_folder := _named_folder(proposal):
        unlisted = Backup(named_folder, folder_time_ms(named_folder) or 0, 0, 0)
        return next((one for one in backups if one.folder == named_folder), unlisted)
    return choose_backup(backups, proposal.began_ms).backup


def _named_folder(proposal: Proposal) -> str:
    folder = backup_folder(proposal.text("backup"))
    return folder if folder_time_ms(folder) else ""


def _add_backup_and_inventory(
    proposal: Proposal, documents: Documents, options: RestoreOptions
) -> None:
    name, backup = proposal.lost.name, _add_backup(proposal, options.backups)
    if backup is not None and options.doubt and "backup" not in proposal.given:
        proposal.warnings.append(". ".join(doubt_text(name, backup.folder, options.doubt)))
        if "backup" in proposal.sources:
            proposal.sources["backup"] = "MAY BE EMPTY, see the warning below"
    documents.add_from_kit(proposal.began_ms, backup.began_ms if backup else None)
    listed = [one.taken_ms for one in documents.inventories]
    if backup is not None and may_be_incomplete(backup, proposal.began_ms, listed):
        proposal.warnings.append(
            f"{backup.folder} was written until the last minutes before the loss, which may have"
            " cut it off. Check that its job ended well; if not, add --input backup=OLDER_FOLDER"
        )
    if (
        backup is not None
        and folder_time_ms(backup.folder)
        and not is_folder_of(name, backup.folder)
    ):
        proposal.warnings.append(
            f"{backup.folder} is a backup of a predecessor of {name}. Keys and role assignments"
            f" that were created on {name} are not in it"
        )
    _add_inventory(proposal, documents, backup.began_ms if backup else None)


def fill_rebuild(
    proposal: Proposal,
    documents: Documents,
    questions: Questions,
    read_options: ReadRestoreOptions,
    *,
    leaves_region: bool = False,
) -> None:
    """Fill in the inputs of `mhsm-full-recovery`, or of `mhsm-region-failover`.

    Parameters:
        leaves_region: whether instances in its region are lost, too, and fail over.

    Raises:
        InputError: no backup was finished before the loss began.
    """
    lost = proposal.lost
    proposal.add("source_hsm", lost.name, "the lost HSM")
    adopted = documents.cancelled_inputs(proposal.text("adopt"))
    for name in _ADOPTED_INPUTS:
        value = adopted.get(name)
        proposal.add(name, value, "that of the run whose HSM is used")
    _add_domain(proposal, documents, questions)
    newest = choose_inventory(documents.inventories, None, proposal.began_ms)
    hsm = newest.hsm if newest else {}
    options = _add_container(proposal, documents, read_options)
    proposal.add("target_hsm", options.target_hsm, "a free name")
    if not proposal.has("storage_sas"):
        proposal.add("storage_identity", options.storage_identity, "it may write to the container")
    if not proposal.has("storage_identity"):
        proposal.add("storage_sas", USER_DELEGATION, "no identity was found that may write there")
    _add_backup_and_inventory(proposal, documents, options)
    if not lost.why_unknown:  # no HSM can be created in a subscription that can't be read
        is_here = is_same_id(proposal.hsm_subscription, proposal.subscription)
        resource = proposal.hsm_id
        group = part_of_id(resource, "resourceGroups") if is_here else group_of(resource)
        group = group or str(hsm.get("resource_group") or "")
        proposal.add("resource_group", group, "that of the lost HSM")
    if lost.live is not None:  # its region is lost, so the user names another
        proposal.add("location", lost.next_region, "instances that use the HSM are there")
        if leaves_region:
            proposal.add("region", lost.live.location, "your word")
        else:
            proposal.add("written_off", lost.name, "your word")
            region, is_named = lost.live.location, proposal.has("written_off_instances")
            must_ask = (
                proposal.has("adopt") and lost.local_instances and not is_named
            )  # else asked before
            if must_ask and questions.are_lost_too(region, lost.local_instances):
                proposal.add("written_off_instances", list(lost.local_instances), "your word")
                proposal.add("write_off_reason", f"{region} is lost", "your word")
    else:
        proposal.add("location", str(hsm.get("location") or ""), "that of the lost HSM")


def _add_domain(proposal: Proposal, documents: Documents, questions: Questions) -> None:
    """Add the security-domain file, and ask where it is if it is not found."""
    while not proposal.has("sd_file"):
        newest = choose_inventory(documents.inventories, None, proposal.began_ms)
        domain = choose_domain(documents.domains, newest, proposal.lost.name)
        if domain is not None:
            recorded = newest.domain.get("sha256") if newest else None
            how = (
                "the one that the inventory records"
                if domain.sha256 == recorded
                else f"nothing proves that it is that of {proposal.lost.name}"
            )
            if domain.is_description:
                how = "its public description (the custodians bring the file)"
            proposal.add("sd_file", domain.path, f"{how}; needs {domain.required} custodians")
            return
        others = sorted({one.path for one in documents.domains})
        if others:
            proposal.unclear["sd_file"] = f"found, but not known whose they are: {named(others)}"
        elif documents.archives:
            packed = f"archives are not looked into, unpack them first: {named(documents.archives)}"
            proposal.unclear["sd_file"] = packed
            documents.unusable.append(packed)
            documents.archives.clear()
        if questions.can_ask:
            report_unusable(documents, questions)
        place = questions.documents_path(proposal.lost.name, others)
        if place is None:
            return
        documents.add_folders([place])
        path = str(place.absolute())
        if any(one.path == path for one in documents.domains):
            proposal.add("sd_file", path, "your answer")
        elif place.is_file() and all(one.path != path for one in documents.inventories):
            questions.reject_domain_file(place)


def report_unusable(documents: Documents, questions: Questions) -> None:
    """Report damaged files once: they may explain why the next question is asked."""
    if documents.unusable and questions.report_unusable(documents.unusable):
        documents.unusable.clear()


def _add_inventory(proposal: Proposal, documents: Documents, near_ms: int | None) -> None:
    """Add the inventory that was taken nearest to the backup."""
    found = choose_inventory(documents.inventories, near_ms, proposal.began_ms)
    if found is not None:
        when = utc_seconds(found.taken_ms) if found.taken_ms else "at a time that it does not say"
        older = ", with some older values" if found.has_kept_values else ""
        proposal.add("inventory", found.path, f"taken {when}{older}")


def _add_backup(proposal: Proposal, backups: Sequence[Backup]) -> Backup | None:
    """Add the newest backup from before the loss, and warn of later ones.

    Raises:
        InputError: there are only later ones, or truncated ones.
    """
    if proposal.has("backup"):
        given = backup_folder(proposal.text("backup"))
        return next((one for one in backups if one.folder == given), None)
    choice = choose_backup(backups, proposal.began_ms)
    later, broken = ([one.folder for one in some] for some in (choice.later, choice.truncated))
    if choice.backup is None and backups:
        raise InputError(
            f"no whole backup of {proposal.lost.name} was finished before the loss began"
            f" ({proposal.began or 'unknown'}): {named([*later, *broken])}",
            hint="If one of them is to be taken: "
            + proposal.retry("--input", f"backup={backups[0].folder}"),
        )
    if later:
        proposal.warnings.append(
            "Later backups are not taken. They were not finished when the loss began, and may lack"
            f" keys or hold changed ones: {named(later)}"
        )
    if broken:
        proposal.warnings.append(f"Not taken, as much smaller than those before: {named(broken)}")
    if choice.backup is not None and not choice.backup.is_listed:
        proposal.add(
            "backup", choice.backup.folder, "the newest that an inventory or a run records"
        )
        proposal.warnings.append(
            "The container was not listed: the storage account's firewall refuses this machine."
            f" It may have a newer backup than {choice.backup.folder}"
        )
    if choice.backup is not None and proposal.began:
        how = f"the newest before the loss; last written {utc_seconds(choice.backup.ended_ms)}"
        proposal.add("backup", choice.backup.folder, how)
    elif choice.backup is not None:
        proposal.warnings.append(
            "No one knows when the loss began: the newest backup is taken, even if keys were"
            " deleted or changed before it"
        )
    return choice.backup


def ask_for_missing(
    proposal: Proposal,
    runbook: Runbook,
    questions: Questions,
    check: CheckInputs,
    *,
    leaves_region: bool = False,
) -> None:
    """Ask for each input that the runbook needs and that is still not known.

    Parameters:
        check: refuses an invalid answer; the question is then repeated.
        leaves_region: as in `fill_rebuild`.

    Raises:
        InputError: some are missing; the message lists all of them.
    """
    needed = [
        spec
        for spec in runbook.inputs.values()
        if not (spec.optional or spec.has_default or proposal.has(spec.means))
        # In a region failover they are optional only if the HSM survives in a second region.
        or (leaves_region and spec.name in _REBUILD_INPUTS)
        or (spec.name == "target_container_url" and is_secondary(proposal.text("container_url")))
    ]
    for spec in needed:
        # A user who did not know where the files are is not asked for them again.
        if not proposal.has(spec.name) and spec.name not in _FILE_INPUTS:
            answer = questions.input_value(spec.name, spec.description, check)
            proposal.add(spec.name, answer, "your answer")
    missing = {spec.name: spec.description for spec in needed if not proposal.has(spec.name)}
    if not (proposal.began or questions.can_ask):
        missing["incident_at"] = (
            "when the loss began, in UTC. The activity log doesn't show it; its entries take up to"
            " 20 minutes. If it is unknown, give now: the auto-heal deadline is then an upper bound"
        )
    if missing:
        missing |= {
            name: f"{missing[name]} ({why})"
            for name, why in proposal.unclear.items()
            if name in missing
        }
        listed = "".join(f"\n  {name}: {what}" for name, what in missing.items())
        words = ["--files", "FOLDER"] if missing.keys() & set(_FILE_INPUTS) else []
        for name in missing:
            words += [] if name in _FILE_INPUTS else ["--input", f"{name}=VALUE"]
        listed += "".join(f"\n⚠ {one_line(warning)}" for warning in proposal.warnings)
        raise InputError(
            f"planning the recovery of {proposal.lost.name}: nothing was changed; these inputs were"
            f" found nowhere:{listed}",
            hint=proposal.retry(*words),
        )
