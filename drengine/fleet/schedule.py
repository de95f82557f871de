"""Read a campaign, and decide which of its drills begin now.

A campaign runs the same drill for many HSMs, in waves. Each drill has a unique id, so that it is
started only once, even with several schedulers.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from drengine.common.azure_ids import GUID
from drengine.common.ids import STEP_ID
from drengine.common.times import DAY_MS, HOUR_MS, typed_ms
from drengine.runbook.durations import parse_duration
from drengine.runbook.problems import Problems
from drengine.runbook.suggest import did_you_mean, quote_text
from drengine.runbook.types.runbook import RunClass
from drengine.runbook.yaml import Path, parse_yaml

MOST_HSMS: Final = 1000
_LONGEST_NAME: Final = 60
_DATE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_KEYS: Final[Mapping[str, type]] = {
    "apiVersion": str,
    "kind": str,
    "name": str,
    "runbook": str,
    "class": str,
    "from": str,
    "until": str,
    "hours": list,
    "every": str,
    "at_once": int,
    "canary": int,
    "stop_after_failures": int,
    "approvers": str,
    "notify": str,
    "inputs": dict,
    "hsms": list,
}
_REQUIRED_KEYS: Final = ("apiVersion", "kind", "name", "runbook", "class", "from", "until", "hsms")
_HSM_KEYS: Final[Mapping[str, type]] = {
    "name": str,
    "wave": int,
    "subscription": str,
    "inputs": dict,
}
_TYPE_NAMES: Final[Mapping[type, str]] = {
    str: "a text: put it in quotes",
    int: "a whole number",
    dict: "names with values",
    list: "a list",
}
_FORMAT_HINT: Final = (
    "drengine explain fleet   # shows a campaign; plans go to 'drengine fleet submit'"
)
_CLASSES: Final = (str(RunClass.DRILL), str(RunClass.ROUTINE), str(RunClass.TABLETOP))


@dataclass(frozen=True, slots=True)
class CampaignHsm:
    """An HSM of a campaign, with its own inputs. Without a subscription, the workers' is used."""

    name: str
    wave: int
    inputs: Mapping[str, Any]
    subscription: str = ""


@dataclass(frozen=True, slots=True)
class Drill:
    """One drill of a campaign.

    Attributes:
        number: the round, from 0; a campaign with `every` has several.
        has_ended: whether it needs no more work.
        has_failed: whether it could not begin, has stopped, or ended without doing its job.
    """

    campaign: str
    hsm: str
    number: int = 0
    has_ended: bool = False
    has_failed: bool = False

    @property
    def id(self) -> str:
        """The id of the drill, which is the same for all schedulers."""
        return f"{self.campaign}/{self.hsm}/{self.number}"

    @property
    def is_in_progress(self) -> bool:
        """Whether the drill is in progress and needs no repair. Later drills wait for it."""
        return not (self.has_ended or self.has_failed)


@dataclass(frozen=True, slots=True)
class Campaign:
    """A campaign, as its file describes it.

    Attributes:
        hours: the hour of the day (UTC) from which drills begin, and the hour from which they no
            longer do; the second may be on the next day.
        every_ms: the time after which each drill is due again; 0 to run it once.
        canary: how many drills begin first; they must succeed before the others begin.
        approvers, notify: as the options of `run` with these names; empty for none.
    """

    name: str
    runbook: str
    run_class: RunClass
    from_ms: int
    until_ms: int
    members: Sequence[CampaignHsm]
    hours: tuple[int, int] = (0, 24)
    every_ms: int = 0
    at_once: int = 1
    canary: int = 1
    stop_after_failures: int = 1
    approvers: str = ""
    notify: str = ""
    inputs: Mapping[str, Any] = field(default_factory=dict)

    def is_open(self, now_ms: int) -> bool:
        """Whether drills may begin now: between `from` and `until`, in the daily `hours`."""
        if not self.from_ms <= now_ms < self.until_ms:
            return False
        hour = now_ms % DAY_MS // HOUR_MS
        first, end = self.hours
        if first < end:
            return first <= hour < end
        return hour >= first or hour < end  # the hours span midnight

    def number_at(self, now_ms: int) -> int:
        """Return the number of the round at a time; after the campaign's end, of its last round."""
        passed_ms = max(min(now_ms, self.until_ms - 1) - self.from_ms, 0)
        return passed_ms // self.every_ms if self.every_ms else 0

    def begin_of(self, number: int) -> int:
        """Return when a round begins."""
        return self.from_ms + number * self.every_ms

    def can_begin_after(self, number: int, since_ms: int) -> bool:
        """Whether round `number` has a moment from `since_ms` on at which drills may begin.

        That is false if the rest of the round is outside the daily `hours`, or after `until`.
        """
        begin_ms = max(self.begin_of(number), since_ms)
        end_ms = self.until_ms
        if self.every_ms:
            end_ms = min(self.begin_of(number + 1), end_ms)
        if begin_ms >= end_ms:
            return False
        next_hour_ms = begin_ms - begin_ms % HOUR_MS + HOUR_MS
        full_hours = range(next_hour_ms, min(end_ms, next_hour_ms + DAY_MS), HOUR_MS)
        return any(map(self.is_open, (begin_ms, *full_hours)))

    def why_halted(self, begun: Sequence[Drill], now_ms: int) -> str:
        """Return why failed drills block the other drills of this round; empty if they don't.

        They do if a canary (an HSM that goes first) has failed, or `stop_after_failures` drills
        have.
        """
        number = self.number_at(now_ms)
        failed = [drill.hsm for drill in begun if drill.number == number and drill.has_failed]
        for canary in self._members_by_wave[: self.canary]:
            if canary.name in failed:
                return f"{canary.name}, which goes first, has failed"
        if len(failed) >= self.stop_after_failures:
            return f"{', '.join(failed)} failed (stop_after_failures: {self.stop_after_failures})"
        return ""

    def next_drills(self, begun: Sequence[Drill], now_ms: int) -> list[Drill]:
        """Return the drills that begin now, so that at most `at_once` are in progress.

        There are none outside the campaign's hours, or while failed drills block the round.

        Parameters:
            begun: the drills of this round, and those of earlier rounds that have not ended.
        """
        if not self.is_open(now_ms) or self.why_halted(begun, now_ms):
            return []
        number = self.number_at(now_ms)
        begun_in_round = {drill.hsm for drill in begun if drill.number == number}
        in_progress = [drill.hsm for drill in begun if drill.is_in_progress]
        unfinished = [
            hsm
            for hsm in self._members_by_wave
            if hsm.name not in begun_in_round or hsm.name in in_progress
        ]
        if not unfinished:
            return []
        # The canaries finish before any other HSM begins, and each wave before the next.
        canaries = self._members_by_wave[: self.canary]
        candidates = [hsm for hsm in unfinished if hsm in canaries] or unfinished
        wave = candidates[0].wave
        ready = [hsm for hsm in candidates if hsm.wave == wave and hsm.name not in in_progress]
        room = max(self.at_once - len(in_progress), 0)
        return [Drill(self.name, hsm.name, number) for hsm in ready[:room]]

    @property
    def _members_by_wave(self) -> list[CampaignHsm]:
        return sorted(self.members, key=lambda member: member.wave)


def read_campaign(text: str | bytes, file: str) -> Campaign:
    """Return the campaign that a file describes.

    Raises:
        RunbookError: the file is invalid; the error is the first problem in it.
    """
    problems = Problems(parse_yaml(text, file))
    doc: Any = problems.tree.value
    if not isinstance(doc, dict):
        problems.add((), "expected a campaign: names with values")
    else:
        _check_campaign(problems, doc)
    for error in problems.in_order():
        raise error
    hours = _read_hours(doc)
    campaign = Campaign(
        name=doc["name"],
        runbook=doc["runbook"],
        run_class=RunClass(doc["class"].lower()),
        from_ms=_read_time_ms(doc, "from"),
        until_ms=_read_time_ms(doc, "until"),
        members=[
            CampaignHsm(
                hsm["name"],
                hsm.get("wave", 1),
                hsm.get("inputs", {}),
                hsm.get("subscription", "").strip().lower(),
            )
            for hsm in doc["hsms"]
        ],
        hours=(hours[0], hours[1]),
        every_ms=parse_duration(doc["every"]) if "every" in doc else 0,
        at_once=doc.get("at_once", 1),
        canary=doc.get("canary", 1),
        stop_after_failures=doc.get("stop_after_failures", 1),
        approvers=doc.get("approvers", ""),
        notify=doc.get("notify", ""),
        inputs=doc.get("inputs", {}),
    )
    # With `every_ms=0`, round 0 spans the whole campaign.
    if not replace(campaign, every_ms=0).can_begin_after(0, 0):
        problems.add(("hours",), "none of these hours is between 'from' and 'until'")
    for error in problems.in_order():
        raise error
    return campaign


def _read_hours(doc: Mapping[str, Any]) -> list[Any]:
    """Return the hours, with strings of digits converted: YAML reads 06 as a string."""
    hours = doc.get("hours", [0, 24])
    return [int(hour) if isinstance(hour, str) and hour.isdecimal() else hour for hour in hours]


def _read_time_ms(doc: Mapping[str, Any], name: str) -> int:
    """Return the time of `from` or `until`. A date without a time includes that whole UTC day."""
    text = doc[name].strip()
    if _DATE.fullmatch(text):
        midnight_ms = typed_ms(f"{text}T00:00:00Z")
        return midnight_ms + DAY_MS if name == "until" else midnight_ms
    return typed_ms(text)


def _check_campaign(problems: Problems, doc: Mapping[str, Any]) -> None:
    """Add the problems of a campaign's document to `problems`.

    The values are checked only if its kind, its keys and their types are right.
    """
    if doc.get("kind") != "Campaign":
        problems.add((), "not a campaign: it has no 'kind: Campaign'", hint=_FORMAT_HINT)
        return
    _check_keys(problems, (), doc, _KEYS, _REQUIRED_KEYS)
    if problems:
        return
    if doc["apiVersion"] != "drengine/v1":
        problems.add(("apiVersion",), "expected drengine/v1")
    if not STEP_ID.fullmatch(doc["name"]):
        problems.add(("name",), "expected a short name of small letters, digits and hyphens")
    if doc["class"].lower() not in _CLASSES:
        quoted = quote_text(doc["class"])
        problems.add(
            ("class",),
            f"a campaign starts drills and tabletops or routine runs, but not the class {quoted}",
        )
    _check_times(problems, doc)
    _check_hsms(problems, doc["hsms"])


def _check_hsms(problems: Problems, hsms: Sequence[Any]) -> None:
    """Add the problems of a campaign's list of HSMs to `problems`.

    No two entries may have the same name, `source_hsm` or `target_hsm`, ignoring case.
    """
    if not 0 < len(hsms) <= MOST_HSMS:
        problems.add(("hsms",), f"a campaign has 1 to {MOST_HSMS} HSMs")
        return
    listed_by: dict[tuple[str, str], str] = {}
    for index, hsm in enumerate(hsms):
        path = ("hsms", index)
        if not isinstance(hsm, dict):
            problems.add(path, "expected an HSM: name, and its own inputs")
            continue
        _check_keys(problems, path, hsm, _HSM_KEYS, ("name",))
        name = str(hsm.get("name"))
        if not (name.strip() and name.isprintable() and len(name) <= _LONGEST_NAME):
            problems.add((*path, "name"), f"expected one line of 1 to {_LONGEST_NAME} characters")
        if "subscription" in hsm and not GUID.fullmatch(str(hsm["subscription"]).strip()):
            problems.add((*path, "subscription"), "expected its id: az account show --query id")
        inputs = hsm.get("inputs")
        if not isinstance(inputs, dict):
            inputs = {}
        must_be_unique = {
            "name": name,
            "source_hsm": inputs.get("source_hsm"),
            "target_hsm": inputs.get("target_hsm"),
        }
        for key, value in must_be_unique.items():
            identity = (key, str(value).casefold())
            other = listed_by.get(identity)
            if value and other:
                problems.add(path, f"{quote_text(str(value))} is listed twice: see {other}")
            listed_by[identity] = quote_text(name)


def _check_keys(
    problems: Problems,
    path: Path,
    doc: Mapping[str, Any],
    key_types: Mapping[str, type],
    required: Sequence[str],
) -> None:
    """Add to `problems` each missing or unknown key of a mapping, and each value of a wrong type.

    Numbers must be at least 1, except that `canary` may be 0.

    Parameters:
        path: where the mapping `doc` is in the file.
    """
    for name in required:
        if name not in doc:
            problems.add(path, f"'{name}' is missing")
    for name, value in doc.items():
        kind = key_types.get(name)
        if kind is None:
            why = f"unknown key {quote_text(name)}{did_you_mean(name, key_types)}"
            problems.add((*path, name), why, at_key=True)
        elif type(value) is not kind:
            problems.add((*path, name), f"'{name}' must be {_TYPE_NAMES[kind]}")
        elif isinstance(value, int):
            least = 0 if name == "canary" else 1
            if value < least:
                problems.add((*path, name), f"'{name}' must be {_TYPE_NAMES[kind]} from {least}")


def _check_times(problems: Problems, doc: Mapping[str, Any]) -> None:
    """Add the problems of a campaign's `from`, `until`, `hours` and `every` to `problems`."""
    times = []
    for name in ("from", "until"):
        try:
            times.append(_read_time_ms(doc, name))
        except ValueError as error:
            problems.add((name,), f"{error}")
    if len(times) == len(("from", "until")) and times[0] >= times[1]:
        problems.add(("until",), "the campaign ends before it begins")
    if not _is_hour_range(_read_hours(doc)):
        problems.add(("hours",), "expected two hours of a day in UTC, such as [6, 18] or [22, 4]")
    if "every" in doc:
        try:
            if parse_duration(doc["every"]) < HOUR_MS:
                problems.add(("every",), "a drill is repeated after an hour at the earliest")
        except ValueError:
            problems.add(("every",), "expected a duration such as 12h, 1d or 90d")


def _is_hour_range(hours: Sequence[Any]) -> bool:
    """Whether `hours` are two different hours of a day, in either order; the second may be 24."""
    if [type(hour) for hour in hours] != [int, int]:
        return False
    first, end = hours
    return first in range(24) and end in range(25) and first != end
