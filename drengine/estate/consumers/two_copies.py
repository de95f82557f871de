"""Find the geo-restored databases that are online beside their source. Pure.

Applications can then write to either, and nothing merges those writes. So it is an outage.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from drengine.common.azure_ids import part_of_id
from drengine.common.canonical_json import digest
from drengine.common.shell import command
from drengine.common.text import format_names
from drengine.estate.azure_resources import Database
from drengine.estate.consumers.database_status import is_online
from drengine.estate.consumers.restored_from import GEO_RESTORE, restored_from, source_name

TWO_COPIES: Final = "two-copies"
"""The kind of outage, and the rule of its findings."""

EXPLAIN_COPIES: Final = command("drengine explain {}", GEO_RESTORE)
"""The command to offer. One that drops a database could be pasted before its writes are saved."""


class RestoredDatabase(NamedTuple):
    """A database whose tag names a source. `target` and `source` are the ids of instances."""

    target: str
    name: str
    source: str
    source_name: str

    @property
    def id(self) -> str:
        """Its resource id, in lower case."""
        return f"{self.target}/databases/{self.name}".lower()


@dataclass(frozen=True, slots=True)
class TwoCopies:
    """The restored databases of one source instance that are online in both places."""

    databases: tuple[RestoredDatabase, ...]

    @property
    def source(self) -> str:
        """The id of the source instance."""
        return self.databases[0].source

    @property
    def name(self) -> str:
        """The name of the source instance."""
        return _instance_name(self.source)

    @property
    def rule(self) -> str:
        """The rule of the daily check's finding, which `--accept` takes."""
        return f"{TWO_COPIES}-{self.name}".lower()

    @property
    def incident(self) -> str:
        """The name of a watcher's incident."""
        return f"instance/{self.name}/{TWO_COPIES}".lower()

    @property
    def fingerprint(self) -> str:
        """What an acceptance is bound to, so that it covers no further database."""
        return digest(sorted(database.id for database in self.databases))[:16]

    @property
    def problem(self) -> str:
        """What is wrong, as a clause."""
        names = list(dict.fromkeys(database.source_name for database in self.databases))
        verb = "is" if len(names) == 1 else "are"
        return (
            f"{format_names(names)} {verb} online on {self.name} and, after a geo-restore, on"
            f" {self._targets}; both copies accept writes"
        )

    @property
    def advice(self) -> str:
        """What to do, in whole sentences."""
        return (
            f"If applications use {self._targets}, keep them off {self.name}. Save the writes that"
            f" only {self.name} has, and then drop those databases there, or delete the instance."
        )

    @property
    def _targets(self) -> str:
        return format_names(sorted({_instance_name(row.target) for row in self.databases}))


@dataclass(frozen=True, slots=True)
class CopiesReading:
    """What is known of the restored databases.

    Attributes:
        unread: those that may be online twice, because one of their instances wasn't read.
    """

    online_twice: tuple[TwoCopies, ...] = ()
    unread: tuple[RestoredDatabase, ...] = ()

    def is_unread(self, database_id: str) -> bool:
        """Return whether a failed read may be why a restored database isn't in `online_twice`."""
        return any(database.id == database_id for database in self.unread)

    def describe_unread(self) -> list[str]:
        """Return a clause that says what is unknown, if anything is."""
        sources = sorted({_instance_name(database.source) for database in self.unread})
        if not sources:
            return []
        text = (
            f"it isn't known whether the databases that were restored from {format_names(sources)}"
            " are online twice, because an instance can't be read"
        )
        return [text]


def list_restored(instance_id: str, databases: Iterable[Database]) -> Iterator[RestoredDatabase]:
    """Yield those of an instance's databases that were restored from another instance."""
    for database in databases:
        source = restored_from(database.tags)
        if source and source.lower() != instance_id.lower():
            old_name = source_name(database.name, database.tags)
            yield RestoredDatabase(instance_id, database.name, source, old_name)


def find_two_copies(
    restored: Iterable[RestoredDatabase],
    listed: Mapping[str, Sequence[Database]],
    partners: Collection[tuple[str, str]],
) -> CopiesReading:
    """Compare restored databases with their sources.

    Parameters:
        listed: the lower-case id of each instance that was just read -> its databases. One that is
            deleted or stopped has none.
        partners: the ids of the two instances of each failover group.
    """
    groups = [{first.lower(), second.lower()} for first, second in partners]
    by_source: dict[str, list[RestoredDatabase]] = {}
    unread = []
    for database in restored:
        target, source = database.target.lower(), database.source.lower()
        if {target, source} in groups and database.name == database.source_name:
            continue  # the group replicates one to the other, and a secondary is read-only
        states = (
            _is_online(listed.get(target), database.name),
            _is_online(listed.get(source), database.source_name),
        )
        if all(states):
            by_source.setdefault(source, []).append(database)
        elif False not in states:
            unread.append(database)
    online_twice = (TwoCopies(tuple(databases)) for databases in by_source.values())
    return CopiesReading(tuple(online_twice), tuple(unread))


def _is_online(databases: Sequence[Database] | None, name: str) -> bool | None:
    if databases is None:
        return None
    return any(row.name.lower() == name.lower() and is_online(row.status) for row in databases)


def _instance_name(instance_id: str) -> str:
    return part_of_id(instance_id, "managedInstances")
