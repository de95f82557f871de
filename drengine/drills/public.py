"""Run a drill and verify its package from Python; `drengine.testing` exports these names.

Their results are small and stable: a later release may add members, and changes none.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import override

from drengine.common.clock import Clock
from drengine.common.errors import InputError, UsageError
from drengine.drills import drill
from drengine.drills.choose import DrillOptions, choose_estate, choose_request
from drengine.drills.own_estate import describe_terms
from drengine.drills.request import JUNIT, PACKAGE, TRUST, DrillDisplay, DrillRequest, Listen
from drengine.drills.result import DrillResult
from drengine.drills.situations import FULL_RECOVERY
from drengine.estate.staged_drill import StagedDrill
from drengine.evidence.operations import package as packages
from drengine.host.reporter import Reporter
from drengine.lab.settings import find_setting_error
from drengine.runs.status.board import shown_phases
from drengine.runs.status.view import RunView


@dataclass(frozen=True, slots=True, kw_only=True)
class DrillOutcome:
    """How a drill ended. Times are simulated, and the wording of sentences may change.

    Attributes:
        exit_code: that of `drengine drill`.
        verdict: the sealed verdict of the main run, such as `recovered`. Assert `passed` instead.
        reasons: why the drill didn't pass, in sentences; empty if it did.
        warnings: what the command would have warned of, and what the lab has left out.
        not_tested: the real names of an inventory's consumers that the lab can't reproduce.
        is_protected: whether the follow-up run has found the estate as safe as before.
        recovery_time: from the loss until the last database was back; None if that wasn't measured.
        rto: the objective for that time; None if there is none.
        consumers, consumers_with_key: how many need a key, and how many are known to have it; None
            if the run didn't count them.
        steps: the titles of the main run's finished phases, in order.
        new_key_uris: the new TDE protector of each switched instance, by their names in the lab.
        was_killed: whether `crash` has killed the engine.
        restores: with `crash`, how many restores the lab's own log shows for the main run.
        package, trust, junit: the evidence, the public keys that verify it, and the JUnit file.
        report: the incident's report; None if the drill is no recovery.
    """

    exit_code: int
    verdict: str
    reasons: tuple[str, ...]
    warnings: tuple[str, ...]
    not_tested: tuple[str, ...]
    is_protected: bool
    recovery_time: timedelta | None
    rto: timedelta | None
    consumers: int | None
    consumers_with_key: int | None
    steps: tuple[str, ...]
    new_key_uris: Mapping[str, str]
    was_killed: bool
    restores: int | None
    package: Path
    trust: Path
    junit: Path
    report: Path | None

    @property
    def passed(self) -> bool:
        """Whether `drengine drill` would have exited with 0."""
        return self.exit_code == 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PackageVerification:
    """The result of verifying a package. If it has problems, the other members are empty.

    Attributes:
        problems: what is wrong with the package, in sentences.
        verdict: the sealed verdict of its main run, such as `recovered`; None for a period.
        shortfalls: why a drill has failed, whatever that verdict is.
        is_lab: whether one of its runs was in a lab, which proves nothing about Azure.
        runs: the ids of its runs, the main run first.
    """

    problems: tuple[str, ...]
    verdict: str | None = None
    shortfalls: tuple[str, ...] = ()
    is_lab: bool | None = None
    runs: tuple[str, ...] = ()

    @property
    def is_valid(self) -> bool:
        """Whether the evidence is intact. That of a failed recovery can be."""
        return not self.problems


def run_drill(
    name: str | Path = FULL_RECOVERY,
    *,
    out: str | Path,
    estate: str | Path = "",
    config: str | Path | None = None,
    settings: Mapping[str, object] | None = None,
    inputs: Mapping[str, str] | None = None,
    run_commands: bool = False,
    shipped_runbook: bool = False,
    working_copy: bool = False,
    recover_only: bool = False,
    crash: bool = False,
) -> DrillOutcome:
    """Run `drengine drill` with the options of the same names. It prints and asks nothing.

    A recovery that fails raises nothing, so assert `passed`.

    Parameters:
        out: the folder for the evidence; it must not exist yet.
        settings, inputs: those of `--set` and `--input`.
        run_commands: let the commands and plugins of your runbooks really run on this machine.

    Raises:
        DrError: the drill can't start, or the lab has failed. Beside a `drengine.yaml` whose kit
            has no inventory on this machine, the sample is played only with `estate="sample"`.
    """
    for setting, value in (settings or {}).items():
        if problem := find_setting_error(setting, value):
            raise InputError(f"the lab setting {setting}: {problem}")
    options = DrillOptions(
        name=str(name),
        out=Path(out),
        estate=str(estate),
        config=Path(config) if config else None,
        settings=settings or {},
        inputs=dict(inputs or {}),
        shipped_runbook=shipped_runbook,
        working_copy=working_copy,
        recover_only=recover_only,
        crashes=crash,
    )
    observer = _Observer()
    chosen = choose_estate(options, observer)
    if chosen.lacks_inventory:  # nobody would read a warning, and the sample would pass the test
        raise UsageError(
            "this machine has no inventory of your estate, so the drill didn't start",
            hint=f'{chosen.inventory_advice}\nOr give an estate file or "sample" as the estate.',
        )
    request = choose_request(
        options, agrees=lambda _: run_commands, reporter=observer, estate=chosen
    )
    result = drill.run_drill(request, DrillDisplay(say=lambda _: None, follow=observer.follow))
    return _summarize(request, result, observer)


def verify_package(package: str | Path, *, trust: str | Path) -> PackageVerification:
    """Verify a package as `drengine verify` does, with only the keys in the folder `trust`.

    A missing or damaged package raises nothing, so assert `is_valid`.

    Raises:
        DrError: the trust folder can't be used.
    """
    check = packages.verify_package(Path(package), lambda _: Path(trust))
    if check.problems:
        return PackageVerification(problems=tuple(str(problem) for problem in check.problems))
    if not isinstance(check, packages.PackageCheck):  # a period has no main run
        rows = [*check.report.events, *check.report.continued]
        run_ids = tuple(run for row in rows for run in row.runs)
        return PackageVerification(
            problems=(), is_lab=any(row.is_lab for row in rows), runs=run_ids
        )
    runs = [report.facts for report in check.runs.values() if report.facts]
    return PackageVerification(
        problems=(),
        verdict=str(runs[0].verdict),
        shortfalls=check.shortfalls,
        is_lab=any(facts.is_lab for facts in runs),
        runs=tuple(str(facts.run) for facts in runs),
    )


class _Observer(Reporter):
    """Keeps what the command would show: its warnings, and the view of each run."""

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self.views: list[RunView] = []

    @override
    def warning(self, text: str) -> None:
        self.warnings.append(text)

    @contextmanager
    def follow(self, view: RunView, _clock: Clock) -> Iterator[Listen]:
        """Keep a run's view, which the drill updates until the run ends."""
        self.views.append(view)
        yield lambda _state, _record: None


def _summarize(request: DrillRequest, result: DrillResult, observer: _Observer) -> DrillOutcome:
    judgement, crash = result.judgement, result.crash
    terms = describe_terms(request) or StagedDrill()
    omissions = [f"The lab lacks the {part}." for part in terms.left_out]
    phases = shown_phases(observer.views[0])
    done_steps = tuple(str(phase.title) for phase in phases if phase.state == "done")
    new_key_uris = {
        instance: change.new_uri for change in result.key_changes for instance in change.instances
    }
    consumers = consumers_with_key = None
    if key_count := judgement.key_count:
        consumers, consumers_with_key = key_count.known, key_count.with_key
    return DrillOutcome(
        exit_code=result.final_code,
        verdict=result.verdict,
        reasons=_list_reasons(result),
        warnings=(*dict.fromkeys(observer.warnings), *omissions),
        not_tested=terms.not_tested,
        is_protected=judgement.standing.is_protected,
        recovery_time=_to_duration(judgement.recovery_ms),
        rto=_to_duration(judgement.rto.target_ms) if judgement.rto else None,
        consumers=consumers,
        consumers_with_key=consumers_with_key,
        steps=done_steps,
        new_key_uris=new_key_uris,
        was_killed=crash is not None and crash.killed_after_ms is not None,
        restores=crash.restores if crash else None,
        package=request.out / PACKAGE,
        trust=request.out / TRUST,
        junit=request.out / JUNIT,
        report=result.report,
    )


def _list_reasons(result: DrillResult) -> tuple[str, ...]:
    """Return why a drill didn't pass. The headline covers a result that has no other reason."""
    if not result.final_code:
        return ()
    reasons = [*result.evidence_problems, *(shortfall.text for shortfall in result.shortfalls)]
    reasons += result.reasons
    if result.follow_up:
        reasons += result.follow_up.reasons
    if result.judgement.has_failed or not reasons:
        reasons += [result.judgement.headline, *result.judgement.remark_lines]
    return tuple(reasons)


def _to_duration(ms: int | None) -> timedelta | None:
    return None if ms is None else timedelta(milliseconds=ms)
