"""Judge what a `recover` that people have approved prints, by the lab at that moment. Pure.

A result may count, and need not: the partner of a group's member, a consumer in a lost region, and
one that also needs a key of another store.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from campaigns.harm import Harm
from campaigns.walks.state import ConsumerState, LabState

_RUN = re.compile(r"\br-[0-9a-f]{12}\b")
_HEADLINE = re.compile(r"INCIDENT LAB (?:r-\w+ )?((?:partly |not )?recovered)\b")
_CONSUMERS = re.compile(r"(\d+) of (\d+) consumers? (has|have|\w+ known to have) (?:their|its) key")
_DATABASES = re.compile(r"(\d+) of (\d+) (managed instance|SQL) databases? online")
_CAN_WRITE = re.compile(r"applications can write to ([\w-]+)")


class Printed(NamedTuple):
    """What a command has printed since its last pause, and the lab at this one."""

    text: str
    state: LabState


@dataclass(frozen=True)
class _Scope:
    """The consumers that a result must count, and all that it may count."""

    required: Sequence[ConsumerState]
    allowed: Sequence[ConsumerState]
    state: LabState

    def works(self, consumer: ConsumerState) -> bool:
        return not (self.state.is_down(consumer) or self.state.has_silent_store(consumer))


def false_results(
    parts: Sequence[Printed], subjects: Mapping[str, str], before: LabState
) -> Iterator[str]:
    """Yield each false statement.

    Parameters:
        subjects: a run's id -> its vault or failover group. Any other result is about the HSM.
        before: the lab before any event, when no group was lost and no consumer switched.
    """
    for printed, after in parts:
        text = " ".join(printed.split())
        for name in _CAN_WRITE.findall(text):
            if why := _why_unwritable(name, after):
                yield Harm.NO_ALARM.of(
                    f"recover says that applications can write to {name}, but {why}"
                )
        headlines = list(_HEADLINE.finditer(text))
        ends = [*(headline.start() for headline in headlines[1:]), len(text)]
        for headline, end in zip(headlines, ends, strict=False):
            run = "".join(_RUN.findall(headline[0]))
            scope = _find_scope(subjects.get(run, ""), before, after)
            result = text[headline.end() : end]
            if headline[1] == "recovered":
                yield from _false_headline(scope)
            yield from _false_consumer_count(result, scope)
            yield from _false_database_count(result, scope)


def _why_unwritable(name: str, state: LabState) -> str:
    instance = state.find(name)
    if name not in {group.primary for group in state.groups}:
        return "it isn't the primary"
    if instance.is_silent:
        return "it doesn't respond"
    if instance.lacks_key or instance.is_inaccessible:
        return "it lacks its key"
    return ""


def _find_scope(subject: str, before: LabState, after: LabState) -> _Scope:
    stores = {subject} if subject else after.hsms
    names = {
        row.name for state in (before, after) for row in state.consumers if row.stores & stores
    }
    own = {row.name for row in after.consumers if row.stores and row.stores <= stores}
    for group in (*before.groups, *after.groups):
        if group.name == subject:
            own = {group.primary for group in after.groups}
        if group.name == subject or names & {group.primary, group.secondary}:
            names |= {group.primary, group.secondary}
    required = [row for row in map(after.find, sorted(own)) if not row.is_silent]
    return _Scope(required, list(map(after.find, sorted(names | own))), after)


@Harm.NO_ALARM.judge
def _false_headline(scope: _Scope) -> Iterator[str]:
    for consumer in scope.required:
        if consumer.lacks_key:
            yield f"recover says 'recovered', but {consumer.name} lacks its key"
        for database in scope.state.list_left_behind(consumer):
            yield f"recover says 'recovered', but {database} hasn't arrived on {consumer.name}"


def _false_consumer_count(result: str, scope: _Scope) -> Iterator[str]:
    lacking = [row.name for row in scope.required if row.lacks_key]
    with_key = [row.name for row in scope.allowed if not (row.lacks_key or row.is_silent)]
    in_doubt = [row.name for row in scope.allowed if not scope.works(row)]
    for match in _CONSUMERS.finditer(result):
        shown, total = int(match[1]), int(match[2])
        is_certain = "known" not in match[3]
        if shown > len(with_key) or total - shown < len(lacking):
            yield f"recover says '{match[0]}', but {with_key} have it, and {lacking} lack it"
        elif not len(scope.required) <= total <= len(scope.allowed):
            names = [row.name for row in scope.required]
            yield f"recover says '{match[0]}', but the consumers are {names}"
        elif is_certain and total - shown > len(in_doubt):
            yield f"recover says '{match[0]}', but only {in_doubt} don't work"


def _list_missing(consumer: ConsumerState, state: LabState) -> list[str]:
    """A secondary database that is only seeding counts once its primary is lost."""
    inaccessible = consumer.offline if consumer.is_inaccessible else ()
    return sorted({*inaccessible, *state.list_left_behind(consumer)})


def _false_database_count(result: str, scope: _Scope) -> Iterator[str]:
    for match in _DATABASES.finditer(result):
        shown, total = int(match[1]), int(match[2])
        required, allowed = (
            [row for row in rows if row.is_instance or match[3] == "SQL"]
            for rows in (scope.required, scope.allowed)
        )
        online = sum(len(row.databases - row.offline) for row in allowed if not row.is_silent)
        down = [
            f"{row.name}/{database}"
            for row in required
            for database in _list_missing(row, scope.state)
        ]
        most = sum(len(row.databases) for row in allowed)
        if shown > online or total - shown < len(down) or total > most:
            yield f"recover says '{match[0]}', but {online} of {most} are, and not {down}"
