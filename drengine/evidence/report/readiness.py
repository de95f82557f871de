"""Describe how ready an HSM is for a recovery: its checks, its findings and their acceptances."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any, Final

from drengine.evidence.facts.purpose import (
    TAKES_INVENTORY,
    Purpose,
    purpose_of,
    steps_that,
)
from drengine.evidence.report.readiness_gaps import Gap, gap_id, hidden_by
from drengine.evidence.text import utc
from drengine.model.findings import STOPS, Acceptance, counted
from drengine.model.first_record import as_first_record
from drengine.model.forecast import Forecast
from drengine.model.keep_known import KEPT_RESOURCES, UNREAD, UNSEARCHED_USERS
from drengine.model.key_users import CONSUMER_KEY, GAP, SUBJECT
from drengine.model.protected import PROTECTED
from drengine.model.records import Record
from drengine.model.records import RecordType as R
from drengine.model.runbook import RunClass
from drengine.model.times import DAY_MS
from drengine.shell import command

_CHECK: Final = "check"
STANDBY: Final = "standby"
"""The rule of findings that a refresh of the standby corrects."""

PROTECTION: Final = "protection"
"""The rule of findings about what a recovery has left unprotected."""

INCIDENT: Final = "incident"
"""The rule of the finding about a recovery that has not ended."""

_UNKNOWN_IF_INFO: Final = (GAP, CONSUMER_KEY)
"""The rules whose remarks say that a consumer may be missed, or may lack its key."""

_OF_A_REQUEST: Final = re.compile(
    r"\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b|\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d[\d.]*Z",
    re.IGNORECASE,
)
"""Azure Storage ends its errors with both."""


@dataclass(frozen=True, slots=True)
class Todo:
    """Something that was found, and what to do about it.

    Attributes:
        stops: whether a recovery would fail for it, or that is not known.
        since_ms: when it was found first, without a check between that did not find it.
    """

    rule: str
    message: str
    advice: str
    stops: bool = False
    since_ms: int = 0

    @property
    def is_unknown(self) -> bool:
        """Whether a check is missing: whether a recovery would succeed is not known then."""
        return self.stops and self.rule in (_CHECK, INCIDENT)

    @property
    def is_gap(self) -> bool:
        """Whether it says that something can't be read."""
        return self.rule in (GAP, UNREAD)

    @property
    def same(self) -> tuple[str, str]:
        """What findings of several days have in common: not the id and time of a request."""
        if self.is_gap:  # its text has neither, and an id in it names a subscription or principal
            return self.rule, self.message
        return self.rule, _OF_A_REQUEST.sub("", self.message)

    def to_json(self) -> dict[str, Any]:
        """Return it as a JSON object."""
        return {
            "rule": self.rule,
            "message": self.message,
            "advice": self.advice,
            STOPS: self.stops,
            "since_ms": self.since_ms,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Acceptable(Todo):
    """A finding that may be accepted instead of repaired.

    Attributes:
        id: what `--accept` takes: the id of a gap, resource or run, an HSM's name, or a rule.
        key: what an acceptance is bound to.
        until: the event that ends an acceptance.
        offer: what the remedy says before the command that accepts it.
        is_certain: false if it is only a remark, because a gap may explain it.
    """

    id: str
    key: str
    until: str
    offer: str = "To accept it:"
    is_certain: bool = True

    def remedy(self, accept_command: str) -> str:
        """Return how to repair it, followed by how to accept it."""
        offer = f"{self.offer} {accept_command}"
        if self.advice and not self.advice.endswith("."):  # it ends with a command to be copied
            return f"{self.advice}   # {offer}"
        return f"{self.advice} {offer}".lstrip()

    def to_json(self) -> dict[str, Any]:
        """Return it as a JSON object."""
        return {**Todo.to_json(self), "id": self.id}


@dataclass(frozen=True, slots=True)
class Accepted:
    """A finding that no longer counts, and is still shown."""

    finding: Acceptable
    acceptance: Acceptance

    @property
    def sentence(self) -> str:
        """Who accepted it, when, and until when."""
        who = f"{self.acceptance.by} on {utc(self.acceptance.at_ms)[:10]}"
        return f"accepted: {self.finding.message} (by {who}, until {self.finding.until})"

    def to_json(self) -> dict[str, Any]:
        """Return it as a JSON object."""
        return {
            **self.finding.to_json(),
            "by": self.acceptance.by,
            "accepted_ms": self.acceptance.at_ms,
            "note": self.acceptance.note,
            "until": self.finding.until,
        }


@dataclass(frozen=True, slots=True)
class Check:
    """One run of a readiness check.

    Attributes:
        inventory: SHA-256 of the inventory that it took; empty if it took none.
        fine: what it found in order.
        known: what cannot be corrected from one day to the next, but should be known before a loss.
        ended_ms: when its last record was written.
        gaps: what may hide a user of the keys; None if the check did not come to its end.
        protected: SHA-256 of the resources that it found; empty if it recorded none.
        is_recovery: it is no check, but the recovery that stands in for one until the next.
        has_unknowns: a remark, or a finding that was accepted, says that something is unchecked.
        kept: the recorded resources that it could not read, with when each last was.
        unsearched: the recorded consumers in subscriptions that it could not search completely.
        open_gaps: what it can't read, accepted or not, as `compared` has followed it. None until a
            check has shown what that is.
        subjects: the message of a gap -> the data from which its id is made; that of a consumer
            without its key -> the consumer's kind and name.
        exceptions: the losses that "ready" doesn't cover, by the what-if of this check.
    """

    run: str
    hsm: str
    is_lab: bool
    at_ms: int
    todo: tuple[Todo, ...]
    inventory: str = ""
    fine: tuple[str, ...] = ()
    known: tuple[str, ...] = ()
    ended_ms: int = 0
    gaps: tuple[Todo, ...] | None = None
    protected: str = ""
    is_recovery: bool = False
    has_unknowns: bool = False
    kept: Mapping[str, str] = field(default_factory=dict)
    unsearched: tuple[str, ...] = ()
    open_gaps: tuple[Gap, ...] | None = None
    subjects: Mapping[str, str] = field(default_factory=dict)
    exceptions: str = ""

    @property
    def has_stopped(self) -> bool:
        """Whether it didn't reach its end."""
        return any(todo.rule == _CHECK for todo in self.todo)

    def id_of(self, gap: Todo) -> str:
        """Return a gap's id. Only one without a subject depends on how it is worded."""
        return gap_id(self.subjects.get(gap.message, gap.message))


@dataclass(frozen=True, slots=True)
class Day:
    """What the checks of one day have found; `todo` is None if none ran."""

    date: str
    todo: int | None = None
    stops: bool = False


@dataclass(frozen=True, slots=True)
class HsmReadiness:
    """How ready one HSM is now, and its checks, the oldest first.

    Attributes:
        todo: the findings that count, each with its remedy; the most severe first.
        replaces: the HSMs that it has replaced in a recovery.
        remarks: advice, and the resources that a gap in the last search may hide.
        unknown: says that its kit can't be read, so that the findings may be outdated.
    """

    hsm: str
    checks: tuple[Check, ...]
    todo: tuple[Todo, ...]
    replaces: tuple[str, ...] = ()
    remarks: tuple[str, ...] = ()
    accepted: tuple[Accepted, ...] = ()
    what_if: Forecast | None = None
    unknown: tuple[str, ...] = ()

    @property
    def known(self) -> tuple[str, ...]:
        """What is reported, and doesn't count as a finding."""
        return (*self.unknown, *(accepted.sentence for accepted in self.accepted), *self.remarks)

    @property
    def is_unprotected(self) -> bool:
        """Whether the protection has not been restored since its last recovery."""
        return any(one.rule == PROTECTION for one in self.todo)

    def as_of(self, now_ms: int, check_every_ms: int, refreshes: Mapping[str, int]) -> HsmReadiness:
        """Return it some time after its last check.

        Parameters:
            refreshes: name of a standby in lower case -> when its last successful refresh began.
        """
        last = self.last
        refreshed = {name for name, at_ms in refreshes.items() if at_ms > last.ended_ms}
        findings = [
            todo
            for todo in self.todo
            if todo.rule != STANDBY or refreshed.isdisjoint(todo.message.lower().split())
        ]
        if now_ms - last.at_ms > check_every_ms and not last.is_recovery:
            text = f"the last check is of {utc(last.at_ms)}"
            advice = (
                "Find out why no later one has run: see the output of its cron job or pipeline."
            )
            findings.insert(0, Todo(_CHECK, text, advice, stops=True, since_ms=last.at_ms))
        return replace(self, todo=tuple(findings))

    @property
    def last(self) -> Check:
        """The newest check."""
        return self.checks[-1]

    @property
    def headline(self) -> str:
        """The result in one line."""
        stops = sum(each.stops and not each.is_unknown for each in self.todo)
        failing = f", {stops} of them would make a recovery fail" if stops else ""
        answer = f"{counted(len(self.todo), 'finding')}{failing}"
        if not self.todo:
            answer = f"ready{self._reservation}"
        mark = "✗" if any(each.stops for each in self.todo) else "⚠" if self.todo else "✓"
        lab = " (lab)" if self.last.is_lab else ""
        if self.is_unprotected:
            answer = f"not protected, {answer}"
        if any(each.rule == INCIDENT for each in self.todo):
            answer = f"an incident is open, {answer}"
        if self.unknown:
            mark = "✗" if mark == "✗" else "⚠"
            earlier = answer if self.todo else "no finding"
            answer = f"unknown, because the kit can't be read. Last known: {earlier}"
        return f"{mark} {self.hsm}{lab}: {answer}; {self._when_checked}"

    @property
    def _when_checked(self) -> str:
        """The time of the last check, and why it may not show all that is wrong now."""
        if self.last.is_recovery:
            return "not checked since its recovery, so more may be wrong"
        checked = f"checked {utc(self.last.at_ms)}"
        if self.last.has_stopped:
            return f"{checked}, but that check stopped early, so more may be wrong"
        if any(each.rule == INCIDENT and each.stops for each in self.todo):
            return f"{checked}, before the recovery began"
        if any(each.is_unknown for each in self.todo):
            return f"{checked}, and the next check is overdue, so more may be wrong"
        return checked

    @property
    def _reservation(self) -> str:
        text = ", as far as it could be checked" if self.last.has_unknowns else ""
        if self.accepted:
            text += f", with {counted(len(self.accepted), 'accepted finding')}"
        return text + self.last.exceptions

    def to_json(self) -> dict[str, Any]:
        """Return the result for programs."""
        return {
            "hsm": self.hsm,
            "run": self.last.run,
            "lab": self.last.is_lab,
            "checked_ms": self.last.at_ms,
            "findings": [each.to_json() for each in self.todo],
            "accepted": [accepted.to_json() for accepted in self.accepted],
            "known": list(self.known),
            "unknown": list(self.unknown),
            "replaces": list(self.replaces),
        }

    @property
    def answer(self) -> str:
        """Whether a recovery would succeed, according to the checks."""
        stops = [one for one in self.todo if one.stops]
        if any(not one.is_unknown for one in stops):
            return "not ready for a recovery"
        if self.is_unprotected:
            return "not protected since its recovery"
        if stops or self.unknown:
            return "not known whether it is ready for a recovery"
        if any(todo.is_gap for todo in self.todo):
            return "ready as far as it could be checked, with things to do"
        if self.todo:
            return "ready, with things to do"
        return f"ready for a recovery{self._reservation}"

    def days(self, now_ms: int, most: int = 90) -> list[Day]:
        """Return the last days, also those without a check; the oldest first.

        Today is left out while it has none: it may still come.
        """
        found: dict[str, Day] = {}
        for check in self.checks:  # the last of several on one day is used
            date, stops = utc(check.at_ms)[:10], any(one.stops for one in check.todo)
            found[date] = Day(date, len(check.todo), stops)
        # A lab's time may be ahead of this machine's.
        first, today = self.checks[0].at_ms // DAY_MS, max(now_ms, self.last.at_ms) // DAY_MS
        numbers = range(max(first, today - most + 1), today + 1)
        dates = [utc(number * DAY_MS)[:10] for number in numbers]
        if dates[-1] not in found and len(dates) > 1:
            dates.pop()
        return [found.get(date) or Day(date) for date in dates]

    @property
    def past(self) -> list[tuple[Todo, int]]:
        """What was found before and is no more, with when it was found last; the newest first."""
        seen = {one.same: (one, check.at_ms) for check in self.checks for one in check.todo}
        now = {todo.same for todo in self.todo} | {each.finding.same for each in self.accepted}
        return sorted((row for same, row in seen.items() if same not in now), key=lambda r: -r[1])


def is_check(records: Iterable[Record]) -> bool:
    """Whether a run has checked an HSM; its first record shows it. A tabletop checks nothing."""
    (first,) = islice(records, 1)
    first_record = as_first_record(first)
    is_talk = first_record["class"] == str(RunClass.TABLETOP)
    return purpose_of(first_record) is Purpose.CHECK and not is_talk


def read_check(records: Iterable[Record]) -> Check:
    """Return what a run has found; one that did not come to its end says where it stopped."""
    first, *others = records
    todo: list[Todo] = []
    fine: dict[str, None] = {}
    known: list[str] = []
    gaps: list[Todo] = []
    kept: dict[str, str] = {}
    unsearched: list[str] = []
    subjects: dict[str, str] = {}
    again = command("drengine resume {}   # or check again", first.run)
    inventory, stopped = "", ("it has not come to its end", again)
    protected, has_unknowns = "", False
    ended_ms, inventories = first.at_ms, steps_that(as_first_record(first), TAKES_INVENTORY)
    for record in others:
        ended_ms = record.at_ms
        if record.type is R.STEP_SUCCEEDED:
            found = record.body["findings"]
            outputs = record.body.get("outputs") or {}
            protected = str(outputs.get(PROTECTED, protected))
            kept |= outputs.get(KEPT_RESOURCES) or {}
            unsearched += outputs.get(UNSEARCHED_USERS) or ()
            for finding in found:
                if subject := (finding.get("facts") or {}).get(SUBJECT):
                    subjects[finding["message"]] = subject
            todo += [_todo(one) for one in found if one["severity"] not in ("ok", "info")]
            known += [
                f"{one['message']}. {one['advice']}" for one in found if one["severity"] == "info"
            ]
            gaps += [_todo(one) for one in found if (one["rule"], one["severity"]) == (GAP, "info")]
            remarks = (finding for finding in found if finding["severity"] == "info")
            has_unknowns |= any(remark["rule"] in _UNKNOWN_IF_INFO for remark in remarks)
            fine |= dict.fromkeys(str(one["message"]) for one in found if one["severity"] == "ok")
        elif record.type is R.ANSWER_DONE and record.body["step"] in inventories:
            inventory = str(record.body["outputs"]["sha256"])
        elif record.type is R.RUN_FINISHED:
            stopped = ("", "")
        if error := record.body.get("error"):
            stopped = str(error["message"]), str(error.get("hint") or again)
    if stopped[0]:
        todo.append(stopped_check(*stopped))
    created = as_first_record(first)
    return Check(
        run=str(first.run),
        hsm=str(created["inputs"]["source_hsm"]),
        is_lab=bool(created["cloud"]["lab"]),
        at_ms=first.at_ms,
        todo=tuple(todo),
        inventory=inventory,
        fine=tuple(fine),
        known=tuple(known),
        ended_ms=ended_ms,
        gaps=None if stopped[0] else tuple(gaps),
        protected=protected,
        has_unknowns=has_unknowns,
        kept=kept,
        unsearched=tuple(unsearched),
        subjects=subjects,
    )


def until_checked(run: str, hsm: str, advice: str, *, is_lab: bool, at_ms: int) -> Check:
    """Return what stands in for the daily check of an HSM that a recovery has put into service."""
    text = f"{hsm} has not been checked since its recovery"
    todo = Todo(_CHECK, text, advice, stops=True, since_ms=at_ms)
    return Check(run, hsm, is_lab, at_ms, (todo,), ended_ms=at_ms, is_recovery=True)


def rename_advice(hsm: str) -> str:
    """Return how to move the daily check to the HSM that serves now."""
    return f"Set source_hsm to {hsm} in the inputs of the daily check, and run it."


def stopped_check(why: str, advice: str) -> Todo:
    """Return the finding for a check that didn't reach its end."""
    return Todo(_CHECK, f"the check stopped: {why}", advice, stops=True)


def _todo(finding: Any) -> Todo:
    stops = bool((finding.get("facts") or {}).get(STOPS))
    return Todo(finding["rule"], finding["message"], finding.get("advice", ""), stops)


def compared(check: Check, previous: Check | None) -> Check:
    """Return a check with its new gaps as findings, and with the date since when each is found."""
    check = replace(check, todo=(*check.todo, *_new_gaps(check, previous)))
    check = replace(check, open_gaps=_open_gaps(check, previous))
    since = {todo.same: todo.since_ms for todo in previous.todo} if previous else {}
    since |= {(gap.rule, gap.message): gap.since_ms for gap in check.open_gaps or ()}
    dated = (replace(todo, since_ms=since.get(todo.same, check.at_ms)) for todo in check.todo)
    check = replace(check, todo=tuple(dict.fromkeys(dated)))
    if check.gaps is None and previous:  # the next check compares with the last complete one
        return replace(check, gaps=previous.gaps, subjects={**previous.subjects, **check.subjects})
    return check


def _open_gaps(check: Check, previous: Check | None) -> tuple[Gap, ...] | None:
    """Return a check's gaps, each with the period for which it has been open."""
    if check.is_recovery:  # nothing that was accepted before a failback counts after it
        return ()
    known = previous.open_gaps if previous else None
    earlier = {gap.id: gap for gap in known or ()}
    absent_ms = previous.at_ms if previous and known is not None else 0
    is_complete, hsm = check.gaps is not None, check.hsm.lower()
    findings = {check.id_of(todo): todo for todo in check.todo if todo.is_gap}
    messages = {name: todo.message for name, todo in findings.items()}
    hidden = hidden_by(messages, check.kept, check.unsearched)
    # A check that has stopped shows neither that a gap is closed nor what it hides.
    gaps = {} if is_complete else dict(earlier)
    for name, todo in findings.items():
        former_id = gap_id(todo.message)
        new = Gap(name, hsm, todo.rule, todo.message, check.at_ms, check.at_ms, absent_ms)
        gap = earlier.get(name) or earlier.get(former_id, new)
        gap = replace(gap, id=name, message=todo.message, seen_ms=check.at_ms)
        gap = replace(gap, former_id=gap.former_id or former_id)
        gaps[name] = replace(gap, hidden=hidden[name]) if is_complete else gap
    if not is_complete and known is None and not gaps:
        return None
    return tuple(gaps.values())


def _new_gaps(check: Check, previous: Check | None) -> list[Todo]:
    """Return the gaps that the last complete check didn't have. The first check is the baseline."""
    if previous is None or previous.gaps is None:
        return []
    seen = {previous.id_of(gap) for gap in previous.gaps}
    return [
        gap for gap in check.gaps or () if seen.isdisjoint((check.id_of(gap), gap_id(gap.message)))
    ]
