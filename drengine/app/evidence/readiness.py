"""Read the history of each HSM from a home's runs and its copies of kits, for `drengine ready`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import cache
from itertools import permutations
from pathlib import Path
from typing import Any, Final

from drengine.app.evidence.first_check import first_check_command
from drengine.app.home import Home
from drengine.app.kit.find import candidate_kits
from drengine.app.kit.history import (
    CHECK_EVERY_MS,
    YEAR_MS,
    History,
    choose_findings,
    sign_acceptances,
)
from drengine.app.kit.kit import Kit
from drengine.app.kit.known import known_kits
from drengine.app.kit.open import KitReading, Use, open_kit, read_kit
from drengine.app.kit.open_work import OpenWork
from drengine.app.kit.options import FoundBy, KitOptions
from drengine.app.kit.results import Outcome, outcome_of, serving_hsm, successions
from drengine.app.reporter import SILENT, Reporter
from drengine.app.sign_in import SignIn
from drengine.app.status.recoveries import (
    closing_inventory,
    finished_ms,
    finished_recoveries,
    successor_of,
)
from drengine.engine.core.fold import fold
from drengine.errors import DrError, InputError, KitUnavailable
from drengine.evidence.corrective_actions_store import (
    ACCEPTS,
    change_action,
    open_action,
    read_acceptances,
)
from drengine.evidence.facts.purpose import (
    MARKS_STANDBY,
    Purpose,
    purpose_of,
    steps_that,
)
from drengine.evidence.report.readiness import (
    Check,
    HsmReadiness,
    Todo,
    is_check,
    read_check,
    rename_advice,
    until_checked,
)
from drengine.evidence.report.readiness_losses import Followed
from drengine.evidence.report.render import render_readiness
from drengine.files import replace_file
from drengine.journal.store import JournalStore
from drengine.model.addresses import hsm_name
from drengine.model.canonical import parse_strict
from drengine.model.first_record import as_first_record
from drengine.model.ids import root_of
from drengine.model.protected import Protected
from drengine.model.run import RunStatus, StepStatus
from drengine.model.runbook import RunClass
from drengine.model.times import utc_text
from drengine.trust.signatures import Signer

_ONLY_KNOWN_KITS: Final = KitOptions(has_file=False)
_CHANGED: Final = "there are later checks, acceptances or incidents on other machines"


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
    """Return the findings of each HSM, and write the requested files. Only kits are contacted.

    Raises:
        InputError: no run has checked the HSM, or there is not exactly one inventory to write.
    """
    now_ms, results = home.clock().now_ms(), []
    with ExitStack() as stack:
        readings = _read_kits(home, request.kit, stack)
        store = stack.enter_context(home.open(only_reads=True))
        runs, refreshes = _Runs.read(home, store, reporter), _refreshes(store)
        for history in runs.histories(request.hsm, readings):
            if history.last:
                readiness = runs.with_predecessors(history.assess(request.drill_every_ms))
                readiness = readiness.as_of(now_ms, request.check_every_ms, refreshes)
                results.append(replace(readiness, unknown=_describe_unknown(readings, history.kit)))
        if not results and (unknown := _describe_unknown(readings, None)):
            raise InputError(
                "the kit can't be read, so its checks are unknown", hint="\n".join(unknown)
            )
        if not results:
            raise InputError(
                f"no run of this home has checked {request.hsm or 'an HSM'}: whether it could be"
                " recovered is not known",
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
    """Accept findings, and return the closed corrective action that records each.

    If the HSM has a kit, an operator signs the acceptance there, and only that signature counts.

    Raises:
        InputError: a name doesn't match exactly one finding, or the signer is no operator.
    """
    with ExitStack() as stack:
        readings = _read_kits(home, kit, stack)
        store = stack.enter_context(home.open(only_reads=True))
        histories = _Runs.read(home, store, SILENT).histories(hsm, readings)
        chosen, rows = choose_findings(names, histories), []
        acceptable = [history.acceptable() for history in histories]
    for history, findings in zip(histories, acceptable, strict=True):
        own = [finding for finding in findings if finding in chosen]
        chosen = [finding for finding in chosen if finding not in own]
        owner = by
        if history.kit and own:
            with open_kit(
                home, _options_for(history.kit.address), SignIn(), Use.CHANGE
            ) as original:
                owner = sign_acceptances(original, own, note, signer())
        for finding in own:
            at = utc_text(home.clock().now_ms())
            fields = {"title": f"Accepted: {finding.message}", "owner": owner, ACCEPTS: finding.key}
            row = open_action(home.folder, {**fields, "due": "", "run": "", "lesson": ""}, at)
            rows.append(change_action(home.folder, row["id"], "closed", note, at))
    return rows


def _read_kits(home: Home, options: KitOptions, stack: ExitStack) -> list[KitReading]:
    """Read the kits that the options name, and every other current kit of this machine."""
    readings = [
        stack.enter_context(read_kit(home, named, use=Use.UNATTENDED))
        for named in candidate_kits(home, replace(options, ask_words=None)).values()
    ]
    read_ids = {reading.kit.id for reading in readings if reading.kit}
    for known in known_kits(home):
        is_of_this_cloud = known.copy.content.is_lab == (home.lab is not None)
        if known.is_replaced or known.copy.id in read_ids or not is_of_this_cloud:
            continue
        try:
            named = _options_for(known.address)
        except InputError as error:
            reading = KitReading(error=error)
        else:
            reading = stack.enter_context(read_kit(home, named, use=Use.UNATTENDED))
        if reading.error:
            problem = KitUnavailable(reading.error.message, hint=reading.error.hint)
            reading = KitReading(replace(known.copy, address=known.address, problem=problem))
        readings.append(reading)
    return readings


def _options_for(address: str) -> KitOptions:
    if not address:  # an earlier release didn't record it
        hint = "Run 'drengine check' once on this machine."
        raise InputError("this machine doesn't know the address of its kit", hint=hint)
    return KitOptions().at(address, FoundBy.EARLIER_USE)


def _describe_unknown(readings: Sequence[KitReading], kit: Kit | None) -> tuple[str, ...]:
    """Return what is unknown of a kit or, without one, of any: it may be the HSM's."""
    concerned = (reading for reading in readings if kit is None or reading.kit is kit)
    return tuple(sentence for reading in concerned for sentence in reading.cannot_tell(_CHANGED))


@dataclass(frozen=True, slots=True)
class _Runs:
    """The checks and recoveries of a home.

    Attributes:
        checks: the oldest first, with the recoveries that stand in for one.
        outcomes: whether it ran in a lab -> what each other run means; the newest first.
        predecessors: a recovery's run -> the HSM that it has replaced.
        replaced: HSM -> the one that serves instead of it, both in lower case.
        load: returns what a check has recorded, by its SHA-256; None if it can't be read.
    """

    home: Home
    store: JournalStore
    checks: Sequence[Check]
    outcomes: Mapping[bool, Sequence[Outcome]]
    predecessors: Mapping[str, str]
    replaced: Mapping[str, str]
    load: Callable[[str], Protected | None]

    @classmethod
    def read(cls, home: Home, store: JournalStore, reporter: Reporter) -> _Runs:
        @cache
        def load(sha256: str) -> Protected | None:
            with suppress(DrError):
                return Protected.from_json(parse_strict(store.get_object(sha256).decode()))
            return None

        checks, own = _checks(store), []
        names = {(check.hsm.lower(), check.is_lab) for check in checks}
        for recovery in finished_recoveries(store):
            run, is_lab = recovery.run, recovery.is_lab
            if names.isdisjoint({(recovery.source, is_lab), (recovery.target, is_lab)}):
                continue
            own.append(recovery)
            names.add((recovery.target, is_lab))
            if recovery.replaces:
                target, at_ms = recovery.inputs["target_hsm"], finished_ms(store, run)
                check = until_checked(
                    run, target, rename_advice(target), is_lab=is_lab, at_ms=at_ms
                )
                checks.append(replace(check, inventory=closing_inventory(store, run)))
        checks.sort(key=lambda check: check.at_ms)
        replaced: dict[str, str] = {}
        for recovery in (recovery for recovery in own if recovery.replaces):
            ended_ms = finished_ms(store, recovery.run)
            later = [
                check.protected
                for check in checks
                if check.hsm.lower() == recovery.replaces and check.at_ms > ended_ms
                if check.protected
            ]
            seen = load(later[-1]) if later else None
            # An HSM that exists and has consumers needs its check, whatever a run has done.
            if seen and seen.has_consumers:
                replaced.pop(recovery.replaces, None)
            elif successor := successor_of(own, recovery.source, is_lab=recovery.is_lab):
                replaced[recovery.replaces] = successor.lower()
        predecessors: dict[str, str] = {recovery.run: recovery.replaces for recovery in own}
        return cls(home, store, checks, _outcomes(store, reporter), predecessors, replaced, load)

    def histories(self, wanted: str, readings: Sequence[KitReading]) -> list[History]:
        """Return the history of each HSM that serves, or of the one that serves for this name."""
        own, replaced = self._without_kits(), dict(self.replaced)
        histories = dict[str, History]()
        for copy in (reading.kit for reading in readings if reading.kit):
            serving = serving_hsm(copy).lower()
            hsm = self.replaced.get(serving, serving)
            histories[hsm] = self._continued(copy, hsm, own[hsm].checks if hsm in own else ())
            earlier = [succession.source for succession in successions(copy)]
            replaced |= dict.fromkeys((*earlier, hsm), hsm)
        histories |= {hsm: history for hsm, history in own.items() if hsm not in replaced}
        name = hsm_name(wanted).lower()
        name = replaced.get(name, name)
        return [history for hsm, history in sorted(histories.items()) if name in ("", hsm)]

    def _without_kits(self) -> dict[str, History]:
        """Return the history of each HSM by this home alone."""
        accepted, now_ms = read_acceptances(self.home.folder), self.home.clock().now_ms()
        histories = dict[str, History]()
        for check in self.checks:
            hsm, work = check.hsm.lower(), OpenWork(self.outcomes[check.is_lab], (), accepted)
            history = histories.get(hsm, History(hsm, (), Followed(), work, now_ms))
            followed = history.followed
            if check.is_recovery:
                predecessor = histories.get(self.predecessors[check.run], history)
                followed = predecessor.followed.handed_to(hsm)
                histories[predecessor.hsm] = replace(predecessor, followed=Followed())
            histories[hsm] = self._with_check(replace(history, followed=followed, work=work), check)
        for history, other in permutations(histories.values(), 2):
            history.followed.excuse(other.followed)
        return histories

    def _continued(self, kit: Kit, hsm: str, own_checks: Sequence[Check]) -> History:
        """Return a kit's history with the checks and runs that only this home knows."""
        history = History.read(kit, hsm)
        kit_ms = history.last.at_ms if history.last else -1
        # They only fill the page's earlier days: the kit's check has been compared with its own.
        earlier = [check for check in own_checks if check.at_ms < kit_ms]
        history = replace(history, checks=(*earlier, *history.checks))
        for check in self.checks:
            # After a check in the kit, `History.assess` adds its own stand-in for a recovery.
            is_needed = not (check.is_recovery and history.last)
            if check.hsm.lower() == hsm and check.at_ms > kit_ms and is_needed:
                history = self._with_check(history, check)
        in_kit = {outcome.run for outcome in history.work.outcomes}
        only_here = [each for each in self.outcomes[kit.content.is_lab] if each.run not in in_kit]
        work = replace(history.work, outcomes=[*only_here, *history.work.outcomes])
        return replace(history, work=work)

    def _with_check(self, history: History, check: Check) -> History:
        if check.protected and (seen := self.load(check.protected)):
            history.follow(check, seen)
        return history.with_check(check)

    def with_predecessors(self, readiness: HsmReadiness) -> HsmReadiness:
        """Return a result with the HSMs that recoveries of this home have replaced by its HSM."""
        hsm = readiness.hsm
        old = sorted(name for name, successor in self.replaced.items() if successor == hsm.lower())
        readiness = replace(readiness, replaces=readiness.replaces or tuple(old))
        for check in reversed(self.checks):
            if check.hsm.lower() in old and check.at_ms > readiness.last.at_ms:
                text = f"the daily check still runs for {check.hsm}, which {hsm} has replaced"
                finding = Todo("replaced", text, rename_advice(hsm), since_ms=check.at_ms)
                return replace(readiness, todo=(*readiness.todo, finding))
        return readiness


def _outcomes(store: JournalStore, reporter: Reporter) -> dict[bool, list[Outcome]]:
    """Return what a kit would know of this home's runs, those of labs apart; the newest first."""
    outcomes: dict[bool, list[Outcome]] = {False: [], True: []}
    for row in store.roots(routine=False):
        try:
            state = fold(store.read(row.run))
            if state.run_class is RunClass.TABLETOP:
                continue
            outcome = outcome_of(store, state)
            if outcome.unprotected is None:  # a later recovery has superseded it
                outcome = replace(outcome, recovery="")
            outcomes[bool(state.first_record["cloud"]["lab"])].append(outcome)
        except DrError as error:
            reporter.notice(f"⚠ {row.run} was left out: {error.message}")
    return outcomes


def _checks(store: JournalStore) -> list[Check]:
    """Return all checks, except those of an HSM whose checks were all cancelled (a typo)."""
    checks, known = [], set()
    for row in store.runs():
        with suppress(DrError):  # `_outcomes` reports a damaged run
            if root_of(row.run) == row.run and is_check(store.read(row.run)):
                checks.append(read_check(store.read(row.run)))
                if row.status != RunStatus.CANCELLED:
                    known.add(checks[-1].hsm.lower())
    return [check for check in checks if check.hsm.lower() in known]


def _refreshes(store: JournalStore) -> dict[str, int]:
    """Return when the last successful refresh of each standby began, by the standby's name."""
    found: dict[str, int] = {}
    for row in store.runs():
        with suppress(DrError):  # as above
            first = next(iter(store.read(row.run)))
            first_record = as_first_record(first)
            if purpose_of(first_record) is not Purpose.REFRESH:
                continue
            steps = fold(store.read(row.run)).steps
            marks = steps_that(first_record, MARKS_STANDBY)
            if any(steps[step].status is StepStatus.SUCCEEDED for step in marks):
                name = str(first_record["inputs"]["target_hsm"]).lower()
                found[name] = max(first.at_ms, found.get(name, 0))
    return found


def _write_inventory(runs: _Runs, results: list[HsmReadiness], path: Path) -> None:
    if len(results) > 1:
        names = ", ".join(readiness.hsm for readiness in results)
        raise InputError(
            f"several HSMs are checked here ({names}): choose one for --inventory with --hsm"
        )
    hsm = results[0].hsm.lower()
    taken = [check for check in runs.checks if check.hsm.lower() == hsm and check.inventory]
    if not taken:
        raise InputError("--inventory: no check of this home has taken one; nothing was written")
    replace_file(path, runs.store.get_object(taken[-1].inventory), "the inventory")
