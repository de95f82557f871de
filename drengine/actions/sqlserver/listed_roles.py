"""Find the listed keys on which a named SQL Server has no role that allows their use."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from drengine.actions.key_use.key_users import without_key_use
from drengine.azure.ports import HsmData
from drengine.common.text import format_names
from drengine.estate.consumers.named_servers import listed_versions, server_principal
from drengine.estate.differences import fixes
from drengine.estate.differences.roles import Role
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER, WITHOUT_KEY_USE
from drengine.estate.inventory import NamedServerEntry


@dataclass(frozen=True, slots=True)
class MissingRole:
    """A server, and the names of its keys that its principal may not use."""

    server: NamedServerEntry
    keys: Sequence[str]

    @property
    def reason(self) -> str:
        """Why the server can't use these keys."""
        principal = server_principal(self.server)
        return f"its principal {principal} has no role on {format_names(self.keys)}"

    def advise(self, hsm: str) -> str:
        """Return how to correct it. The text ends with a command."""
        principal = server_principal(self.server)
        roles = (Role(f"/keys/{key}", CRYPTO_SERVICE_USER, principal) for key in self.keys)
        assign = " && ".join(fixes.assign_role(hsm, role).commands[0] for role in roles)
        return (
            "If it has the role through a group, an owner enters that group as its principal in"
            f" drengine.yaml. Otherwise: {assign}"
        )


def find_missing_role(
    server: NamedServerEntry, roles: Iterable[Role], without_use: Iterable[str]
) -> MissingRole | None:
    """Return the keys that none of the assignments lets a server use; None if there are none.

    Parameters:
        without_use: the ids of custom roles that are known to allow no use of a key.
    """
    principal = server_principal(server)
    useless = {*WITHOUT_KEY_USE, *without_use}
    allowed_keys = {
        role.key
        for role in roles
        if role.principal.lower() == principal and role.role.lower() not in useless
    }
    keys = sorted({name for name, _ in listed_versions(server)} - allowed_keys)
    return MissingRole(server, keys) if keys and "" not in allowed_keys else None


async def read_missing_roles(
    data: HsmData, servers: Sequence[NamedServerEntry]
) -> list[MissingRole]:
    """Return the roles that the servers lack now."""
    keys = {name for server in servers for name, _ in listed_versions(server)}
    assignments = await data.role_assignments(*sorted(keys))
    without_use = await without_key_use(data, assignments)
    roles = [Role(found.scope, found.role, found.principal) for found in assignments]
    return [*filter(None, (find_missing_role(server, roles, without_use) for server in servers))]
