"""Remember the causes that a triage has found, to notice later which of them are gone.

Only causes that the configuration shows count. A reason code outlasts its repair, and a key
validation is too slow to repeat throughout a wait.
"""

from dataclasses import dataclass, replace

from drengine.common.azure_ids import is_same_id
from drengine.estate.access.chain import AccessCause, CauseKind, Diagnosis, Link, LinkState
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reading import AccessReading
from drengine.estate.azure_resources import Consumer
from drengine.estate.recovery import purpose


@dataclass(frozen=True, slots=True)
class FoundCause:
    """A cause as the first reading showed it.

    Attributes:
        subject: what is broken, in words.
        consumer: one of those that it keeps from their key; reading it shows the repair.
        sent_by: the action with which a run can repair it; empty if only people can.
    """

    id: str
    link: str
    subject: str
    resource: str
    consumer: Consumer
    sent_by: str


def list_found_causes(reading: AccessReading) -> list[FoundCause]:
    """Return the causes in a reading, including the differences that may be one."""
    diagnosis = diagnose_configuration(reading)
    causes = []
    for cause in (*diagnosis.causes, *diagnosis.possible_causes):
        action = (
            purpose.RESTORES_RESOURCES[0] if cause.link is Link.NETWORK else purpose.REPAIRS_ACCESS
        )
        if cause.consumers and cause.link is not Link.KEY_STORE:
            causes.append(
                FoundCause(
                    cause.id,
                    cause.link.value,
                    name_cause(cause),
                    cause.resource,
                    cause.consumers[0],
                    action if cause.repair else "",
                )
            )
    return causes


def is_repaired(earlier: FoundCause, reading: AccessReading) -> bool | None:
    """Whether a cause is gone in a later reading; None if that reading doesn't show it."""
    own = (
        access
        for access in reading.consumers
        if is_same_id(access.resource.id, earlier.consumer.id)
    )
    chain = next(iter(diagnose_configuration(replace(reading, consumers=tuple(own))).chains), None)
    if chain is None or chain.access.unread or reading.hsm is None:
        return None
    result = chain.links[Link(earlier.link)]
    if any(cause.id == earlier.id for cause in result.causes):
        return False
    # Only a validation proves an instance's network, but its settings were read.
    has_settings = (
        earlier.link == Link.NETWORK and not result.causes and not reading.is_key_store_lost
    )
    return True if result.state is LinkState.OK or has_settings else None


def diagnose_configuration(reading: AccessReading) -> Diagnosis:
    """Diagnose a reading by its settings alone, without SQL's reason codes and validations."""
    consumers = (replace(access, inaccessible=(), validation=None) for access in reading.consumers)
    return diagnose(replace(reading, consumers=tuple(consumers)))


def name_cause(cause: AccessCause) -> str:
    """Return what a cause has broken, in words."""
    if cause.kind is CauseKind.VAULT_DELETED:
        return f"the vault {cause.subject}"
    if cause.link is Link.KEY:
        return f"the key {cause.subject}"
    if cause.link is Link.ROLE and cause.subject.endswith(":policy"):
        return f"the access policy of {cause.consumers[0].name}"
    if cause.link is Link.ROLE:
        return f"the role of {cause.consumers[0].name} on {cause.subject.partition(':')[2]}"
    if cause.link is Link.IDENTITY:
        return f"the identity of {cause.consumers[0].name}"
    if cause.kind is CauseKind.FIREWALL:
        return f"the firewall of {cause.subject}"
    kind = "DNS record" if cause.kind is CauseKind.DNS_RECORD else "private endpoint"
    return f"the {kind} {cause.subject.rpartition('/')[2]}"
