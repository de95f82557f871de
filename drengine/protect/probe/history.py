"""Remember what has broken a consumer's chain, until a read or an acceptance ends it. Pure.

The next daily inventory records the broken state as the normal one. So the history keeps what was
lost, and the absence of a difference from the inventory proves nothing.
"""

from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass
from typing import Final

from drengine.common.canonical_json import digest
from drengine.estate.access.chain import AccessCause, AccessChain, CauseKind, Link, LinkState
from drengine.estate.access.network import passes_firewall
from drengine.estate.access.reading import AccessReading, Firewall, key_name
from drengine.estate.access.verdict import HasKey
from drengine.estate.access.watch_memory import STATE, KnownConsumer, list_lasting_parts, remember
from drengine.estate.azure_error_codes import NO_NEW_PROTECTOR_CODES
from drengine.estate.consumers.key_problems import NO_OWN_ROLE
from drengine.estate.consumers.key_validation import NETWORK_CODES, NOT_PERMITTED
from drengine.estate.session_knowledge import RecordedHsm
from drengine.protect.probe.accepted import Accepted, find_revoked_links
from drengine.protect.probe.state import ChainHistory

_REMOVALS: Final = (CauseKind.NO_ROLE, CauseKind.ENDPOINT, CauseKind.DNS_RECORD)


def list_causes(chain: AccessChain, links: Sequence[Link]) -> list[AccessCause]:
    """Return what has broken some links of a chain."""
    broken = [chain.links[link] for link in links if chain.links[link].state is LinkState.BROKEN]
    return [cause for result in broken for cause in result.causes]


def has_difference(chain: AccessChain) -> bool:
    """Return whether the HSM's roles or network have broken the chain, or may have."""
    return bool(chain.links[Link.ROLE].causes or chain.links[Link.NETWORK].causes)


def is_only_unreachable(chain: AccessChain) -> bool:
    """Return whether a validation got no response or a 5xx, and nothing else is wrong."""
    validation = chain.access.validation
    if validation is None or validation.failure not in NETWORK_CODES or chain.access.inaccessible:
        return False
    return all(cause.link is Link.NETWORK for cause in list_causes(chain, [*Link]))


def list_unread_links(known: KnownConsumer | None) -> list[str]:
    """Return the unread parts of a consumer that a read of its state doesn't show."""
    return [part for part in known.unread if part != STATE] if known else []


def list_removed(history: ChainHistory, kind: CauseKind) -> list[str]:
    """Return the subjects of the causes of one kind that aren't known to be repaired."""
    causes = (cause_id.partition(":") for cause_id in history.get("removed", {}))
    return [subject for cause_kind, _, subject in causes if cause_kind == kind]


@dataclass(frozen=True, slots=True)
class ChainUpdate:
    """Applies what one probe has read of a consumer to its history.

    Attributes:
        restored: the ids of the removed endpoints and DNS records that were read as present.
    """

    reading: AccessReading
    chain: AccessChain
    history: ChainHistory
    restored: Collection[str]
    accepted: Accepted

    def record_validation(self) -> None:
        """Record the consumer's key validation, if it was asked for one."""
        validation = self.chain.access.validation
        if self._revoked_links:
            self.history["has_failed"] = False
        if validation is None:
            return
        self.history["asked_ms"] = self.reading.read_ms
        self.history["why_untested"] = validation.why_untested
        never_passes = self._has_read_key or validation.why_untested == NOT_PERMITTED
        has_failed = self.chain.verdict.reaches_key is HasKey.NO
        if has_failed or self.chain.access.has_validated() or never_passes:
            self.history["has_failed"] = has_failed

    def remember(self, before: KnownConsumer | None) -> KnownConsumer:
        """Return the watchers' memory of the consumer, once its history is up to date."""
        chain, now_ms = self.chain, self.reading.read_ms
        failed_links = self.list_failed_reads()
        is_intact = self.history.get("intact_ms") == now_ms
        ok_ms = {
            link.value: now_ms
            for link, result in chain.links.items()
            if is_intact or (result.state is LinkState.OK and link not in failed_links)
        }
        read = list_lasting_parts(chain)
        # Nothing more can be read of a link that is gone.
        failed = [
            link.value
            for link in failed_links.difference(self._revoked_links)
            if chain.links[link].state is not LinkState.BROKEN
        ]
        if chain.access.unread:
            read, failed, ok_ms = [], [STATE], {}
        elif chain.access.has_validated():
            # That proves the links, but not that the next nine probes can read them.
            read, failed = [STATE], list_unread_links(before)
        return remember(before, chain.consumer, read=read, failed=failed, ok_ms=ok_ms)

    def record_removals(self) -> None:
        """Add the roles, endpoints and DNS records that are gone, and drop those that are back."""
        removed = {
            cause_id: problem
            for cause_id, problem in self.history.get("removed", {}).items()
            if not self._is_back(cause_id)
        }
        for link in (Link.NETWORK, Link.ROLE):
            for cause in self.chain.links[link].causes:
                if cause.kind in _REMOVALS and not (cause.is_past or self._is_excused(cause.id)):
                    removed[cause.id] = cause.problem
        self.history["removed"] = removed

    def record_loss(self) -> None:
        """Record that the consumer lacks its key, with the settings under which it had it."""
        history = self.history
        if not history.get("lacks_key"):
            history["groups"] = self._list_recorded_groups()
            history["firewall"] = _checksum(self.reading.recorded.firewall)
        broken = {cause.link.value for cause in list_causes(self.chain, [*Link])}
        history["broken_links"] = sorted(broken.union(self.list_open_links()))
        # A loss that has had a deadline keeps it.
        has_deadline = history.get("lacks_key") and not history.get("is_unreachable")
        history["is_unreachable"] = is_only_unreachable(self.chain) and not has_deadline
        history["lacks_key"] = True

    def record_no_loss(self) -> None:
        """Record that no earlier loss lasts, and whether the chain was proved intact."""
        self.history.update({"lacks_key": False, "broken_links": [], "is_unreachable": False})
        has_doubt = has_difference(self.chain) or self.history.get("removed")
        if self.chain.verdict.lacks_key or self.chain.causes or has_doubt:
            return
        if not (self.list_failed_reads() or self._revoked_links):
            self.history["intact_ms"] = self.reading.read_ms
            if self.chain.access.has_validated():
                self.history["validated_ms"] = self.reading.read_ms

    def list_open_links(self) -> list[Link]:
        """Return the links that were broken, and aren't known to be repaired."""
        links = map(Link, self.history.get("broken_links", ()))
        return [link for link in links if not self._is_repaired(link)]

    def list_failed_reads(self) -> set[Link]:
        """Return the links that this probe wanted to read, and couldn't."""
        reading, chain = self.reading, self.chain
        lacks_roles = reading.roles.unread or reading.roles_on(self._key).unsure
        has_failed = {
            Link.IDENTITY: chain.links[Link.IDENTITY].state is LinkState.UNREAD,
            Link.NETWORK: isinstance(reading.hsm, RecordedHsm),
            Link.ROLE: bool(lacks_roles) and chain.links[Link.ROLE].state is LinkState.UNREAD,
            Link.KEY: reading.find_key(chain.access.key_in_use).operations is None,
        }
        return {
            link for link in has_failed if has_failed[link] and not chain.access.has_validated()
        }

    @property
    def _key(self) -> str:
        return key_name(self.chain.access.key_in_use)

    @property
    def _revoked_links(self) -> Collection[Link]:
        return find_revoked_links(self.chain.access, self.accepted)

    @property
    def _has_read_key(self) -> bool:
        validation = self.chain.access.validation
        return validation is not None and validation.code in NO_NEW_PROTECTOR_CODES

    def _is_repaired(self, link: Link) -> bool:
        if link in self._revoked_links:
            return True
        if link in self.list_failed_reads():
            return False
        if self.chain.links[link].state is not LinkState.UNREAD:
            return self.chain.links[link].state is LinkState.OK
        if link is Link.ROLE:
            return self._is_accepted_member() or self._have_groups_their_role()
        return link is Link.NETWORK and (self._has_read_key or self._is_network_restored())

    def _is_back(self, cause_id: str) -> bool:
        kind, _, subject = cause_id.partition(":")
        link = Link.ROLE if kind == CauseKind.NO_ROLE else Link.NETWORK
        if link is Link.ROLE and self._is_repaired(link):
            return True
        is_ok = self.chain.links[link].state is LinkState.OK
        return is_ok or subject in self.restored or self._is_excused(cause_id)

    def _is_excused(self, cause_id: str) -> bool:
        """Whether the consumer is known, or an operator has stated, not to need what is gone."""
        kind, _, subject = cause_id.partition(":")
        if kind == CauseKind.NO_ROLE:
            return self._is_accepted_member()
        return self._has_read_key or subject in self.accepted.get("removed", ())

    def _is_accepted_member(self) -> bool:
        """Whether an operator has stated that a group gives it access, and one still may."""
        is_accepted = self.chain.access.principal.lower() in self.accepted.get("group_members", ())
        return is_accepted and self.chain.links[Link.ROLE].evidence == NO_OWN_ROLE

    def _list_recorded_groups(self) -> list[str]:
        """Return the groups that may have given it its role; none if it had a role of its own."""
        had_role = self.reading.roles_on(self._key, recorded=True).find_users(self.chain.consumer)
        if self.chain.access.principal.lower() in had_role:
            return []
        return sorted(had_role - self.reading.known_identities)

    def _have_groups_their_role(self) -> bool:
        groups = self.history.get("groups", self._list_recorded_groups())
        with_role = self.reading.roles_on(self._key).find_users(self.chain.consumer)
        return bool(groups) and with_role.issuperset(groups)

    def _is_network_restored(self) -> bool:
        hsm = self.reading.hsm
        lacks_path = any(
            list_removed(self.history, kind) for kind in (CauseKind.ENDPOINT, CauseKind.DNS_RECORD)
        )
        if hsm is None or lacks_path:
            return False
        firewall = Firewall.of({"network": hsm.network, "public_access": hsm.public_access})
        before = self.history.get("firewall", _checksum(self.reading.recorded.firewall))
        return bool(passes_firewall(self.chain.consumer, hsm)) or _checksum(firewall) == before


def _checksum(firewall: Firewall | None) -> str:
    if firewall is None:
        return ""
    return digest({**asdict(firewall), "addresses": sorted(firewall.addresses)})[:12]
