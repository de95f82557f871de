"""Add an identity to a running lab that may do only what its roles allow."""

import uuid
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path

from drengine.lab.arm import rights, roles
from drengine.lab.clock import LabHomeClock
from drengine.lab.home import LabHome
from drengine.lab.store import Store, Tx


def define_role(tx: Tx, name: str, permissions: Iterable[str]) -> None:
    """Create a custom Azure role. Permissions on blobs become its data actions."""
    permissions = list(permissions)
    on_blobs = [action for action in permissions if "/blobs/" in action]
    roles.define(tx, name, [action for action in permissions if action not in on_blobs], on_blobs)


def add_identity(
    home: Path,
    assignments: Iterable[tuple[str, str]],
    custom_roles: Mapping[str, Iterable[str]] | None = None,
) -> str:
    """Return the object id of a new identity with Azure roles, each a name and a scope.

    `custom_roles` has the actions of the roles that aren't built in. The scope of a blob role may
    be a container. Assign an HSM's local roles, custom ones too, through its API as the operator.
    To run drengine as the identity, pass its id to `support.managed_identity.managed_identity`.
    """
    lab, object_id = LabHome(home), str(uuid.uuid4())
    store = Store(lab.database, LabHomeClock(lab.clock).now_ms)
    with closing(store), store.transaction() as tx:
        rights.limit_principal(tx, object_id)
        for name, actions in (custom_roles or {}).items():
            define_role(tx, name, actions)
        for name, scope in assignments:
            roles.assign(tx, name, object_id, scope)
    return object_id
