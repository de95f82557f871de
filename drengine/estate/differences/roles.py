"""Compare two listings of an HSM's local role assignments."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from drengine.estate.azure_resources import RoleAssignment
from drengine.estate.hsm.roles import ADMINISTRATOR, CRYPTO_OFFICER, POLICY_ADMINISTRATOR
from drengine.estate.inventory import RoleEntry

_ASSIGNING_ROLES: Final = frozenset({ADMINISTRATOR, CRYPTO_OFFICER, POLICY_ADMINISTRATOR})
_KEY_SCOPE: Final = "/keys/"


class Role(NamedTuple):
    """A role assignment without its name, which says nothing about what it allows."""

    scope: str
    role: str
    principal: str

    @property
    def id(self) -> str:
        """`SCOPE ROLE PRINCIPAL` in lower case: GUIDs and key names are case-insensitive."""
        return " ".join(self).lower()

    @property
    def key(self) -> str:
        """The lower-case name of the one key that it applies to; empty if it applies to all."""
        scope = self.scope.lower()
        return scope.removeprefix(_KEY_SCOPE) if scope.startswith(_KEY_SCOPE) else ""

    @property
    def is_administrator(self) -> bool:
        """Whether it is a built-in role that assigns roles, so its holder can get any other."""
        return self.role.lower() in _ASSIGNING_ROLES


@dataclass(frozen=True, slots=True)
class RoleComparison:
    """The assignments that are only recorded, only present, or both. Each tuple is sorted."""

    missing: tuple[Role, ...]
    extra: tuple[Role, ...]
    common: tuple[Role, ...]


def compare_roles(
    recorded: Iterable[RoleEntry | RoleAssignment], present: Iterable[RoleEntry | RoleAssignment]
) -> RoleComparison:
    """Compare two listings that cover the same scopes."""
    before, now = _index(recorded), _index(present)
    return RoleComparison(
        missing=tuple(sorted(role for role_id, role in before.items() if role_id not in now)),
        extra=tuple(sorted(role for role_id, role in now.items() if role_id not in before)),
        common=tuple(sorted(role for role_id, role in now.items() if role_id in before)),
    )


def _index(assignments: Iterable[RoleEntry | RoleAssignment]) -> dict[str, Role]:
    return {role.id: role for role in map(_as_role, assignments)}


def _as_role(assignment: RoleEntry | RoleAssignment) -> Role:
    if isinstance(assignment, RoleAssignment):
        return Role(assignment.scope, assignment.role, assignment.principal)
    return Role(str(assignment["scope"]), str(assignment["role"]), str(assignment["principal"]))
