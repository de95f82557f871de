"""The result of comparing a recorded estate with the present one."""

from dataclasses import dataclass
from enum import StrEnum

from drengine.estate.differences.keys import VersionId
from drengine.estate.differences.roles import Role


class Kind(StrEnum):
    """What differs. The comments say what `Difference.recorded` and `present` hold, if anything."""

    KEY_MISSING = "key-missing"
    KEY_EXTRA = "key-extra"
    KEY_MATERIAL = "key-material"  # the digests of the public keys
    KEY_UNUSABLE = "key-unusable"  # `USABLE`, and the result of `why_unusable`
    KEY_USABLE_AGAIN = "key-usable-again"  # the reverse
    KEY_ATTRIBUTE = "key-attribute"  # the values of `Difference.detail`
    ROLE_MISSING = "role-missing"
    ROLE_EXTRA = "role-extra"
    ACTIVATION = "activation"  # the activation statuses
    TENANT = "tenant"  # the tenant ids
    CREATION_TIME = "creation-time"  # UTC text
    REGION_MISSING = "region-missing"
    REGION_EXTRA = "region-extra"
    REGION_NOT_SERVING = "region-not-serving"  # the provisioning states
    IDENTITY_MISSING = "identity-missing"
    IDENTITY_EXTRA = "identity-extra"
    REPLICATION_STOPPED = "replication-stopped"  # the replication states
    REPLICATION_SEEDING = "replication-seeding"  # the replication states
    RESOURCE_MISSING = "resource-missing"  # a standby, consumer or safeguard
    RESOURCE_EXTRA = "resource-extra"


class Topic(StrEnum):
    """A part of the comparison that may be unknown."""

    KEYS = "keys"
    PUBLIC_KEY = "public key"
    ROLES = "role assignments"
    ACTIVATION = "activation"
    TENANT = "tenant"
    CREATION_TIME = "creation time"
    REGIONS = "regions"
    IDENTITIES = "identities"
    REPLICATION = "replication"
    RESOURCES = "resources"


@dataclass(frozen=True, slots=True)
class Fix:
    """How a person returns to the recorded state. Both members are empty if nothing can do that.

    Attributes:
        advice: a sentence without its final period.
        commands: to be run in this order.
    """

    advice: str = ""
    commands: tuple[str, ...] = ()

    def describe(self) -> str:
        """Return the advice and its commands, for a finding."""
        return (
            f"{self.advice}: {' && '.join(self.commands)}" if self.commands else f"{self.advice}."
        )


@dataclass(frozen=True, slots=True)
class Difference:
    """One thing that is known to differ.

    A region that doesn't serve and a group that doesn't replicate are always differences, even if
    they were recorded in that state.

    Attributes:
        resource: identifies the thing among those of its kind, the same way on every day:
            `NAME/VERSION`, `SCOPE ROLE PRINCIPAL`, a region's short name, or a lower-case id.
        recorded, present: the two values; empty on the side that lacks the thing.
        detail: the attribute of a `KEY_ATTRIBUTE`, or the `protected.Resource.kind` of a resource.
        version: set for the kinds about a key version.
        role: set for the kinds about a role assignment.
    """

    kind: Kind
    resource: str
    recorded: str
    present: str
    remedy: Fix = Fix()
    detail: str = ""
    version: VersionId | None = None
    role: Role | None = None


@dataclass(frozen=True, slots=True)
class Unknown:
    """Something that one side couldn't read. It is neither a difference nor a match.

    Attributes:
        resource: as in `Difference`; empty if the whole topic is unknown. With a final `*`, it
            stands for every resource that begins with the rest.
    """

    topic: Topic
    resource: str = ""


@dataclass(frozen=True, slots=True)
class Comparison:
    """The differences between two inventories, and what could not be compared."""

    differences: tuple[Difference, ...]
    unknown: tuple[Unknown, ...]

    def of_kind(self, *kinds: Kind) -> list[Difference]:
        """Return the differences of these kinds."""
        return [difference for difference in self.differences if difference.kind in kinds]
