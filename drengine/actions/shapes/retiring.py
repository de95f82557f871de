"""Declare the key versions that a plan retires: `key.retiring`."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from drengine.estate.hsm.key_properties import KeyReplacement
from drengine.estate.inventory import LineageEntry


class RetiringVersion(TypedDict):
    """A version to retire. `created` is in seconds since 1970."""

    version: str
    enabled: bool
    created: int | None


class KeyLink(TypedDict):
    """The key row through which a managed instance has a version linked.

    Attributes:
        instance: the resource id of the instance.
        name: the name of the row.
    """

    instance: str
    name: str
    uri: str
    thumbprint: str


class RetiringOnStandby(TypedDict):
    """A standby HSM and, for a compromised key, what is retired on it.

    Attributes:
        in_use: it isn't tagged as ready, as after a takeover. Nothing is retired on it then.
        rows: the links to its retiring versions.
    """

    name: str
    resource_group: str
    in_use: bool
    versions: list[str]
    newest: str
    rows: list[KeyLink]


class Outage(TypedDict):
    """The databases of an instance (its id) that are inaccessible for lack of one key (its URI)."""

    instance: str
    key: str
    databases: Sequence[str]


class PlannedRetirement(TypedDict):
    """The versions of a key to retire, and the instances that have them linked.

    Attributes:
        whole: whether the key itself is retired, and not only versions of it.
        newest, validity_seconds, operations: the id, validity and permitted operations of the
            key's newest version.
        rows: the links to the retiring versions.
        linked: the names of the instances that have such a link.
        instances: the resource ids of all running instances that use the HSM.
        unknown_standbys: name -> error, for the unreadable HSMs that may be standbys.
        lineage: the HSM's predecessors, if it has any.
        replacement: for a compromised key, its new version and the versions in use.
        unrelated_outages: for a compromised key, the databases that already lack another key.
    """

    hsm: str
    key: str
    whole: bool
    newest: str
    validity_seconds: NotRequired[int | None]
    operations: NotRequired[Sequence[str]]
    versions: list[RetiringVersion]
    rows: list[KeyLink]
    instances: list[str]
    linked: list[str]
    standbys: NotRequired[list[RetiringOnStandby]]
    unknown_standbys: NotRequired[dict[str, str]]
    lineage: NotRequired[LineageEntry]
    replacement: NotRequired[KeyReplacement]
    unrelated_outages: NotRequired[list[Outage]]
