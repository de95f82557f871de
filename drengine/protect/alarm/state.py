"""Hold what one run of the alarm leaves for the next. It has no address and no secret."""

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Final

from drengine.common.canonical_json import JsonObject, as_record
from drengine.estate.access.watch_memory import KnownConsumer
from drengine.estate.consumers.kinds import kind_of
from drengine.present.known import KnownStore
from drengine.present.outages import OutageKind
from drengine.protect.incidents import UNREAD, AlarmIncident, Harm, IncidentLog
from drengine.protect.probe.state import ProbeStatus, RunStamp

UNRECORDED_CAUSE: Final = "?"
"""Stands for a reported cause that a converted state doesn't name."""


@dataclass(frozen=True, slots=True)
class JobIdentity:
    """Shows whether a state is that of the same job with other addresses, or of another tenant.

    Attributes:
        scope: a digest of its options, without the addresses.
        configured_tenant: its `AZURE_TENANT_ID`, which is known before the sign-in.
        notifies: whether it has an address.
    """

    scope: str = ""
    configured_tenant: str = ""
    notifies: bool = False


@dataclass(frozen=True, slots=True)
class AlarmMessage:
    """A message that hasn't reached every address yet.

    Attributes:
        subject: the name of its incident.
        key: makes its id, which stays the same when it is sent again.
        sent_to: a hash of each address that has it.
        alerts: the numbers of the alerts that it opens or closes.
        tenant: that of its incident's key.
    """

    subject: str
    status: ProbeStatus
    key: str
    headline: str
    lines: tuple[str, ...]
    sent_to: tuple[str, ...] = ()
    alerts: tuple[int, ...] = (1,)
    is_repeat: bool = False
    tenant: str = ""


@dataclass(frozen=True, slots=True)
class AlarmState:
    """What the earlier runs of one scope have seen and reported. Consumers' ids are in lower case.

    Attributes:
        stores: a host name -> where that HSM or vault was last seen.
        deadlines_ms: the name of an open incident -> its earliest auto-heal deadline.
        acceptances: each id of `--ignore` that has been applied -> the harms that it still accepts.
        accepted: the consumers that a converted state has accepted, until they are read again.
        lost_primaries: the instances that were the silent primary of an outage, until then, too.
        scopes_ms: when the encryption scopes of all storage accounts were last listed.
        read_ms: when the last scan began that has read anything.
        tenant: the id of the tenant that it has read.
        forgotten: the consumers that `--forget` has dropped, until their incidents have ended.
    """

    known: dict[str, KnownConsumer] = field(default_factory=dict)
    stores: dict[str, KnownStore] = field(default_factory=dict)
    log: IncidentLog = field(default_factory=IncidentLog)
    deadlines_ms: dict[str, int] = field(default_factory=dict)
    acceptances: dict[str, tuple[Harm, ...]] = field(default_factory=dict)
    accepted: tuple[str, ...] = ()
    lost_primaries: tuple[str, ...] = ()
    unsent: tuple[AlarmMessage, ...] = ()
    scopes_ms: int = 0
    read_ms: int = 0
    tenant: str = ""
    forgotten: tuple[str, ...] = ()
    job: JobIdentity = field(default_factory=JobIdentity)
    stamp: RunStamp = field(default_factory=RunStamp)

    @property
    def spent(self) -> list[str]:
        """The ids of `--ignore` whose outage has ended, so that they accept no later one."""
        return [name for name, harms in self.acceptances.items() if not harms]

    def auto_heals(self, incident: AlarmIncident) -> bool:
        """Return whether an incident still affects a consumer that has an auto-heal deadline."""
        consumers = (self.known.get(harm.consumer) for harm in incident.harms)
        return any(row is None or kind_of(row.type).auto_heals for row in consumers)

    def forget(self, consumers: Collection[str]) -> AlarmState:
        """Return the state without some consumers. The next scan then ends their incidents."""
        known = {name: row for name, row in self.known.items() if name not in consumers}
        return replace(self, known=known, forgotten=(*self.forgotten, *consumers))

    def hand_over(self, job: JobIdentity) -> AlarmState:
        """Return what a job with other addresses starts from.

        Those may lead to the same pager, which needs the all-clears; or to another one, which needs
        the alarms. A run without addresses has reported nothing.
        """
        if job.notifies and self.job.notifies:
            return replace(self, log=self.log.distrust(), stamp=RunStamp())
        return AlarmState(self.known, self.stores, tenant=self.tenant)

    def distrust(self) -> AlarmState:
        """Return what counts of a stale state. An outage may have ended, and begun again."""
        acceptances: dict[str, tuple[Harm, ...]] = dict.fromkeys(self.spent, ())
        return replace(self, log=self.log.distrust(), acceptances=acceptances, accepted=())


@dataclass(frozen=True, slots=True)
class _EarlierReports:
    """The earlier format of the open alarms: by store or group, and without their causes."""

    reported: dict[str, dict[str, OutageKind]]
    unknown: tuple[str, ...] = ()
    spent: tuple[str, ...] = ()


def parse_state(document: JsonObject) -> AlarmState:
    """Return the state in a file of this or an earlier release; raise `ValueError` if damaged."""
    state = as_record(document, AlarmState)
    if "reported" not in document:
        return state
    earlier = as_record(document, _EarlierReports)
    harms = {UNREAD: [Harm(consumer) for consumer in earlier.unknown]}
    for subject, kinds in earlier.reported.items():
        for consumer, kind in kinds.items():
            harms.setdefault(f"{subject}/{kind}", []).append(Harm(consumer, UNRECORDED_CAUSE))
    incidents = {
        name: AlarmIncident(tuple(own), tuple(harm.consumer for harm in own))
        for name, own in harms.items()
        if own
    }

    def name_incident(subject: str) -> str:
        kinds = earlier.reported.get(subject, {}).values()
        return f"{subject}/{min(kinds, default=OutageKind.NO_KEY)}" if subject else UNREAD

    return replace(
        state,
        log=IncidentLog(incidents, is_complete=True),
        acceptances=dict.fromkeys(earlier.spent, ()),
        unsent=tuple(replace(row, subject=name_incident(row.subject)) for row in state.unsent),
    )
