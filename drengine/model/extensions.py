"""Describe what is set on an HSM itself: diagnostic settings, Azure role assignments and locks.

Resource Manager calls them extension resources. An inventory records each one as its name and the
properties that `body` returns. `parse` reads such an entry and Azure's own document alike.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, ClassVar, Final

from drengine.model.ids import part_of_id
from drengine.model.inventory import ExtensionMember

_GUID: Final = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_NAME: Final = r"\w[^<>*%&:\\?+/#\x00-\x1f]{0,259}"
_WORD: Final = r"\w[\w.-]{0,255}"
_TEXT: Final = r"[^\x00-\x08\x0b\x0c\x0e-\x1f\x7f]{1,8192}"
_IN_GROUP: Final = r"/subscriptions/[\w-]+/resourceGroups/[\w.()-]+/providers/"

DESTINATIONS: Final = {
    "workspaceId": rf"Microsoft\.OperationalInsights/workspaces/{_WORD}",
    "storageAccountId": rf"Microsoft\.Storage/storageAccounts/{_WORD}",
    "eventHubAuthorizationRuleId": (
        rf"Microsoft\.(EventHub|ServiceBus)/namespaces/{_WORD}/authorizationRules/{_WORD}"
    ),
    "marketplacePartnerId": rf"[\w.]+/\w+/{_WORD}",
}
"""Each property of a diagnostic setting that names a destination, with the end of its id."""

REGIONAL_DESTINATIONS: Final = {
    "storageAccountId": "a storage account",
    "eventHubAuthorizationRuleId": "an event hub",
}
"""The destinations that Azure accepts only in the region of the HSM."""

_AUDIT: Final = ("audit", "alllogs", "auditevent")
"""A Managed HSM has one log category, AuditEvent, and both category groups contain it."""


def _field(doc: Any, name: str, pattern: str, *, is_required: bool = True) -> str:
    """Return a text of a document.

    Raises:
        ValueError: it is missing, or doesn't match the pattern.
    """
    value = doc.get(name) if isinstance(doc, Mapping) else None
    if value in (None, "") and not is_required:
        return ""
    if not isinstance(value, str) or not re.fullmatch(pattern, value, re.IGNORECASE):
        raise ValueError(f"its {name} is missing or invalid")
    return value


def _properties(doc: Any) -> Mapping[str, Any]:
    found = doc.get("properties") if isinstance(doc, Mapping) else None
    return found if isinstance(found, Mapping) else {}


def _enabled(entries: Any) -> tuple[tuple[str, str], ...]:
    """Return the enabled logs or metrics, each as `category` or `categoryGroup` and its name."""
    found = set()
    for one in entries if isinstance(entries, list) else ():
        if isinstance(one, Mapping) and one.get("enabled") is True:
            key = "categoryGroup" if one.get("categoryGroup") else "category"
            found.add((key, _field(one, key, _WORD)))
    return tuple(sorted(found))


@dataclass(frozen=True, slots=True)
class DiagnosticSetting:
    """Where logs and metrics are sent.

    Attributes:
        destinations: a key of `DESTINATIONS` -> a resource id.
        table_type: `logAnalyticsDestinationType`; empty for the default.
        location: the region of the HSM that had it, if that is not the inventory's own HSM.
    """

    TYPE: ClassVar[str] = "Microsoft.Insights/diagnosticSettings"
    MEMBER: ClassVar[ExtensionMember] = "diagnostic_settings"
    NOUN: ClassVar[str] = "diagnostic setting"
    LONGEST_NAME: ClassVar[int] = 260

    name: str
    destinations: Mapping[str, str]
    logs: tuple[tuple[str, str], ...]
    metrics: tuple[tuple[str, str], ...]
    event_hub: str
    table_type: str
    location: str = ""

    @classmethod
    def parse(cls, doc: Any) -> DiagnosticSetting:
        """Return the setting in a document; raise ValueError if it is invalid."""
        own = _properties(doc)
        destinations = {
            key: _field(own, key, _IN_GROUP + end)
            for key, end in DESTINATIONS.items()
            if own.get(key)
        }
        if not destinations:
            raise ValueError("it has no destination")
        return cls(
            _field(doc, "name", _NAME),
            destinations,
            _enabled(own.get("logs")),
            _enabled(own.get("metrics")),
            _field(own, "eventHubName", _WORD, is_required=False),
            _field(own, "logAnalyticsDestinationType", _WORD, is_required=False),
            str(doc.get("location") or ""),
        )

    @property
    def streams(self) -> set[tuple[str, str]]:
        """Each destination with each category that it gets, spelled so that equal ones match."""
        places = (
            f"{one}/{self.event_hub}" if key == "eventHubAuthorizationRuleId" else one
            for key, one in self.destinations.items()
        )
        return {(place.lower(), category) for place in places for category in self._categories}

    @property
    def kinds_of_streams(self) -> set[tuple[str, str]]:
        """Each kind of destination with each category that it gets."""
        return {(kind, category) for kind in self.destinations for category in self._categories}

    @property
    def _categories(self) -> set[str]:
        names = (name.lower() for _, name in (*self.logs, *self.metrics))
        return {"auditevent" if name in _AUDIT else name for name in names}

    def split_for(self, region: str) -> list[DiagnosticSetting]:
        """Return the part that works in every region, and the part that is tied to its own.

        A setting with destinations of only one of the two kinds stays whole.
        """
        tied = {key: to for key, to in self.destinations.items() if key in REGIONAL_DESTINATIONS}
        portable = {key: to for key, to in self.destinations.items() if key not in tied}
        if not tied or not portable:
            return [self]
        name = f"{self.name[: self.LONGEST_NAME - len(region) - 1]}-{region}"
        return [
            replace(self, destinations=portable, event_hub=""),
            replace(self, name=name, destinations=tied, table_type=""),
        ]

    def body(self) -> dict[str, Any]:
        """Return its properties."""
        own = {
            **self.destinations,
            "eventHubName": self.event_hub,
            "logAnalyticsDestinationType": self.table_type,
            "logs": [{key: name, "enabled": True} for key, name in self.logs],
            "metrics": [{key: name, "enabled": True} for key, name in self.metrics],
        }
        return {key: value for key, value in own.items() if value}


@dataclass(frozen=True, slots=True)
class AzureRole:
    """An assignment of an Azure role, as opposed to one of the HSM's local roles.

    Attributes:
        role: the GUID of the role's definition.
    """

    TYPE: ClassVar[str] = "Microsoft.Authorization/roleAssignments"
    MEMBER: ClassVar[ExtensionMember] = "azure_roles"
    NOUN: ClassVar[str] = "Azure role assignment"

    role: str
    principal: str
    principal_type: str
    condition: str
    condition_version: str
    description: str

    @classmethod
    def parse(cls, doc: Any) -> AzureRole:
        """Return the assignment in a document; raise ValueError if it is invalid."""
        own = _properties(doc)
        condition = _field(own, "condition", _TEXT, is_required=False)
        version = _field(own, "conditionVersion", _WORD, is_required=False) or "2.0"
        return cls(
            _field(own, "roleDefinitionId", rf"[\w./-]*/{_GUID}").rpartition("/")[2].lower(),
            _field(own, "principalId", _GUID).lower(),
            _field(own, "principalType", r"[a-z]+", is_required=False),
            condition,
            version if condition else "",
            _field(own, "description", _TEXT, is_required=False),
        )

    def name_at(self, scope: str) -> str:
        """Return its name: always the same at one scope, and unique in the tenant."""
        return str(uuid.uuid5(uuid.NAMESPACE_URL, f"{scope} {self.principal} {self.role}".lower()))

    def definition_at(self, scope: str) -> str:
        """Return the id of its role in the subscription of a scope."""
        subscription = part_of_id(scope, "subscriptions")
        place = f"/subscriptions/{subscription}" if subscription else ""
        return f"{place}/providers/Microsoft.Authorization/roleDefinitions/{self.role}"

    def body(self, scope: str = "") -> dict[str, Any]:
        """Return its properties."""
        own = {
            "roleDefinitionId": self.definition_at(scope),
            "principalId": self.principal,
            "principalType": self.principal_type,
            "condition": self.condition,
            "conditionVersion": self.condition_version,
            "description": self.description,
        }
        return {key: value for key, value in own.items() if value}


@dataclass(frozen=True, slots=True)
class Lock:
    """A management lock."""

    TYPE: ClassVar[str] = "Microsoft.Authorization/locks"
    MEMBER: ClassVar[ExtensionMember] = "locks"
    NOUN: ClassVar[str] = "lock"
    LONGEST_NAME: ClassVar[int] = 90

    name: str
    is_read_only: bool
    notes: str

    @classmethod
    def parse(cls, doc: Any) -> Lock:
        """Return the lock in a document; raise ValueError if it is invalid."""
        own = _properties(doc)
        return cls(
            _field(doc, "name", _NAME),
            _field(own, "level", "CanNotDelete|ReadOnly").lower() == "readonly",
            _field(own, "notes", _TEXT, is_required=False),
        )

    @property
    def level(self) -> str:
        """The level as Azure spells it."""
        return "ReadOnly" if self.is_read_only else "CanNotDelete"

    def body(self) -> dict[str, Any]:
        """Return its properties."""
        return {"level": self.level, **({"notes": self.notes} if self.notes else {})}
