"""Find out what happened to an HSM, and choose how to recover it: the first half of `recover`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, TypedDict

from drengine.actions.consumers.remedy import failback_command, find_remedy
from drengine.app.home import Home
from drengine.app.kit.kit import Kit
from drengine.app.kit.runbooks import Runbooks
from drengine.app.kit.unsigned_recoveries import serving_here, unsigned_successors
from drengine.app.library import Document
from drengine.app.plans.choose_inventory import ChosenInventory, choose_inventory
from drengine.app.plans.from_kit import kit_for_hsm
from drengine.app.plans.incident import typed_incident
from drengine.app.plans.newer_hsm import unsigned_recovery_warnings
from drengine.app.recover.check_inputs import check_backup, check_region, check_values
from drengine.app.recover.choice import named_option, propose_option, rank_options
from drengine.app.recover.compare import (
    Loss,
    Outcome,
    UserSearch,
    compare_ways,
    outcomes,
)
from drengine.app.recover.conditions import find_conditions
from drengine.app.recover.documents import Documents
from drengine.app.recover.earlier_runs import (
    earlier_recoveries,
    left_over_databases,
    refuse_second_rebuild,
    runs_elsewhere,
    unfinished_runs,
)
from drengine.app.recover.fill import Proposal, report_unusable
from drengine.app.recover.from_kit import add_documents
from drengine.app.recover.inherited_standby import with_inherited_standby
from drengine.app.recover.lost_region import (
    advise_network,
    confirm_lost_instances,
    confirm_lost_region,
    confirm_write_off,
    read_region_loss,
)
from drengine.app.recover.questions import Questions, retry_command
from drengine.app.recover.read_azure import RestoreOptions, read_loss
from drengine.app.recover.reader import AzureReader
from drengine.app.recover.stranded import advise_switch
from drengine.app.recover.ways import (
    REBUILD,
    TAKE_OVER,
    UNDELETE,
    AzureState,
    Way,
    candidates,
    lost_hsm,
    ways_back,
    with_old_name,
)
from drengine.app.reporter import SILENT, Reporter
from drengine.app.sign_in import SignIn
from drengine.errors import GuardError, InputError
from drengine.model.addresses import NamedHsm, hsm_name
from drengine.model.canonical import JsonObject
from drengine.model.cloud import Consumer
from drengine.model.consumers import kind_of
from drengine.model.findings import counted, named
from drengine.model.follow_up import ACCEPT_MISSING
from drengine.model.ids import is_same_id, part_of_id, region_key
from drengine.model.inventory import Inventory
from drengine.model.known_inputs import KNOWN_INPUTS
from drengine.model.lineage import Lineage, lineage_of_tags
from drengine.model.runbook import RunClass
from drengine.model.times import instant_ms, utc_seconds
from drengine.shell import command
from drengine.text import unquoted

_NOW: Final = "now"
_CHECK_FIRST: Final = "Check first that nobody has revoked the access on purpose."
_CACHED_KEY: Final = (
    "Databases stay online for up to 10 minutes without their key, so run this again after that."
)


@dataclass(frozen=True, slots=True)
class RecoverRequest:
    """What the user knows and wants.

    Attributes:
        hsm: a name, URL or resource id; if empty, the kit's HSM, or else all subscriptions are
            searched.
        way: the runbook of the way to plan; if empty, the best one is chosen.
        files: files and folders to search for inventories and security domains.
        nearby: the folders to search if the user named none. With a kit, only its security domain
            is taken from them.
        inputs: these replace the inputs that would be found.
        kit: it must stay open until `plan_request` has returned.
        use_shipped: ignore the kit's own runbooks.
        way_file: a way, and the file that the user gave for it.
        keeps_name: the user chose the rebuild under the old name from the numbered options.
        is_attended: a person sees the options first, so the best one is planned even if a script
            might not expect it.
        switches_consumers: set the input `switch_consumers`, which can add a gate.
    """

    hsm: str = ""
    way: str = ""
    files: Sequence[Path] = ()
    run_class: RunClass = RunClass.INCIDENT
    inputs: JsonObject = field(default_factory=dict)
    kit: Kit | None = None
    use_shipped: bool = False
    way_file: Mapping[str, Document] = field(default_factory=dict)
    keeps_name: bool = False
    is_attended: bool = False
    switches_consumers: bool = False
    nearby: Sequence[Path] = ()

    def runbooks(self) -> Runbooks:
        """Return the lookup of the runbooks to use."""
        return Runbooks(None if self.use_shipped else self.kit, self.way_file)


@dataclass(frozen=True, slots=True)
class Situation:
    """The lost HSM and the ways to recover it. `plan_request` turns it into inputs.

    Attributes:
        proposal: the HSM, when the loss began, and the inputs and warnings so far.
        outcomes: every way, possible or not, the quickest first.
        earlier: warnings that the HSM was already recovered.
        is_region_lost: the user confirmed that the instances in the HSM's region are lost, too.
        restore_options: by container URL, as far as the comparison read them.
        kit: that of the request, if it protects this HSM.
        consumers: the resources that use its keys, except managed instances.
        switches_consumers: as in the request.
    """

    proposal: Proposal
    outcomes: Sequence[Outcome]
    chosen: Way
    users: UserSearch
    earlier: Sequence[str]
    run_class: RunClass
    is_region_lost: bool
    azure: AzureState
    documents: Documents
    restore_options: Mapping[str, RestoreOptions]
    now_ms: int
    kit: Kit | None = None
    runbooks: Runbooks = field(default_factory=Runbooks)
    consumers: Sequence[Consumer] = ()
    switches_consumers: bool = False

    @property
    def possible(self) -> list[Outcome]:
        """The outcomes of the ways that can be chosen, the best first."""
        return rank_options(self.outcomes)

    @property
    def number(self) -> int:
        """The position of the chosen way among them, from 1."""
        return [outcome.way for outcome in self.possible].index(self.chosen) + 1

    @property
    def expected(self) -> Outcome:
        """The outcome of the chosen way."""
        return self.possible[self.number - 1]


class _KnownOfLoss(TypedDict, total=False):
    """The keyword arguments of `read_loss`."""

    resource_id: str
    inventory: Inventory
    written_off: Sequence[str]
    lineage: Lineage


def find_ways(
    home: Home,
    request: RecoverRequest,
    sign_in: SignIn,
    questions: Questions,
    reporter: Reporter = SILENT,
) -> Situation:
    """Read the state of the lost HSM, compare the ways to recover it, and choose one.

    Nothing is changed in Azure.

    Raises:
        InputError: the HSM is not known, an input is invalid, or the named way is not possible.
        GuardError: there is nothing to recover, or no way is safe without the user's decision.
    """
    reader, now_ms = AzureReader(home, sign_in, reporter), home.clock().now_ms()
    given, runbooks = request.inputs, request.runbooks()
    written_off = _checked_inputs(request, runbooks, now_ms).get("written_off_instances") or []
    name, resource_id = _which_hsm(reader, request, questions)
    kit = kit_for_hsm(request.kit, name)
    runbooks = runbooks if kit else replace(runbooks, kit=None)
    documents = _find_documents(home, request, name, kit)
    report_unusable(documents, questions)
    newest = choose_inventory(documents.inventories, None, None)
    inventory = newest.read() if newest else {}
    resource_id = resource_id or _recorded_id(name, newest, kit)
    known: _KnownOfLoss = {
        "resource_id": resource_id,
        "inventory": inventory,
        "written_off": written_off,
    }
    azure = _read_loss(reader, name, now_ms, kit, {**known, "lineage": documents.lineage})
    lost = lost_hsm(azure, name)
    documents.lineage |= lineage_of_tags(name, lost.live.tags if lost.live else {})
    check_region(given, azure)
    check_backup(given, lost.name, documents.lineage, azure.relatives)
    proposal = Proposal(
        lost, given, "", azure.where.subscription, resource_id, reporter.command_line()
    )
    _refuse_mistyped_name(reader, azure, proposal, documents)
    is_written_off = confirm_write_off(lost, given, questions)
    is_region_lost = is_written_off and confirm_lost_instances(lost, given, questions)
    written_off = lost.local_instances if is_region_lost else written_off
    loss = Loss(azure, proposal, documents, inventory, written_off, request.run_class, now_ms)
    if is_written_off or not (lost.live or lost.deleted):
        proposal.lost = with_inherited_standby(reader, loss)
    ways = ways_back(proposal.lost, is_written_off=is_written_off, is_region_lost=is_region_lost)
    if not is_written_off:
        ways = _ways_out_of_region(reader, loss, ways, questions)
    _refuse_without_safe_way(loss, ways, request.way)
    proposal.warnings += [f"This run doesn't help {text}" for text in _remedies(azure, lost.name)]
    proposal.note_unread(azure.unread)
    _find_incident_time(proposal, questions, now_ms)
    documents.add_from_kit(proposal.began_ms)
    target = _preset_target(proposal, documents, runbooks)
    is_available = bool(azure.is_name_available) and not (proposal.names_target or lost.why_unknown)
    ways = with_old_name(ways, lost, target, is_available=is_available)
    cache: dict[str, RestoreOptions] = {}
    compared = compare_ways(reader, loss, ways, request.way, cache)
    expected = outcomes(loss, compared, find_conditions(reader, loss, ways), runbooks)
    way = _choose(request, loss, expected, target)
    proposal.warnings += _unchecked_old_name(loss, way)
    proposal.warnings += _warn_of_stranded(loss, way)
    if kit:
        proposal.warnings += _warn_of_unused(documents, newest, resource_id)
    proposal.warnings += [f"Not usable: {file}" for file in documents.unusable]
    proposal.warnings += unfinished_runs(azure, proposal, documents, way, request.run_class)
    proposal.warnings += left_over_databases(azure, name, request.run_class)
    if way.runbook == REBUILD and not request.way:
        refuse_second_rebuild(azure, proposal, documents, request.run_class, way)
    elsewhere = [*runs_elsewhere(kit, name), *unsigned_recovery_warnings(kit, name)] if kit else []
    return Situation(
        proposal=proposal,
        outcomes=expected,
        chosen=way,
        users=compared.user_search,
        earlier=[*elsewhere, *earlier_recoveries(azure, proposal, documents, request.run_class)],
        run_class=request.run_class,
        is_region_lost=is_region_lost,
        azure=azure,
        documents=documents,
        restore_options=cache,
        now_ms=now_ms,
        kit=kit,
        runbooks=runbooks,
        consumers=loss.consumers,
        switches_consumers=request.switches_consumers,
    )


def _checked_inputs(request: RecoverRequest, runbooks: Runbooks, now_ms: int) -> Mapping[str, Any]:
    given = request.inputs
    # The inputs of a runbook that isn't loaded are unknown, and mustn't block the shipped one.
    if request.use_shipped or runbooks.errors():
        given = {
            name: value for name, value in given.items() if name in (*KNOWN_INPUTS, ACCEPT_MISSING)
        }
    return check_values(given, now_ms, runbooks)


def named_hsm(request: RecoverRequest) -> tuple[str, str]:
    """Return the HSM that a request or its kit names, and its resource id; empty if unknown."""
    given = request.inputs
    if typed := unquoted(request.hsm or str(given.get("source_hsm") or given.get("hsm") or "")):
        name = hsm_name(typed)
        return name, typed.rstrip("/") if typed.startswith("/") and name != typed else ""
    return serving_here(request.kit).hsm if request.kit else "", ""


def read_hsm(
    home: Home, request: RecoverRequest, sign_in: SignIn, reporter: Reporter
) -> AzureState:
    """Read the HSM with the name `request.hsm`, and the databases that use its keys."""
    name, kit, reader = request.hsm, request.kit, AzureReader(home, sign_in, reporter)
    documents = _find_documents(home, replace(request, inputs={}), name, kit)
    newest = choose_inventory(documents.inventories, None, None)
    inventory = newest.read() if newest else {}
    known: _KnownOfLoss = {"resource_id": _recorded_id(name, newest, kit), "inventory": inventory}
    return _read_loss(reader, name, home.clock().now_ms(), kit, known)


def _recorded_id(name: str, inventory: ChosenInventory | None, kit: Kit | None) -> str:
    """Return the HSM's resource id: the one that an owner signed, else the inventory's."""
    if kit and kit.config.hsm_name.lower() == name.lower():
        return kit.config.hsm
    return str(inventory.hsm.get("id") or "") if inventory else ""


def _warn_of_unused(
    documents: Documents, newest: ChosenInventory | None, resource_id: str
) -> list[str]:
    """Return how to use what a signature has outranked: it may be right, and merely not signed."""
    warnings = []
    recorded = str(newest.hsm.get("id") or "") if newest else ""
    if recorded and resource_id and not is_same_id(recorded, resource_id):
        warnings.append(
            f"The inventory has the HSM at {recorded}, but {resource_id} is used. If a rebuild has"
            " moved the HSM there, give that resource id with --hsm"
        )
    unsigned = choose_inventory(documents.unsigned, None, None)
    if unsigned and (newest is None or unsigned.taken_ms > newest.taken_ms):
        warnings.append(
            f"An earlier run has an inventory of {utc_seconds(unsigned.taken_ms)} that isn't used,"
            " because the kit has no signature for it. To use it, add "
            + command("--input inventory={}", unsigned.path)
        )
    return warnings


def _read_loss(
    reader: AzureReader, name: str, now_ms: int, kit: Kit | None, known: _KnownOfLoss
) -> AzureState:
    azure = reader.read(name, lambda one: read_loss(one.cloud, one.where, name, now_ms, **known))
    return replace(azure, users=azure.users.with_named(kit.config.consumers)) if kit else azure


def _which_hsm(
    reader: AzureReader, request: RecoverRequest, questions: Questions
) -> tuple[str, str]:
    """Return the name of the lost HSM, and its resource id if that is already known.

    Raises:
        InputError: no HSM seems to be lost, or the user can't be asked which one is meant.
    """
    if (known := named_hsm(request))[0]:
        return known
    azure = reader.search()
    if not (found := candidates(azure)):
        raise _why_no_candidate(azure)
    if not (name := questions.which_hsm(found)):
        listed = "".join(f"\n  {hsm}: {why}" for hsm, why in found.items())
        raise InputError(
            f"which HSM is meant? These are lost, or have inaccessible databases:{listed}",
            hint=retry_command(reader.reporter.command_line(), next(iter(found))),
        )
    lost = lost_hsm(azure, name)
    return lost.name, lost.resource_id


def _why_no_candidate(azure: AzureState) -> InputError:
    """Return the error for a search that has found no lost HSM."""
    name_it = "Or name the HSM: drengine recover --hsm NAME"
    if unread := list(dict.fromkeys(azure.unread)):
        return InputError(
            f"no lost HSM was found, but the search is incomplete: {named(unread)}",
            hint=f"The role Reader on a subscription shows its deleted HSMs, too. {name_it}",
        )
    return InputError(
        "no HSM seems to be lost in the subscriptions that you can read: none is deleted,"
        " each one responds, no database is inaccessible, and no instance uses a key of"
        " an HSM elsewhere",
        hint=f"Check the tenant: az account show. {name_it}",
    )


def _find_documents(home: Home, request: RecoverRequest, name: str, kit: Kit | None) -> Documents:
    documents = Documents(name)
    documents.add_named(request.inputs)
    # The kit has no inventory of an HSM that an unsigned recovery created. Gates mark the run's.
    uses_runs = kit is None or name.lower() in unsigned_successors(kit)
    with home.open() as store:
        documents.add_runs(store, with_inventories=uses_runs)
    if kit is None:
        documents.add_folders(request.files or request.nearby)
        return documents
    if request.files:
        documents.add_folders(request.files)
    else:
        documents.add_domain_files(request.nearby, str(kit.content.domain.get("sha256") or ""))
    add_documents(kit, documents)
    return documents


def _refuse_mistyped_name(
    reader: AzureReader, azure: AzureState, proposal: Proposal, documents: Documents
) -> None:
    """Refuse a name that appears nowhere if another HSM seems to be lost: it is probably a typo.

    Raises:
        InputError: lists the other HSMs.
    """
    lost = proposal.lost
    traces = (lost.live, lost.deleted, lost.deletion, lost.why_unknown, azure.users.names)
    if any(traces) or documents.inventories or documents.container_url or proposal.given:
        return
    if others := candidates(reader.search()):
        raise InputError(
            f"{lost.name} is neither listed nor deleted, no instance uses it, and no earlier"
            f" run or inventory names it. These seem to be lost: {', '.join(others)}",
            hint=retry_command(proposal.command_line, next(iter(others))),
        )


def _ways_out_of_region(
    reader: AzureReader, loss: Loss, usual: tuple[Way, ...], questions: Questions
) -> tuple[Way, ...]:
    """Return the failover if one of an HSM's two regions is lost, else the usual ways.

    Raises:
        GuardError: the region is lost, but no run can help what is in it.
    """
    proposal, lost = loss.proposal, loss.proposal.lost
    if lost.live is None or lost.is_being_deleted:
        return usual
    region = confirm_lost_region(loss.azure, lost.live, proposal.text("region"), questions)
    if not region:
        return usual
    proposal.lost = replace(lost, lost_region=region)
    down = read_region_loss(reader, loss.azure, lost.name, region, loss.inventory)
    network = [advise_network(lost.live, region)] if lost.is_unresponsive else []
    proposal.warnings += [*down.describe(), *network]
    if down.ways:
        return down.ways
    # A consumer in the other region may lack its key for another reason.
    if set(lost.locked_out + lost.refused) - set(down.instances):
        return usual
    advice = [*down.describe()] or [f"No consumer of its keys was found in {region}"]
    raise GuardError(
        f"{lost.name} {proposal.lost.state}. The HSM has a second region, so it isn't rebuilt. No"
        f" failover group has its primary in {region}; nothing was changed",
        hint="\n".join((*advice, *network, *_remedies(loss.azure, lost.name))),
    )


def _refuse_without_safe_way(loss: Loss, ways: Sequence[Way], named_way: str) -> None:
    """Stop if no way is possible, or if it is not known whether the HSM can be undeleted.

    Its subscription may be lost as well, so a user who names another way is not stopped.

    Raises:
        GuardError: the hint says what to do instead.
    """
    proposal, lost = loss.proposal, loss.proposal.lost
    possible = [one.runbook for one in ways if not one.why_not]
    if not possible:
        raise _why_no_way(loss)
    if lost.why_unknown and named_way in ("", UNDELETE):
        others = "".join(f"\n  {proposal.retry('--way', runbook)}" for runbook in possible)
        raise GuardError(
            f"{lost.name} {lost.state}. Undeleting it would take only minutes, so no other way was"
            " planned; nothing was changed",
            hint="Get that role, or sign in with an account that has it, and run the command"
            f" again. If you know that the HSM is permanently lost, choose a way:{others}",
        )


def _remedies(azure: AzureState, hsm: str) -> list[str]:
    """Return why each consumer of a working HSM lacks its key or may lack it, and the remedy."""
    production, lines = NamedHsm(hsm, azure.where.hsm_suffix), []
    for consumer, state in (*azure.left_by_triage, *azure.without_proved_role):
        remedy = find_remedy(consumer, state, production, azure.where.subscription)
        name = f"{kind_of(consumer.type).singular} {consumer.name}"
        lines.append(f"{name}: {state.reason}; {remedy.advice}: {remedy.command}")
    return lines


def _advise_stranded(loss: Loss, target: str, resource_group: str) -> list[str]:
    return [
        advice
        for stranded in loss.stranded
        for advice in advise_switch(stranded, target, resource_group, loss.run_class)
    ]


def _advise_failback(loss: Loss) -> list[str]:
    """Return how consumers get their old address back if Azure refuses to switch them."""
    hsm = loss.proposal.lost.live
    old_names = [stranded.hsm for stranded in loss.stranded if stranded.consumers]
    if hsm is None:
        return []
    return [
        f"If Azure refuses that, move the keys to a new HSM named {old_name}: "
        + failback_command(
            hsm.name,
            old_name,
            resource_group=hsm.resource_group,
            location=region_key(hsm.location),
            run_class=loss.run_class,
        )
        for old_name in old_names
    ]


def _warn_of_stranded(loss: Loss, way: Way) -> list[str]:
    """Return how to switch, after the run, those that an earlier recovery left behind."""
    lost = loss.proposal.lost
    target, resource_group = "NEW_HSM", "ITS_RESOURCE_GROUP"
    if way.uses_standby and lost.standby:
        target, resource_group = lost.standby.name, lost.standby.resource_group
    elif way.keeps_hsm and lost.resource_id:
        target, resource_group = lost.name, part_of_id(lost.resource_id, "resourceGroups")
    return [
        f"Switch these after this run, which doesn't help them: {advice}"
        for advice in _advise_stranded(loss, target, resource_group)
    ]


def _why_no_way(loss: Loss) -> GuardError:
    """Return the error that says why no way is possible, and what to do instead."""
    azure, proposal = loss.azure, loss.proposal
    lost, name = proposal.lost, proposal.lost.name
    if lost.is_being_deleted:
        return GuardError(
            f"{name} is being deleted: it can be undeleted after that; nothing was changed",
            hint=f"{proposal.retry()}   # again in some minutes",
        )
    if lost.is_unresponsive:
        hint = "Check the network of this machine first. "
        if lost.has_second_region and lost.live:
            for region in lost.live.all_regions:
                hint += f"\nIf {region} is lost: {proposal.retry('--input', f'region={region}')}"
            hint += "\nOnly if the HSM is permanently lost in both regions: "
        elif lost.local_instances and lost.live:
            lost_too = proposal.retry("--input", f"region={lost.live.location}")
            hint += f"If its region is lost, with {named(lost.local_instances)}: {lost_too}\n"
            hint += "If these instances still work, and only the HSM is permanently lost: "
        else:
            hint += "If its region is permanently lost: "
        return GuardError(
            f"{name} {lost.state}: only a person can say whether it is lost; nothing was changed",
            hint=hint + proposal.retry("--input", f"written_off={name}"),
        )
    remedies = _remedies(azure, name)
    switches = _advise_stranded(loss, name, lost.live.resource_group) if lost.live else []
    if azure.left_by_triage or switches:
        lacking = {consumer.id.lower() for consumer, _ in azure.without_key}
        lacking |= {user_id for stranded in loss.stranded for user_id in stranded.ids}
        count = counted(len(lacking), "consumer lacks its", "consumers lack their")
        return GuardError(
            f"{name} {lost.state}, but {count} key; nothing was changed",
            hint="\n".join(
                (
                    _CHECK_FIRST,
                    *remedies,
                    *switches,
                    *_advise_failback(loss),
                    f"Then: {proposal.retry()}",
                )
            ),
        )
    return _why_no_known_outage(loss, remedies)


def _why_no_known_outage(loss: Loss, remedies: Sequence[str]) -> GuardError:
    """Return the error for an HSM that responds, while no consumer is known to lack its key."""
    azure, proposal = loss.azure, loss.proposal
    lost, name = proposal.lost, proposal.lost.name
    if len(azure.silent_regions) == 1:
        region = azure.silent_regions[0]
        return GuardError(
            f"{name} {lost.state}, but not in {region}: only a person can say whether that region"
            " is lost; nothing was changed",
            hint=f"If it is lost: {proposal.retry('--input', f'region={region}')}",
        )
    otherwise = f"If something else is wrong, find its runbook: {command('drengine runbooks')}"
    if lost.standby:
        otherwise = command(
            "If its keys are wrong or others control it, its standby takes over: drengine plan {}"
            " --class incident --input source_hsm={} --input standby_hsm={} --input"
            " resource_group={}",
            *(TAKE_OVER, name, lost.standby.name, lost.standby.resource_group),
        )
    unchecked = list(dict.fromkeys([*azure.unchecked, *azure.users.unread]))
    if azure.silent_regions:
        unchecked.insert(0, "whether both regions work (if one is lost, add --input region=REGION)")
    if cached := [user.name for user, state in azure.key_states if state.may_use_cached_key]:
        unchecked.insert(0, f"the key access of {named(cached)}")
        otherwise = f"{_CACHED_KEY} {otherwise}"
    if remedies:
        count = counted(len(remedies), "consumer may lack its", "consumers may lack their")
        return GuardError(
            f"{name} {lost.state}, but {count} key; nothing was changed. Not checked:"
            f" {named(unchecked)}",
            hint="\n".join((_CHECK_FIRST, *remedies, f"Then: {proposal.retry()}", otherwise)),
        )
    if unchecked:
        return GuardError(
            f"{name} {lost.state}, and nothing that could be read lacks its key; nothing was"
            f" changed. Not checked: {named(unchecked)}",
            hint=f"If an application is down, check these first. {otherwise}",
        )
    if lost.standby:
        return GuardError(
            f"{name} {lost.state}: it is not lost; nothing was changed", hint=otherwise
        )
    return GuardError(
        f"{name} {lost.state}, and no instance that uses its keys has an inaccessible database:"
        " there is nothing to recover; nothing was changed",
        hint=otherwise,
    )


def _find_incident_time(proposal: Proposal, questions: Questions, now_ms: int) -> None:
    """Set when the loss began: from the inputs, else from Azure, else by asking."""
    typed = str(proposal.given.get("incident_at") or "")
    if typed == _NOW:
        proposal.began = utc_seconds(now_ms)
        proposal.sources["incident_at"] = (
            "assumed; if it began earlier, so did the auto-heal window"
        )
        return
    began, how = proposal.lost.began
    if not typed and (began_ms := instant_ms(began)):
        proposal.began = utc_seconds(began_ms)
        proposal.add("incident_at", proposal.began, how)
    else:
        lost = proposal.lost
        if typed:
            proposal.began = typed_incident(typed, now_ms)
        else:
            proposal.began = questions.incident_time(now_ms, lost.name, lost.state)
        proposal.add("incident_at", proposal.began, "your answer")


def _preset_target(proposal: Proposal, documents: Documents, runbooks: Runbooks) -> str:
    """Return the name that the user, an adopted run or the company's runbook gives a new HSM."""
    if given := proposal.text("target_hsm"):
        return given
    if proposal.has("adopt"):
        adopted = documents.cancelled_inputs(proposal.text("adopt"))
        return str(adopted.get("target_hsm") or "")
    return str(runbooks.usable(REBUILD).defaults.get("target_hsm") or "")


def _choose(request: RecoverRequest, loss: Loss, expected: Sequence[Outcome], target: str) -> Way:
    """Return the way that the user named, or else the one to propose."""
    proposal = loss.proposal
    if request.way:
        ways = [outcome.way for outcome in expected]
        return named_option(proposal, ways, request.way, keeps_name=request.keeps_name)
    # A rebuild is no better than a takeover if it can't be planned, or if that has already begun.
    has_domain = bool(loss.documents.domains)
    prefers_standby = proposal.lost.is_taken_over or (proposal.lost.standby and not has_domain)
    return propose_option(
        proposal,
        expected,
        is_attended=request.is_attended,
        may_use_old_name=not (target or prefers_standby),
    )


def _unchecked_old_name(loss: Loss, way: Way) -> list[str]:
    """Return a warning if the old name might help, but Azure didn't say whether it's available."""
    proposal, lost = loss.proposal, loss.proposal.lost
    if lost.live or lost.deleted or proposal.names_target or way.keeps_name:
        return []
    at_risk = loss.at_risk(way)
    if loss.azure.is_name_available is not None or not (at_risk.certain or at_risk.uncertain):
        return []
    return [
        "The old name needs no new addresses, but Azure didn't report whether it's available."
        " To try it: " + proposal.retry_with(replace(way, runbook=REBUILD, keeps_name=True))
    ]
