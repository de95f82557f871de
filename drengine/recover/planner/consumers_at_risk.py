"""Decide which consumers a recovery option leaves without a key, and how certain that is. Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import astuple, dataclass, replace

from drengine.actions.consumers.find import key_on
from drengine.actions.key_use.keys_in_use import name_user
from drengine.actions.rules.regions import EXCLUDED_REGIONS
from drengine.common.addresses import NamedKeyStore
from drengine.common.azure_ids import region_key
from drengine.estate.access.chain import AccessChain, Link
from drengine.estate.access.verdict import HasKey
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.kinds import (
    MYSQL_SERVER,
    SWITCHED,
    Switch,
    is_mention,
    is_revalidated,
    kind_of,
    lacks_hsm_in_region,
)
from drengine.estate.consumers.named_servers import title_of
from drengine.estate.inventory import HsmEntry
from drengine.recover.planner.options import (
    FAIL_OVER,
    TRIAGE,
    AzureState,
    LostHsm,
    RecoveryOption,
    list_unread_links,
)


@dataclass(frozen=True, slots=True)
class Regions:
    """The regions that the HSM will have after a recovery option.

    Attributes:
        first: the region that it has during the recovery; empty if that isn't known yet.
        later: the second region, which `mhsm-protect-again` adds; empty if there is none.
        lost: the region that was lost with the HSM, if any.
    """

    first: str = ""
    later: str = ""
    lost: str = ""

    def excludes(self, consumer: Consumer) -> bool:
        """Return whether a consumer needs its key in a region that the HSM will never have."""
        return bool(self.first) and lacks_hsm_in_region(consumer, [self.first, self.later])

    def delays(self, consumer: Consumer) -> bool:
        """Return whether a consumer needs its key in a region other than the HSM's first one."""
        return bool(self.first) and lacks_hsm_in_region(consumer, [self.first])


@dataclass(frozen=True, slots=True)
class ConsumersAtRisk:
    """The consumers that don't, or may not, get their key. Each is named with its kind.

    Attributes:
        certain: they need a key version that the option lacks, the old address, or another region,
            or they are in a region that is lost.
        probable: Azure is reported to have refused a new address for a resource of their kind.
        unconfirmed: no public source says whether they accept a new address.
        delayed: they have no key until the second region is added.
        stopped: managed instances that are stopped, so that the run leaves them to a manual task.
        postponed: only the follow-up run switches or revalidates them, because the plan doesn't
            have the input `switch_consumers`.
        manual: they may need a switch or a revalidation that no run does.
        scripted: those in `unconfirmed` that are SQL Servers on machines, which people switch.
        written_off: managed instances that were declared lost, and that no option recovers.
        unreachable: they are in that one of the HSM's two regions which is down.
        needing_people: a triage helps them only after people have repaired a link.
        unexplained: they lack their key, and the cause may be in a link that couldn't be read.
    """

    certain: Sequence[str] = ()
    probable: Sequence[str] = ()
    unconfirmed: Sequence[str] = ()
    delayed: Sequence[str] = ()
    stopped: Sequence[str] = ()
    postponed: Sequence[str] = ()
    manual: Sequence[str] = ()
    scripted: Sequence[str] = ()
    written_off: Sequence[str] = ()
    unreachable: Sequence[str] = ()
    needing_people: Sequence[str] = ()
    unexplained: Sequence[str] = ()

    @property
    def is_empty(self) -> bool:
        """Whether the run gives every consumer its key."""
        return not any(astuple(self))

    @property
    def stranded(self) -> list[str]:
        """The consumers that are expected to stay without a key permanently."""
        return [*self.certain, *self.probable]

    @property
    def uncertain(self) -> list[str]:
        """The consumers that may stay without a key."""
        return [*self.probable, *self.unconfirmed]


def regions_of(option: RecoveryOption, lost: LostHsm, recorded: HsmEntry, location: str) -> Regions:
    """Return the regions that the HSM will have after a recovery option.

    It gets a second region only if the lost HSM had one, and Azure can extend an HSM to it.

    Parameters:
        recorded: the lost HSM, as its inventory has it.
        location: the region that the user has named for a new HSM, if any.
    """
    primary = region_key(str(recorded.get("location") or ""))
    if option.uses_standby and lost.standby:
        first = region_key(lost.standby.location)
    elif location:
        first = region_key(location)
    # An HSM that Azure still lists is lost with its region, so a new one goes elsewhere.
    elif lost.listed:
        first = lost.next_region
    else:
        first = primary
    extra_regions = [region_key(str(region)) for region in recorded.get("regions") or ()]
    lost_region = region_key(lost.listed.location) if lost.listed else ""
    if not extra_regions:
        return Regions(first, lost=lost_region)
    impossible = (first, lost_region, *EXCLUDED_REGIONS)
    remaining = (region for region in (*extra_regions, primary) if region not in impossible)
    return Regions(first, later=next(remaining, ""), lost=lost_region)


def label_of(consumer: Consumer) -> str:
    """Return a consumer's name with its kind, as the lists of `ConsumersAtRisk` have it."""
    return f"{consumer.name} ({kind_of(consumer.type).title})"


def consumers_at_risk(
    option: RecoveryOption,
    lost: NamedKeyStore,
    regions: Regions,
    consumers: Iterable[Consumer],
    applications: Sequence[str] = (),
) -> ConsumersAtRisk:
    """Return the consumers that a recovery option leaves, or may leave, without a key.

    Parameters:
        consumers: the lost HSM's consumers, except managed instances (see the rule `late-key`).
        applications: the applications that `drengine.yaml` names.
    """
    certain = [str(key) for key in option.coverage.missing]
    if option.keeps_hsm:
        return ConsumersAtRisk(certain)
    production = lost if option.keeps_name else replace(lost, name=f"successor-of-{lost.name}")

    def has_key(consumer: Consumer, *, is_switched: bool) -> bool:
        """Return whether a consumer would have its key, with the new address or its old one."""
        uri = key_on(consumer.key_uri, production.host) if is_switched else consumer.key_uri
        # A backup and a standby have the role assignments, too.
        return production.holds(uri) and not regions.excludes(consumer)

    lacking_version = {key.user for key in option.coverage.missing}
    probable, unconfirmed, delayed = [], [], []
    for consumer in sorted(consumers, key=lambda consumer: consumer.name):
        kind = kind_of(consumer.type)
        if name_user(consumer.type, consumer.name) in lacking_version:
            continue
        label = label_of(consumer)
        if regions.lost and consumer.location == regions.lost:
            certain.append(label)  # no request reaches it
            continue
        # At best Azure accepts every switch that isn't known to fail; at worst only those that
        # are expected to work.
        has_key_at_best = has_key(consumer, is_switched=kind.switch is not Switch.NO)
        has_key_at_worst = has_key(consumer, is_switched=kind.switch.is_expected)
        if not has_key_at_best:
            certain.append(label)
        elif not has_key_at_worst and kind.was_refused:
            probable.append(label)
        elif not has_key_at_worst:
            unconfirmed.append(label)
        if has_key_at_best and regions.delays(consumer):
            delayed.append(label)
    if not option.keeps_name:
        # The key URIs in applications can't be checked, and a new name changes the address.
        unconfirmed += applications
    return ConsumersAtRisk(certain, probable, unconfirmed, delayed)


def with_unplanned(
    at_risk: ConsumersAtRisk,
    option: RecoveryOption,
    azure: AzureState,
    consumers: Iterable[Consumer],
    *,
    switches_consumers: bool,
) -> ConsumersAtRisk:
    """Add the consumers that may need a switch or a revalidation which the option's plan lacks.

    Parameters:
        switches_consumers: the value of the plan's input `switch_consumers`.
    """
    has_step = switches_consumers or option.uses_standby  # a takeover always switches consumers
    # A run that brings the keys back to their address revalidates them, with or without that input.
    keeps_address = option.keeps_hsm or option.keeps_name
    revalidates = keeps_address and (has_step or option.runbook != FAIL_OVER)
    lacking_version = {key.user for key in option.coverage.missing}
    answers = {chain.consumer.id.lower(): _answer_of(chain) for chain in azure.diagnosis.chains}
    postponed, manual = [], []
    for consumer in sorted(consumers, key=lambda consumer: consumer.name):
        label = label_of(consumer)
        user = f"{kind_of(consumer.type).singular} {consumer.name}"
        if user in lacking_version or label in at_risk.certain:
            continue
        answer = answers.get(consumer.id.lower(), HasKey.UNKNOWN)
        if option.runbook == TRIAGE and answer is HasKey.UNKNOWN:
            manual.append(label)
        elif not _needs_request(consumer, option, answer) or (
            revalidates and is_revalidated(consumer)
        ):
            continue
        elif consumer.type in SWITCHED and not has_step:
            postponed.append(label)
        elif consumer.type not in SWITCHED and label not in at_risk.uncertain:
            manual.append(label)
    if option.runbook == TRIAGE:
        manual += azure.users.applications
        unbroken = (chain for chain in azure.diagnosis.affected if not chain.causes)
        unexplained = [chain.consumer.name for chain in unbroken if list_unread_links(chain)]
        at_risk = replace(
            at_risk,
            needing_people=[consumer.name for consumer in azure.needing_people],
            unexplained=unexplained if azure.diagnosis.affected else azure.in_doubt,
        )
    servers = map(title_of, azure.users.sql_servers)
    scripted = [title for title in servers if title in at_risk.unconfirmed]
    return replace(at_risk, postponed=postponed, manual=manual, scripted=scripted)


def _answer_of(chain: AccessChain) -> HasKey:
    """Whether a consumer has its key; unknown for a resource that may never have had it."""
    if is_mention(chain.consumer) and Link.ROLE in list_unread_links(chain):
        return HasKey.UNKNOWN
    return chain.verdict.answer


def _needs_request(consumer: Consumer, option: RecoveryOption, has_key: HasKey) -> bool:
    """Whether a consumer may need a switch or a revalidation once the option has restored keys."""
    if option.only_fails_over:
        return False  # the HSM was never down
    if not (option.keeps_hsm or option.keeps_name):
        return True
    if option.runbook == TRIAGE and has_key is HasKey.YES:
        return False
    return is_revalidated(consumer) or consumer.type == MYSQL_SERVER
