"""Read the daily checks of a period: a kit's signed results, or else this machine's journals."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import batched
from typing import Final

from drengine.azure.blocking_calls import DaemonThreads
from drengine.common.canonical_json import canonical, sha256_hex
from drengine.common.errors import InputFileError
from drengine.common.gather import AT_ONCE
from drengine.common.times import DAY_MS, MINUTE_MS, utc_text
from drengine.evidence.period.check_results import (
    CheckResult,
    ShownFinding,
    describe_check,
    list_shown,
)
from drengine.evidence.period.checks import CheckSummary, summarize_checks
from drengine.evidence.period.period import Period
from drengine.evidence.period.report import UnreadRecord
from drengine.evidence.period.signed_checks import (
    DERIVED,
    MAX_RESULT_BYTES,
    RESULTS,
    StoredResult,
    parse_result,
)
from drengine.host.home import Home
from drengine.host.reporter import SILENT
from drengine.kit.format.records import (
    CHECKS,
    KitRecord,
    RevokedKeyError,
    time_in_name,
    verify_record,
)
from drengine.kit.format.signed import untrusted
from drengine.kit.kit import Kit
from drengine.kit.open_work import OpenWork
from drengine.kit.results import OUTCOMES, RunOutcome
from drengine.kit.retirements import Retirement, read_retirements
from drengine.runs.past_checks.history import FIRST_REHEARSAL_MS, HsmHistory
from drengine.runs.past_checks.lost_resources import ResourceTracker
lazy from drengine.protect.readiness.assess import LocalRuns

_UNREACHABLE: Final = "the kit can't be used, and this machine has no copy of it"
_IN_OLD_KIT: Final = (
    "this kit replaced another one on that day, which has the earlier runs and checks."
    " 'drengine explain kit' says how to report on them"
)


@dataclass(frozen=True, slots=True)
class CheckRecords:
    """A period's checks, and the earlier ones that show which findings were open at its start.

    Attributes:
        count: how many checks of the period were read.
        digests: the name of each signed record -> the SHA-256 of its result.
    """

    summary: CheckSummary
    count: int
    unread: Sequence[UnreadRecord]
    results: Sequence[CheckResult]
    digests: Mapping[str, str] = field(default_factory=dict)
    kit: Kit | None = None

    def files(self) -> Iterator[tuple[str, bytes]]:
        """Yield the name and content of each file for a package. No check's journal is among them.

        Raises:
            InputFileError: this machine's copy of the kit has changed since it was read.
        """
        if self.kit:
            for name in self.digests:
                yield name, self.kit.read_unverified(name) or b""
            for digest in dict.fromkeys(self.digests.values()):
                data = self.kit.get_object(digest)
                if data is None:
                    raise InputFileError(f"the check's result {digest} is gone", hint="Try again.")
                yield f"{RESULTS}/{digest}", data
        lines = [canonical(result.to_json()) for result in self.results if result.is_derived]
        if lines:
            yield DERIVED, b"\n".join([*lines, b""])


def read_checks(
    home: Home, kit: Kit | None, period: Period, now_ms: int | None = None
) -> CheckRecords:
    """Read and sum up a period's checks. With a kit, only its results count, as on any machine."""
    if now_ms is None:
        now_ms = home.clock().now_ms()
    digests: Mapping[str, str] = {}
    if kit:
        reader = _KitChecks(kit, now_ms)
        results = reader.read(period)
        unread = sorted(reader.unread, key=lambda record: record.name)
        digests = {result.name: reader.digests[result.name] for result in results}
    else:
        results, unread = _read_journals(home, period)
    count = sum(result.at_ms in period for result in results)
    summary = summarize_checks(results, period, now_ms)
    return CheckRecords(summary, count, unread, results, digests, kit)


@dataclass
class _KitChecks:
    """Reads a kit's results. Unlike `Kit.records`, it goes on after any number of bad files."""

    kit: Kit
    now_ms: int
    unread: list[UnreadRecord] = field(default_factory=list)
    digests: dict[str, str] = field(default_factory=dict)
    _shared: dict[ShownFinding, ShownFinding] = field(default_factory=dict)

    def read(self, period: Period) -> list[CheckResult]:
        """Return the period's results, and earlier ones back to a check that read everything."""
        during, earlier, just_after = [], [], []
        names = list(self.kit.names(CHECKS))
        for name in names:
            signed_ms = time_in_name(name)
            if signed_ms is None or signed_ms in period:
                during.append(name)
            elif signed_ms < period.start_ms:
                earlier.append(name)
            elif signed_ms < period.end_ms + DAY_MS:  # a check is signed when it ends
                just_after.append(name)
        results = list(self._read_all(just_after))
        began_ms = self.kit.chain[0].at_ms
        oldest = self._read_all(names[-1:] if period.start_ms < began_ms else [])
        has_earlier_kit = any(result.is_carried for result in oldest)
        self.unread.clear()  # the reports of their own periods name them
        if has_earlier_kit:
            self.unread.append(UnreadRecord(f"all before {utc_text(began_ms)[:10]}", _IN_OLD_KIT))
        results += self._read_all(during)
        results += self._read_until_known(earlier)
        return [result for result in results if result.at_ms < period.end_ms]

    def _read_until_known(self, names: Sequence[str]) -> Iterator[CheckResult]:
        """Yield results, the newest first, until no older one can have a finding that is open.

        A scope that stays unreadable would lead back through all years, so the search also ends
        after `AT_ONCE` complete checks.
        """
        complete = 0
        for name in names:
            if self.kit.problem and name not in self._local_names:
                continue  # the report names the outage, and not each check of all earlier years
            for result in self._read_all([name]):
                yield result
                if result.is_complete and not result.is_carried:
                    complete += 1
                    if not result.unread or complete == AT_ONCE:
                        return

    def _read_all(self, names: Sequence[str]) -> Iterator[CheckResult]:
        for batch in batched(names, AT_ONCE, strict=False):
            # Threads would only slow down what this machine has already.
            new_names = (name for name in batch if name not in self._local_names)
            downloads = {name: DaemonThreads().submit(self._fetch, name) for name in new_names}
            for name in batch:
                try:
                    fetched = downloads[name].result() if name in downloads else self._fetch(name)
                    result = self._parse(*fetched)
                except RevokedKeyError as error:
                    self.unread.append(UnreadRecord(name, f"it is signed with {error}"))
                except ValueError as error:
                    self.unread.append(UnreadRecord(name, str(error)))
                else:
                    yield result.sharing(self._shared)

    def _fetch(self, name: str) -> tuple[KitRecord, bytes]:
        """Return a verified record and its result, and keep both on this machine.

        Raises:
            ValueError: either is missing or invalid; the message says why.
        """
        kit = self.kit
        data = kit.read_unverified(name)
        if data is None:
            raise ValueError(_UNREACHABLE)
        record = verify_record(name, data, kit.chain, self.now_ms, by_job=True)
        if name not in self._local_names:
            kit.local.keep(name, data)
        with untrusted():
            result = kit.get_object(record.body["result"], may_be_missing=True)
        if result is None or len(result) > MAX_RESULT_BYTES:
            raise ValueError(_UNREACHABLE if kit.problem else "its result is missing or damaged")
        return record, result

    def _parse(self, record: KitRecord, data: bytes) -> CheckResult:
        stored = parse_result(record, data)
        self.digests[record.name] = sha256_hex(data)
        if not stored.result.is_derived:
            return stored.result
        with untrusted():
            return replace(stored.result, findings=self._derive_findings(stored, record.at_ms))

    def _derive_findings(self, stored: StoredResult, signed_ms: int) -> tuple[ShownFinding, ...]:
        """Assess a result that doesn't list what it showed, with the kit's records of its time."""
        if stored.result.is_carried:  # the acceptances were carried in the same moment
            signed_ms += MINUTE_MS
        outcomes: dict[str, RunOutcome] = {}
        for recorded_ms, outcome in self._outcomes:
            if recorded_ms <= signed_ms:
                outcomes.setdefault(outcome.run, outcome)
        history = HsmHistory(
            stored.result.hsm,
            (stored.check,),
            ResourceTracker.from_json(stored.followed),
            replace(self._work, outcomes=list(outcomes.values())),
            signed_ms,
            retirements=self._retirements,
            first_rehearsal_ms=self.kit.chain[0].at_ms + FIRST_REHEARSAL_MS,
        )
        return _list_shown_at(history, signed_ms)

    @cached_property
    def _local_names(self) -> frozenset[str]:
        return frozenset(self.kit.local.files.names(CHECKS))

    @cached_property
    def _outcomes(self) -> list[tuple[int, RunOutcome]]:
        """Each recorded outcome of a run with its date, the newest first."""
        return list(
            self.kit.parse_records(OUTCOMES, lambda record: (record.at_ms, RunOutcome.read(record)))
        )

    @cached_property
    def _work(self) -> OpenWork:
        return OpenWork((), (), OpenWork.read(self.kit).accepted)

    @cached_property
    def _retirements(self) -> Sequence[Retirement]:
        return read_retirements(self.kit)


def _list_shown_at(history: HsmHistory, at_ms: int) -> tuple[ShownFinding, ...]:
    """Return the findings of a history's last check, without what was settled after a time."""
    acceptances = history.work.accepted.items()
    accepted = {key: acceptance for key, acceptance in acceptances if acceptance.at_ms <= at_ms}
    retirements = [retirement for retirement in history.retirements if retirement.at_ms <= at_ms]
    work = replace(history.work, accepted=accepted)
    return list_shown(replace(history, work=work, retirements=retirements, now_ms=at_ms).assess())


def _read_journals(home: Home, period: Period) -> tuple[list[CheckResult], list[UnreadRecord]]:
    """Return the checks in the state directory up to a period's end, and its damaged journals.

    Without a kit, nothing says which HSM is the estate's. It is the one with the most checks in the
    period, together with those that recoveries connect with it.
    """
    results = []
    shared: dict[ShownFinding, ShownFinding] = {}
    replaced_hsms: set[str] = set()
    with home.open(only_reads=True) as store:
        runs = LocalRuns.read(home, store, SILENT)
        for history in runs.replay():
            check = history.checks[-1]
            if check.at_ms >= period.end_ms:
                break
            if check.is_recovery:
                replaced_hsms.add(runs.predecessors[check.run])
                replaced_hsms.discard(history.hsm)
                continue
            result = replace(
                describe_check(check.run, check),
                findings=_list_shown_at(_without_later_runs(history), check.ended_ms),
                is_derived=True,
                is_of_other_hsm=history.hsm in replaced_hsms,
            )
            results.append(result.sharing(shared))
        unread = [
            UnreadRecord(row.run, why) for row, why in runs.damaged if row.created_at_ms in period
        ]

    def find_estate(result: CheckResult) -> str:
        return runs.replaced.get(result.hsm, result.hsm)

    real = [result for result in results if not result.is_lab] or results
    candidates = [result for result in real if result.at_ms in period] or real
    estates = Counter(map(find_estate, candidates))
    estate = max(sorted(estates), key=estates.__getitem__, default="")
    results = [
        result if find_estate(result) == estate else replace(result, is_of_other_hsm=True)
        for result in results
    ]
    return results, unread


def _without_later_runs(history: HsmHistory) -> HsmHistory:
    """Return a history without the runs that had no outcome yet at its last check."""

    def find_time_ms(outcome: RunOutcome) -> int:
        left_ms = outcome.copy.since_ms if outcome.copy else 0
        return max(outcome.ended_ms, outcome.open_ms, outcome.practised_ms, left_ms)

    at_ms = history.checks[-1].at_ms
    outcomes = [outcome for outcome in history.work.outcomes if find_time_ms(outcome) <= at_ms]
    return replace(history, work=replace(history.work, outcomes=outcomes))
