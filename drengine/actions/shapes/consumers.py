"""Declare the consumers of a plan other than managed instances: `consumers.of`."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict


class SwitchedConsumer(TypedDict):
    """A consumer that the run switches. It becomes one child run.

    Attributes:
        name: the name of its child run: its own, with a suffix if another consumer has it too.
        type: the resource type in lower case, such as `microsoft.compute/diskencryptionsets`.
        key_uri: has no version if the resource follows the newest one.
        used_uri: the version that it uses, if `key_uri` has none and Azure reports it.
        linked: every key of the HSM that it refers to.
        keys: the name of its key, as a managed instance would link it.
        principals: the object ids of its identities, the one that uses the key first.
        state: its provisioning state.
        first: whether it is switched before the others.
        key_settings: `PATH=VALUE` of each property that has the HSM's address or belongs with it.
        auto_rotation: whether a SQL server's protector rotates; null if that is not known.
        is_revalidated: true if its kind needs a revalidation once its key is back.
        dropped: the databases that the inventory records for a SQL server, and that are gone.
    """

    id: str
    type: str
    name: str
    resource_group: str
    location: str
    subscription: str
    key_uri: str
    principals: Sequence[str]
    state: str
    first: bool
    keys: Sequence[str]
    used_uri: NotRequired[str]
    linked: NotRequired[Sequence[str]]
    key_settings: NotRequired[Sequence[str]]
    auto_rotation: NotRequired[bool | None]
    is_revalidated: NotRequired[bool]
    dropped: NotRequired[Sequence[str]]


class ManualSwitch(TypedDict):
    """A consumer that the run doesn't switch, and that needs a person.

    Attributes:
        kind: the title of its resource type.
        why: why the run doesn't switch it.
        source: the page of Microsoft's documentation on its keys.
        advice: what to do, if that is not to switch it.
    """

    id: str
    name: str
    kind: str
    why: str
    source: str
    command: str
    advice: NotRequired[str]


class PlannedConsumers(TypedDict):
    """The consumers of an HSM's keys other than managed instances, and who switches them.

    Attributes:
        switched: those that the run switches, in order.
        after_region: those that it switches after adding their region to the HSM.
        only_verified: the disk encryption sets and storage accounts that `only_sql_servers` omits.
        revalidated: those that keep their key's address, and that the run only revalidates.
        people: those that are a manual task.
        exist: whether any consumer was found. Absent if nothing was searched.
        has_disks: whether the run switches a disk encryption set.
        has_sql_servers: whether a SQL Database server, or a database with its own key, uses it.
        target_group: the resource group of the target HSM; empty if that doesn't exist yet.
        lost_region: the region whose consumers can't be switched; null if there is none.
        subscriptions: the subscriptions that were searched.
        unread: the scopes that could not be searched.
        gap_causes: the cause of each of these. Absent if there are none.
    """

    switched: list[SwitchedConsumer]
    after_region: NotRequired[list[SwitchedConsumer]]
    only_verified: NotRequired[list[SwitchedConsumer]]
    revalidated: NotRequired[list[SwitchedConsumer]]
    people: list[ManualSwitch]
    exist: NotRequired[bool]
    has_disks: NotRequired[bool]
    has_sql_servers: NotRequired[bool]
    target_group: NotRequired[str]
    lost_region: NotRequired[str | None]
    subscriptions: list[str]
    unread: list[str]
    gap_causes: NotRequired[dict[str, dict[str, str]]]
