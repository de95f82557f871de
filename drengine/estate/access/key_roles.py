"""Decide from an HSM's role assignments who may use a key, directly or through a group."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from drengine.estate.azure_resources import Consumer, RoleAssignment
from drengine.estate.consumers.key_problems import NO_OWN_ROLE
from drengine.estate.consumers.key_users import key_and_version, key_of_role
from drengine.estate.consumers.kinds import (
    KEY_CONFIRMED,
    as_consumer,
    is_mention,
    kind_of,
    shows_identity,
    uses_shared_identity,
)
from drengine.estate.hsm.roles import (
    ADMINISTRATOR,
    BUILT_IN,
    ENCRYPTING,
    WRAPPING,
    find_key_operations,
)
from drengine.estate.inventory import Inventory

FEDERATED: Final = "it uses its key through an application of another tenant"
_ASSIGNMENT_FIELDS: Final = ("name", "scope", "role", "principal")


@dataclass(frozen=True, slots=True)
class KeyRoles:
    """Who may do what with one key. Principals are in lower case.

    Attributes:
        operations: principal -> the operations that its roles allow together, such as "wrap".
        unsure: the principals with a custom role whose definition could not be read.
    """

    operations: Mapping[str, frozenset[str]]
    unsure: frozenset[str]

    @classmethod
    def of(
        cls,
        assignments: Iterable[RoleAssignment],
        key: str,
        definitions: Mapping[str, frozenset[str]],
    ) -> KeyRoles:
        """Return what the assignments allow on a key. `definitions` describes the custom roles."""
        operations: dict[str, frozenset[str]] = {}
        unsure = set()
        for assignment in assignments:
            role = assignment.role.lower()
            principal = assignment.principal.lower()
            if key_of_role(assignment) not in ("", key):
                continue
            if role in BUILT_IN:
                allowed = find_key_operations(BUILT_IN[role][1])
            elif role in definitions:
                allowed = definitions[role]
            else:
                unsure.add(principal)
                continue
            operations[principal] = operations.get(principal, frozenset()) | allowed
        return cls(operations, frozenset(unsure))

    def find_users(self, consumer: Consumer) -> set[str]:
        """Return the principals whose roles allow what this kind of consumer does with the key.

        That is to wrap and unwrap; for an AKS cluster, to encrypt and decrypt is enough, too.
        """
        encrypts = kind_of(consumer.type).encrypts
        return {
            principal
            for principal, allowed in self.operations.items()
            if allowed >= WRAPPING or (encrypts and allowed >= ENCRYPTING)
        }


@dataclass(frozen=True, slots=True)
class BeforeLoss:
    """What the inventory from before a loss records; empty if there is none.

    Attributes:
        consumers: by id in lower case.
        non_group_principals: principals that are known not to be Entra groups, in lower case: the
            identities of the recorded resources, and the HSM's administrators.
    """

    consumers: Mapping[str, Consumer]
    assignments: Sequence[RoleAssignment] = ()
    non_group_principals: frozenset[str] = frozenset()

    @classmethod
    def of(cls, inventory: Inventory) -> BeforeLoss:
        """Return what an inventory records."""
        recorded_consumers = inventory.get("consumers") or ()
        assignments = [
            RoleAssignment(**{part: str(role.get(part, "")) for part in _ASSIGNMENT_FIELDS})
            for role in inventory.get("roles") or ()
        ]
        no_groups = [role.principal for role in assignments if role.role.lower() == ADMINISTRATOR]
        for resource in (*recorded_consumers, *(inventory.get("instances") or ())):
            no_groups += resource.get("principals") or ()
        consumers = {
            consumer.id.lower(): consumer for consumer in map(as_consumer, recorded_consumers)
        }
        return cls(consumers, assignments, frozenset(map(str.lower, no_groups)))

    def has_unchanged(self, consumer: Consumer) -> bool:
        """Whether the inventory records a consumer with its present identities and key name."""
        recorded = self.consumers.get(consumer.id.lower())
        if recorded is None or recorded.principals != consumer.principals:
            return False
        return key_and_version(recorded.key_uri)[0] == key_and_version(consumer.key_uri)[0]


def decide_role(
    consumer: Consumer,
    roles: KeyRoles,
    roles_before: KeyRoles | None,
    no_groups: frozenset[str],
    *,
    was_switched: bool,
) -> tuple[bool | None, str]:
    """Return whether a consumer's identity has a role that allows using the key, and a reason.

    The first value is None if that is not known. Only then is the reason not empty.

    An HSM lists only the id of a group, not its members. So only other evidence shows a role
    through a group: the service's own report, the inventory from before the loss, or an accepted
    switch.

    Parameters:
        roles_before: the roles under which the consumer used this key before the loss, if known.
        no_groups: principals that are known not to be Entra groups.
        was_switched: whether Azure has accepted its switch to this HSM, which tests the role.
    """
    identities = {principal.lower() for principal in consumer.principals}
    is_shared = uses_shared_identity(consumer)
    key_identities = identities
    if is_shared:
        key_identities = set()
    elif consumer.identity and consumer.identity.is_federated:
        return None, FEDERATED
    elif consumer.identity:
        key_identities = {consumer.identity.principal.lower()} - {""}
    elif shows_identity(consumer):
        key_identities = {principal.lower() for principal in consumer.principals[:1]}
    with_role = roles.find_users(consumer)
    possible_groups = (with_role | roles.unsure) - no_groups - identities

    # A role of its own
    if key_identities & with_role:
        return True, ""
    if key_identities & roles.unsure:
        return None, "the definition of its custom role can't be read"
    if is_mention(consumer) and any(map(roles.operations.get, key_identities)):
        return None, "its role allows some uses of the key, but not wrapping and unwrapping"

    # A role through a group
    if possible_groups and consumer.state == KEY_CONFIRMED:
        return True, ""  # the service reports that it can use the key
    with_role_before = roles_before.find_users(consumer) if roles_before else set()
    # A consumer that had a role of its own didn't depend on a group, so it has lost that role.
    had_own_role = bool(key_identities & with_role_before)
    # A resource that only names the key may never have used it, so its past shows no role.
    if possible_groups and not had_own_role and not is_mention(consumer):
        groups_before = with_role_before - no_groups - identities
        if groups_before and groups_before <= with_role:
            return True, ""  # every group that may have given it the role still has the role
        if was_switched and not groups_before:
            return True, ""  # the switch has tested the role

    # No role is proved
    if not key_identities and not is_shared:
        return None, "Azure doesn't show which identity it uses"
    if possible_groups and is_shared:
        return (
            None,
            "it uses the shared identity of Cosmos DB, and doesn't report access to its key",
        )
    if possible_groups:
        return None, NO_OWN_ROLE
    return False, ""
