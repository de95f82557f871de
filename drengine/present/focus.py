"""Say how the outages of a tenant relate to the key store that `recover` works on. Pure."""

from dataclasses import dataclass, replace

from drengine.present.outages import KeyStoreName, TenantOutage, list_outages
from drengine.present.reading import TenantReading, list_further_keys


@dataclass(frozen=True, slots=True)
class Focus:
    """What a command is about.

    Attributes:
        stores: those whose recovery it offers, continues or reports; empty until that is known.
        groups: the names of the failover groups whose failover it offers or continues.
        busy: the stores of a run that it only cleans up after, which ends no outage.
        named: the stores of its kit and its options. Without any, no outage is elsewhere.
        revoked: the lower-case ids of the consumers whose revocation was accepted.
        written_off: the lower-case names of the instances that were declared lost.
        replaced: the lower-case ids of an old instance, and of the one that a geo-restore has
            moved its databases to. The old one has no outage as long as the new one exists.
    """

    stores: frozenset[KeyStoreName] = frozenset()
    groups: frozenset[str] = frozenset()
    busy: frozenset[KeyStoreName] = frozenset()
    named: frozenset[KeyStoreName] = frozenset()
    revoked: frozenset[str] = frozenset()
    written_off: frozenset[str] = frozenset()
    replaced: frozenset[tuple[str, str]] = frozenset()

    def covers(self, outage: TenantOutage) -> bool:
        """Whether the command is working on an outage."""
        if outage.group:
            return outage.name in self.groups
        return outage.store in self.stores and not self.groups

    def list_outages(self, tenant: TenantReading) -> list[TenantOutage]:
        """Return the outages, with those that are elsewhere marked, and last.

        Two copies of a database are left out, because no recovery ends that.
        """
        ids = {user.consumer.id.lower() for user in tenant.users}
        lost = {user_id for user_id in ids if user_id.rpartition("/")[2] in self.written_off}
        replaced = {old for old, new in self.replaced if new in ids}
        outages = [
            outage
            for outage in list_outages(tenant, self.revoked, lost | replaced)
            if not (outage.copies or (outage.group and outage.group.primary.lower() in replaced))
        ]
        return self._mark_elsewhere(outages, tenant)

    def list_two_copies(self, tenant: TenantReading) -> list[TenantOutage]:
        """Return the outages that `list_outages` leaves to people, marked in the same way."""
        return self._mark_elsewhere([row for row in list_outages(tenant) if row.copies], tenant)

    def _mark_elsewhere(
        self, outages: list[TenantOutage], tenant: TenantReading
    ) -> list[TenantOutage]:
        if not self.named:
            return outages
        stores = self.named | self.stores
        own_ids = _find_resources(tenant, stores)

        def mark(outage: TenantOutage) -> TenantOutage:
            is_own = outage.store in stores or own_ids & set(map(str.lower, outage.resource_ids))
            return replace(outage, is_elsewhere=not is_own)

        return sorted(map(mark, outages), key=lambda outage: outage.is_elsewhere)


def _find_resources(tenant: TenantReading, stores: frozenset[KeyStoreName]) -> set[str]:
    """Return the lower-case ids of the consumers of some stores, and of their failover partners."""
    ids = set()
    for user in tenant.users:
        uris = (user.consumer.key_uri, *list_further_keys(user, tenant.where))
        if any(KeyStoreName.of_key(uri, tenant) in stores for uri in uris):
            ids.add(user.consumer.id.lower())
    for group in tenant.groups:
        members = {group.primary.lower(), group.secondary.lower()}
        if members & ids:
            ids |= members
    return ids
