"""Find the consumers that an earlier recovery left on a lost HSM, and say how to switch them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from drengine.actions.key_use.key_users import find_users
from drengine.azure.ports import Cloud
from drengine.model.addresses import NamedHsm
from drengine.model.cloud import Consumer, Instance
from drengine.model.consumers import MANAGED_INSTANCE, kind_of
from drengine.model.findings import format_names
from drengine.model.inventory import Inventory
from drengine.model.plan import CloudIdentity
from drengine.model.runbook import RunClass
from drengine.shell import command


@dataclass(frozen=True, slots=True)
class Stranded:
    """The resources that still use a lost predecessor's keys. Recovering its successor won't help.

    Attributes:
        hsm: the name of the predecessor.
        unread: the reasons of the reads that failed during the search.
        stopped: managed instances that are stopped. They cause no outage, so they are only listed.
    """

    hsm: str
    instances: Sequence[Instance] = ()
    consumers: Sequence[Consumer] = ()
    unread: Sequence[str] = ()
    stopped: Sequence[Instance] = ()

    @property
    def ids(self) -> set[str]:
        """The resource ids of the instances and consumers, in lower case."""
        instances = {instance.id.lower() for instance in self.instances}
        return instances | {consumer.id.lower() for consumer in self.consumers}

    @property
    def labels(self) -> list[str]:
        """The name of each instance and consumer, with its kind."""
        users = [(instance.name, MANAGED_INSTANCE) for instance in self.instances]
        users += [(consumer.name, consumer.type) for consumer in self.consumers]
        return [f"{name} ({kind_of(kind).title})" for name, kind in sorted(users)]


async def find_stranded(
    cloud: Cloud,
    where: CloudIdentity,
    predecessor: str,
    inventory: Inventory,
    written_off: Sequence[str],
) -> Stranded:
    """Find the resources that still use a predecessor's keys.

    Only the session's subscription and those in the successor's `inventory` are searched; with an
    empty one, all are. The instances in `written_off` are lost, and aren't read.
    """
    hsm = NamedHsm(predecessor, where.hsm_suffix)
    users = await find_users(
        cloud, where, predecessor, inventory=inventory, quick=True, skipped=written_off
    )
    users = users.protected_by_hsm()
    instances = [with_keys.instance for with_keys in users.instances]
    consumers = [consumer for consumer in users.consumers if hsm.holds(consumer.key_uri)]
    stopped_instances = [stopped.instance for stopped in users.stopped]
    return Stranded(predecessor, instances, consumers, users.unread, stopped_instances)


def advise_switch(
    stranded: Stranded, target: str, resource_group: str, run_class: RunClass
) -> Iterator[str]:
    """Yield advice with the `plan` commands that switch resources from a lost HSM to `target`.

    There is one sentence for the managed instances and one for the other consumers, if any.
    """
    inputs = [
        *("--input", f"source_hsm={stranded.hsm}"),
        *("--input", f"target_hsm={target}"),
        *("--input", f"resource_group={resource_group}"),
    ]
    instances = [instance.name for instance in stranded.instances]
    consumers = [consumer.name for consumer in stranded.consumers]
    for names, template in (
        (instances, "drengine plan sqlmi-repoint --class {} {} --out instances.json"),
        (consumers, "drengine plan consumers-repoint --class {} {} --out consumers.json"),
    ):
        if names:
            yield (
                f"{format_names(sorted(names))}: still on the lost HSM {stranded.hsm}. To plan the"
                " switch:"
                f" {command(template, run_class, inputs)}"
            )
