"""Assess each HSM from this machine's runs and its kits, and accept findings: `drengine ready`."""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import permutations
from pathlib import Path
from typing import Any, Final

from drengine.actions.lookup.inventory import read_inventory
from drengine.common.addresses import hsm_name
from drengine.common.canonical_json import parse_strict
from drengine.common.errors import DrError, InputError, KitUnavailable
from drengine.common.files import replace_file
from drengine.common.ids import root_of
from drengine.common.shell import command
from drengine.common.times import utc_text
from drengine.engine.journal.chain import RunRow
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.engine.state.first_record import as_first_record
from drengine.engine.state.run import RunStatus, StepStatus
from drengine.engine.trust.signatures import Signer
from drengine.estate.backup_folders import BACKUP_CONTAINER
from drengine.estate.check_findings import CheckFinding
from drengine.estate.differences.check_snapshot import Protected
from drengine.estate.inventory import Inventory
from drengine.estate.recovery.purpose import MARKS_STANDBY, Purpose, purpose_of, steps_that
from drengine.evidence.corrective_actions_store import (
    change_action,
    open_action,
    read_acceptances,
)
from drengine.evidence.entries import ACCEPTS
from drengine.evidence.report.readiness import (
    HsmReadiness,
    ReadinessCheck,
    is_check,
    placeholder_check,
    read_check,
    rename_advice,
)
from drengine.evidence.report.render import render_readiness
from drengine.host.home import Home
from drengine.host.reporter import SILENT, Reporter
from drengine.host.sign_in import SignIn
from drengine.kit.find import candidate_kits
from drengine.kit.kit import Kit
from drengine.kit.known_kits import known_kits
from drengine.kit.open import KitReading, KitUse, open_kit, read_kit
from drengine.kit.open_work import OpenWork
from drengine.kit.options import FoundBy, KitOptions
from drengine.kit.production import production_hsm_name, successions
from drengine.kit.results import RunOutcome
from drengine.kit.retirements import Retirement, find_retirement
from drengine.runbook.types.runbook import RunClass
from drengine.runs.history.record_in_kit import summarize_run
from drengine.runs.history.recoveries import (
    KnownRun,
    closing_inventory,
    finished_ms,
    finished_recoveries,
    list_runs,
    successor_of,
)
from drengine.runs.history.restores import read_local_restores
from drengine.runs.past_checks.history import (
    CHECK_EVERY_MS,
    YEAR_MS,
    HsmHistory,
    choose_findings,
    sign_acceptances,
)
from drengine.runs.past_checks.lost_resources import ResourceTracker

_ONLY_KNOWN_KITS: Final = KitOptions(has_file=False)
_POSSIBLE_CHANGES: Final = "there are later checks, acceptances or incidents on other machines"

_PLAN_COMMAND: Final = "drengine plan mhsm-backup-readiness --class routine"


@dataclass(frozen=True, slots=True)
class ReadinessRequest:
    """What to assess, and which files to write.

    Attributes:
        check_every_ms, drill_every_ms: how old the last check and the last drill may be.
        hsm: only this HSM, or the one that has replaced it; empty for all that were checked.
        page: where to write an HTML page with every day.
        inventory: where to write the newest inventory.
        kit: names a kit to read, besides those that this machine has used.
    """

    check_every_ms: int = CHECK_EVERY_MS
    drill_every_ms: int = YEAR_MS
    hsm: str = ""
    page: Path | None = None
    inventory: Path | None = None
    kit: KitOptions = _ONLY_KNOWN_KITS


def assess_readiness(
    home: Home, request: ReadinessRequest, reporter: Reporter = SILENT
) -> list[HsmReadiness]:
    """Return the readiness of each HSM from its recorded checks, and write the requested files.

    No check is run. This reads only the local journals and the kits.

    Raises:
        InputError: no check of the HSM is known, or there is not exactly one inventory to write.
    """
    now_ms = home.clock().now_ms()
    results = []
    with ExitStack() as stack:
        readings = _read_kits(home, request.kit, stack)
        store = stack.enter_context(home.open(only_reads=True))
        runs = LocalRuns.read(home, store, reporter)
        refreshes = _read_refresh_times(store)
        for history in runs.histories(request.hsm, readings):
            if history.last:
                readiness = runs.with_predecessors(history.assess(request.drill_every_ms))
                readiness = readiness.as_of(now_ms, request.check_every_ms, refreshes)
                results.append(replace(readiness, unknown=_describe_unknown(readings, history.kit)))
        if not results:
            if unknown := _describe_unknown(readings, None):
                raise InputError(
                    "the kit can't be read, so its checks are unknown", hint="\n".join(unknown)
                )
            raise InputError(
                f"no run of this state directory has checked {request.hsm or 'an HSM'}: whether"
                " it could be recovered is not known",
                hint=first_check_command(store, request.hsm),
            )
        if request.page is not None:
            replace_file(request.page, render_readiness(results, now_ms).encode(), "the page")
        if request.inventory is not None:
            _write_inventory(runs, results, request.inventory)
    return results


def accept_findings(
    home: Home,
    names: Sequence[str],
    hsm: str,
    *,
    by: str,
    note: str,
    signer: Callable[[], Signer],
    kit: KitOptions = _ONLY_KNOWN_KITS,
) -> list[dict[str, Any]]:
    """Record that the named findings are accepted; return a closed corrective action for each.

    If the HSM has a kit, an operator signs the acceptance there, and only that signature counts.

    Parameters:
        names: the ids of the findings, as given to `--accept`.
        by: who accepts them; with a kit, the signer's name is recorded instead.

    Raises:
        InputError: a name doesn't match exactly one finding, or the signer is no operator.
    """
    with ExitStack() as stack:
        readings = _read_kits(home, kit, stack)
        store = stack.enter_context(home.open(only_reads=True))
        histories = LocalRuns.read(home, store, SILENT).histories(hsm, readings)
        unrecorded = choose_findings(names, histories)
        acceptable = [history.acceptable_findings() for history in histories]
    rows = []
    for history, findings in zip(histories, acceptable, strict=True):
        hsm_findings = [finding for finding in findings if finding in unrecorded]
        unrecorded = [finding for finding in unrecorded if finding not in hsm_findings]
        owner = by
        if history.kit and hsm_findings:
            with open_kit(
                home, _options_for_address(history.kit.address), SignIn(), KitUse.CHANGE
            ) as writable_kit:
                owner = sign_acceptances(writable_kit, hsm_findings, note, signer())
        for finding in hsm_findings:
            at = utc_text(home.clock().now_ms())
            fields = {"title": f"Accepted: {finding.message}", "owner": owner, ACCEPTS: finding.key}
            fields |= {"due": "", "run": "", "lesson": ""}
            row = open_action(home.folder, fields, at, by=owner)
            rows.append(change_action(home.folder, row["id"], "closed", note, at, by=owner))
    return rows


def _read_kits(home: Home, options: KitOptions, stack: ExitStack) -> list[KitReading]:
    """Read the kits that the options name, and every other current kit of this machine.

    If one of those other kits can't be opened, its local copy is used, with the error in its
    `problem`. The kits stay open until `stack` is closed.
    """
    readings = [
        stack.enter_context(read_kit(home, kit_options, use=KitUse.UNATTENDED))
        for kit_options in candidate_kits(home, replace(options, ask_words=None)).values()
    ]
    read_ids = {reading.kit.id for reading in readings if reading.kit}
    for known_kit in known_kits(home):
        is_of_this_cloud = known_kit.copy.content.is_lab == (home.lab is not None)
        if known_kit.is_replaced or known_kit.copy.id in read_ids or not is_of_this_cloud:
            continue
        try:
            kit_options = _options_for_address(known_kit.address)
        except InputError as error:
            reading = KitReading(error=error)
        else:
            reading = stack.enter_context(read_kit(home, kit_options, use=KitUse.UNATTENDED))
        if reading.error:
            problem = KitUnavailable(reading.error.message, hint=reading.error.hint)
            reading = KitReading(
                replace(known_kit.copy, address=known_kit.address, problem=problem)
            )
        readings.append(reading)
    return readings


def _options_for_address(address: str) -> KitOptions:
    """Return the options that open a kit this machine has used; refuse an empty address."""
    if not address:  # an earlier release didn't record it
        hint = "Run 'drengine check' once on this machine."
        raise InputError("this machine doesn't know the address of its kit", hint=hint)
    return KitOptions().for_address(address, FoundBy.EARLIER_USE)


def _describe_unknown(readings: Sequence[KitReading], kit: Kit | None) -> tuple[str, ...]:
    """Return sentences that say that later checks may be missing, because a kit couldn't be read.

    If `kit` is None, they cover all kits, because any of them may be the HSM's. The result is empty
    if the kits were read.
    """
    concerned = (reading for reading in readings if kit is None or reading.kit is kit)
    return tuple(
        sentence for reading in concerned for sentence in reading.cannot_tell(_POSSIBLE_CHANGES)
    )


@dataclass(frozen=True, slots=True)
class LocalRuns:
    """The checks and recoveries in this machine's journals.

    Attributes:
        checks: the oldest first, with the recoveries that stand in for one.
        outcomes: whether a run was in a lab -> the outcomes of those runs, the newest first.
        predecessors: a recovery's run -> the HSM that it has replaced.
        replaced: HSM -> the production HSM that has replaced it, both in lower case.
        retirements: the key versions that runs have retired.
        load: returns what a check has recorded, by its SHA-256; None if it can't be read.
        damaged: the routine runs that can't be read, each with the reason.
    """

    home: Home
    store: JournalStore
    checks: Sequence[ReadinessCheck]
    outcomes: Mapping[bool, Sequence[RunOutcome]]
    predecessors: Mapping[str, str]
    replaced: Mapping[str, str]
    load: Callable[[str], Protected | None]
    retirements: Sequence[Retirement]
    damaged: Sequence[tuple[RunRow, str]]

    @classmethod
    def read(cls, home: Home, store: JournalStore, reporter: Reporter) -> LocalRuns:
        """Read the checks, recoveries and outcomes of runs from this machine's journals.

        A recovery to a new HSM adds a placeholder check for that HSM. The old HSM then counts as
        replaced, unless its newest check since the recovery found consumers.
        """

        @cache
        def load(sha256: str) -> Protected | None:
            with suppress(DrError):
                return Protected.from_json(parse_strict(store.get_object(sha256).decode()))
            return None

        checks, damaged = _read_checks(store)
        # Only the recoveries of a checked HSM count, and then those of its successors.
        recoveries = []
        followed_hsms = {(check.hsm.lower(), check.is_lab) for check in checks}
        for recovery in finished_recoveries(store):
            is_lab = recovery.is_lab
            if followed_hsms.isdisjoint({(recovery.source, is_lab), (recovery.target, is_lab)}):
                continue
            recoveries.append(recovery)
            followed_hsms.add((recovery.target, is_lab))
            if recovery.replaces:
                checks.append(_stand_in_check(store, recovery))
        checks.sort(key=lambda check: check.at_ms)

        replaced: dict[str, str] = {}
        for recovery in recoveries:
            if not recovery.replaces:
                continue
            ended_ms = finished_ms(store, recovery.run)
            later_digests = [
                check.protected
                for check in checks
                if check.hsm.lower() == recovery.replaces and check.at_ms > ended_ms
                if check.protected
            ]
            found_resources = load(later_digests[-1]) if later_digests else None
            # An HSM that exists and has consumers needs its check, whatever a run has done.
            if found_resources and found_resources.has_consumers:
                replaced.pop(recovery.replaces, None)
            elif successor := successor_of(store, recovery.source, is_lab=recovery.is_lab):
                replaced[recovery.replaces] = successor.lower()
        predecessors: dict[str, str] = {recovery.run: recovery.replaces for recovery in recoveries}
        outcomes, retirements = _read_outcomes(store, reporter)
        return cls(
            home, store, checks, outcomes, predecessors, replaced, load, retirements, damaged
        )

    def histories(self, only_hsm: str, readings: Sequence[KitReading]) -> list[HsmHistory]:
        """Return the history of each production HSM, sorted by name.

        Parameters:
            only_hsm: return only this HSM, or the one that has replaced it; empty for all.
        """
        local = self._local_histories()
        replaced = dict(self.replaced)
        histories = dict[str, HsmHistory]()
        for kit in (reading.kit for reading in readings if reading.kit):
            kit_hsm = production_hsm_name(kit).lower()
            hsm = self.replaced.get(kit_hsm, kit_hsm)
            histories[hsm] = self._kit_history(kit, hsm, local[hsm].checks if hsm in local else ())
            predecessors = [succession.source for succession in successions(kit)]
            replaced |= dict.fromkeys((*predecessors, hsm), hsm)
        histories |= {hsm: history for hsm, history in local.items() if hsm not in replaced}
        name = hsm_name(only_hsm).lower()
        name = replaced.get(name, name)
        return [history for hsm, history in sorted(histories.items()) if name in ("", hsm)]

    def _local_histories(self) -> dict[str, HsmHistory]:
        """Return the history of each HSM according to this machine's runs alone."""
        histories = dict[str, HsmHistory]()
        deque(self._add_checks(histories), maxlen=0)
        # A resource doesn't count as missing if the check of another HSM has found it since.
        for history, other in permutations(histories.values(), 2):
            history.resource_tracker.drop_moved_to(other.resource_tracker)
        return histories

    def replay(self) -> Iterator[HsmHistory]:
        """Yield the history of an HSM after each check. Use it at once: the next one changes it."""
        return self._add_checks({})

    def _add_checks(self, histories: dict[str, HsmHistory]) -> Iterator[HsmHistory]:
        """Add each check to the history of its HSM, and yield that.

        After a recovery, the new HSM's history continues to track the consumers of the old one.
        """
        accepted = read_acceptances(self.home.folder)
        now_ms = self.home.clock().now_ms()
        read_restores = cache(partial(read_local_restores, self.store))
        for check in self.checks:
            hsm = check.hsm.lower()
            open_work = OpenWork(self.outcomes[check.is_lab], (), accepted)
            history = histories.get(hsm, HsmHistory(hsm, (), ResourceTracker(), open_work, now_ms))
            restores = read_restores(is_lab=check.is_lab)
            history = replace(history, retirements=self.retirements, restores=restores)
            tracker = history.resource_tracker
            if check.is_recovery:
                predecessor = histories.get(self.predecessors[check.run], history)
                tracker = predecessor.resource_tracker.handed_to(hsm, predecessor.hsm)
                histories[predecessor.hsm] = replace(
                    predecessor, resource_tracker=ResourceTracker()
                )
            histories[hsm] = self._with_check(
                replace(history, resource_tracker=tracker, work=open_work), check
            )
            yield histories[hsm]

    def _kit_history(
        self, kit: Kit, hsm: str, local_checks: Sequence[ReadinessCheck]
    ) -> HsmHistory:
        """Return a kit's history with the checks and runs that only this machine has."""
        history = HsmHistory.read(kit, hsm)
        last_kit_check_ms = history.last.at_ms if history.last else -1
        # Earlier checks only fill the page's earlier days. The kit's check has been compared with
        # the kit's own.
        earlier = [check for check in local_checks if check.at_ms < last_kit_check_ms]
        history = replace(history, checks=(*earlier, *history.checks))
        for check in self.checks:
            # After a check in the kit, `HsmHistory.assess` adds its own placeholder for a recovery.
            is_needed = not (check.is_recovery and history.last)
            if check.hsm.lower() == hsm and check.at_ms > last_kit_check_ms and is_needed:
                history = self._with_check(history, check)
        in_kit = {outcome.run for outcome in history.work.outcomes}
        only_here = [
            outcome for outcome in self.outcomes[kit.content.is_lab] if outcome.run not in in_kit
        ]
        work = replace(history.work, outcomes=[*only_here, *history.work.outcomes])
        local_restores = read_local_restores(self.store, is_lab=kit.content.is_lab)
        return replace(history, work=work, restores=history.restores.with_others(local_restores))

    def _with_check(self, history: HsmHistory, check: ReadinessCheck) -> HsmHistory:
        """Return the history with a newer check, and track the resources that this check found.

        The resource tracker of `history` is changed in place.
        """
        protected = self.load(check.protected) if check.protected else None
        if protected:
            history.follow(check, protected)
        return history.with_check(check)

    def with_predecessors(self, readiness: HsmReadiness) -> HsmReadiness:
        """Add the HSMs that this machine's recoveries have replaced with the result's HSM.

        Also adds a finding if the daily check still runs for one of them.
        """
        hsm = readiness.hsm
        predecessors = sorted(
            name for name, successor in self.replaced.items() if successor == hsm.lower()
        )
        readiness = replace(readiness, replaces=readiness.replaces or tuple(predecessors))
        for check in reversed(self.checks):
            if check.hsm.lower() in predecessors and check.at_ms > readiness.last.at_ms:
                text = f"the daily check still runs for {check.hsm}, which {hsm} has replaced"
                finding = CheckFinding("replaced", text, rename_advice(hsm), since_ms=check.at_ms)
                return replace(readiness, todo=(*readiness.todo, finding))
        return readiness


def _stand_in_check(store: JournalStore, recovery: KnownRun) -> ReadinessCheck:
    """Return a placeholder check that says that a recovery's new HSM is not yet checked."""
    target = recovery.inputs["target_hsm"]
    at_ms = finished_ms(store, recovery.run)
    advice = rename_advice(target)
    check = placeholder_check(recovery.run, target, advice, is_lab=recovery.is_lab, at_ms=at_ms)
    return replace(check, inventory=closing_inventory(store, recovery.run))


def _read_outcomes(
    store: JournalStore, reporter: Reporter
) -> tuple[dict[bool, list[RunOutcome]], list[Retirement]]:
    """Return a summary of each root run on this machine, the newest first, and what they retired.

    The key says whether the runs were in a lab. Routine runs and tabletop exercises are left out. A
    damaged run is reported and left out.
    """
    outcomes: dict[bool, list[RunOutcome]] = {False: [], True: []}
    retirements = []
    for row in store.roots(routine=False):
        try:
            state = read_state(store, row.run)
            if state.run_class is RunClass.TABLETOP:
                continue
            outcome = summarize_run(store, state)
            if outcome.unprotected is None:  # a later recovery has superseded it
                outcome = replace(outcome, recovery="")
            outcomes[bool(state.first_record["cloud"]["lab"])].append(outcome)
            if retirement := find_retirement(store, state):
                retirements.append(retirement)
        except DrError as error:
            reporter.warning(f"⚠ {row.run} was left out: {error.message}")
    return outcomes, retirements


def _read_checks(store: JournalStore) -> tuple[list[ReadinessCheck], list[tuple[RunRow, str]]]:
    """Return the readiness checks in this machine's journals, and the damaged routine runs.

    An HSM whose checks were all cancelled is left out, because its name was probably mistyped.
    """
    checks = []
    damaged = []
    real_hsms = set()
    for row in store.runs():
        try:
            if root_of(row.run) == row.run and is_check(store.first_record(row.run)):
                checks.append(read_check(store.read(row.run)))
                if row.status != RunStatus.CANCELLED:
                    real_hsms.add(checks[-1].hsm.lower())
        except DrError as error:
            if row.run_class == RunClass.ROUTINE:  # `_read_outcomes` reports any other
                damaged.append((row, error.message))
    return [check for check in checks if check.hsm.lower() in real_hsms], damaged


def _read_refresh_times(store: JournalStore) -> dict[str, int]:
    """Return when the last successful refresh of each standby began, by the standby's name."""
    began_ms: dict[str, int] = {}
    for row in store.runs():
        with suppress(DrError):  # `_read_outcomes` reports a damaged run
            record = store.record(row.run, 0)
            first_record = as_first_record(record)
            if purpose_of(first_record) is not Purpose.REFRESH:
                continue
            steps = read_state(store, row.run).steps
            # The steps that write the standby's tags; a refresh counts once one of them has
            # succeeded.
            tagging_steps = steps_that(first_record, MARKS_STANDBY)
            if any(steps[step].status is StepStatus.SUCCEEDED for step in tagging_steps):
                name = str(first_record["inputs"]["target_hsm"]).lower()
                began_ms[name] = max(record.at_ms, began_ms.get(name, 0))
    return began_ms


def _write_inventory(runs: LocalRuns, results: list[HsmReadiness], path: Path) -> None:
    """Write the newest inventory that a local check took of the one HSM in `results`.

    Raises:
        InputError: there are several HSMs, or no local check has taken an inventory.
    """
    if len(results) > 1:
        names = ", ".join(readiness.hsm for readiness in results)
        raise InputError(
            f"several HSMs are checked here ({names}): choose one for --inventory with --hsm"
        )
    hsm = results[0].hsm.lower()
    checks_with_inventory = [
        check for check in runs.checks if check.hsm.lower() == hsm and check.inventory
    ]
    if not checks_with_inventory:
        raise InputError(
            "--inventory: no check of this state directory has taken one; nothing was written"
        )
    replace_file(path, runs.store.get_object(checks_with_inventory[-1].inventory), "the inventory")


def first_check_command(store: JournalStore, hsm: str) -> str:
    """Return the command that plans the first daily check, filled in from the newest recovery.

    A value that no recovery has is a placeholder in capitals.

    Parameters:
        hsm: only a recovery of this HSM counts; empty for any.
    """
    name = hsm_name(hsm).lower()
    for run in reversed(list_runs(store)):
        has_recovered = run.is_recovery and run.is_finished and run.target
        if has_recovered and name in ("", run.source, run.target):
            inputs = _inputs_of_check(store, run.inputs)
            options = [word for assignment in inputs for word in ("--input", assignment)]
            note = "   # FILE is its security-domain file" if "sd_file=FILE" in options else ""
            return _PLAN_COMMAND + command(t" {options} --out check.json") + note
    return f"{_PLAN_COMMAND} --inputs FILE"


def _inputs_of_check(store: JournalStore, recovery_inputs: Mapping[str, Any]) -> Iterator[str]:
    """Yield `name=value` for each input of the check that follows a recovery."""
    inventory: Inventory = {}
    if recovery_inputs.get("inventory"):  # an undelete has no inputs for storage
        with suppress(DrError):
            inventory = read_inventory(store, recovery_inputs["inventory"])
    container = (
        recovery_inputs.get("target_container_url")
        or recovery_inputs.get("container_url")
        or (inventory.get(BACKUP_CONTAINER) or {}).get("url")
    )
    hsm_identities = (inventory.get("hsm") or {}).get("identities") or []
    identity = recovery_inputs.get("storage_identity")
    if not identity and len(hsm_identities) == 1:
        identity = hsm_identities[0]

    yield f"source_hsm={recovery_inputs['target_hsm']}"
    domain_file = recovery_inputs.get("sd_file") or {}
    yield f"sd_file={domain_file.get('path') or 'FILE'}"
    yield f"container_url={container or 'URL'}"
    if recovery_inputs.get("storage_sas") and not recovery_inputs.get("storage_identity"):
        yield f"storage_sas={recovery_inputs['storage_sas']}"  # a reference, never the secret
    else:
        yield f"storage_identity={identity or 'RESOURCE_ID'}"
