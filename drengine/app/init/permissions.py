"""Find the roles that the operator and the HSM's identity lack, and the commands for them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from drengine.actions.lookup.storage import is_shut_out, try_read
from drengine.actions.permissions import Needed
from drengine.app.connect import SignedIn
from drengine.app.init.request import Setup
from drengine.errors import AzureError, NotAuthorized
from drengine.kit.config import Config
from drengine.model.azure_actions import lacking
from drengine.model.backup_folders import FOLDER_START, account_of
from drengine.model.cloud import HsmResource, StorageTarget
from drengine.model.findings import named
from drengine.model.gather import each
from drengine.model.hsm_roles import ADMINISTRATOR, BUILT_IN, CRYPTO_USER
from drengine.model.ids import group_of, is_same_id
from drengine.shell import command

WRITER: Final = "Storage Blob Data Contributor"
_ASSIGN: Final = "az role assignment create --assignee-object-id {} --role {} --scope"

_MissingPermissions = AsyncIterator[tuple[str, list[str]]]
"""For each missing permission, a description and the commands that grant it."""


async def blob_role_command(session: SignedIn, role: str, url: str, principal: str = "") -> str:
    """Return the command that gives a role on a container, by default to the caller."""
    assign = command(_ASSIGN, principal or session.where.principal, role)
    account, _ = await try_read(session.cloud.subscription.storage_account(account_of(url)))
    id_lookup = command('"$(az storage account show -n {} --query id -o tsv)"', account_of(url))
    container = command("/blobServices/default/containers/{}", url.rpartition("/")[2])
    account_id = command("{}", account.id) if account else id_lookup
    return f"{assign} {account_id}{container}"


@dataclass(frozen=True, slots=True)
class Access:
    """Checks the permissions of the operator and of the HSM's identity.

    Attributes:
        role: the name of the custom role in `role_file`, which covers `needs`.
    """

    setup: Setup
    config: Config
    hsm: HsmResource
    needs: Needed
    role: str
    role_file: Path

    async def missing(self, session: SignedIn) -> list[dict[str, Any]]:
        """Return each missing permission with its commands, and warn of a check that fails."""
        missing: list[dict[str, Any]] = []
        for check in (
            self._check_azure_roles,
            self._check_hsm_roles,
            self._check_backup_access,
            self._check_storage_identity,
        ):
            try:
                missing += [
                    {"what": what, "command": commands} async for what, commands in check(session)
                ]
            except AzureError as error:
                self.setup.warn(f"Some permissions were not checked: {error.message}")
        return missing

    async def _check_azure_roles(self, session: SignedIn) -> _MissingPermissions:
        scopes = sorted(self.needs, key=str.lower)
        me = session.where.principal
        allowed = await each(session.cloud.subscription.permissions, scopes, at_once=16)
        role_by_scope: dict[str, str] = {}
        for scope, permissions in zip(scopes, allowed, strict=True):
            missing_actions = lacking(permissions, self.needs[scope])
            if not missing_actions:
                continue
            if role_by_scope.get(group_of(scope)) == self.role:
                continue  # the assignment on the resource group covers this scope
            only_reads = all(action.endswith("/read") for action in missing_actions)
            role_by_scope[scope] = "Reader" if only_reads else self.role
        commands = [
            command(_ASSIGN + " {}", me, role, scope) for scope, role in role_by_scope.items()
        ]
        if self.role in role_by_scope.values():
            create = "az role definition create --role-definition {}"
            commands.insert(0, command(create, f"@{self.role_file}"))
        if commands:
            places = named([scope.rpartition("/")[2] for scope in role_by_scope])
            yield f"You lack permissions for a recovery on {places}", commands

    async def _check_hsm_roles(self, session: SignedIn) -> _MissingPermissions:
        me = session.where.principal
        groups = await session.cloud.identity.groups()
        description = f"You lack roles inside {self.hsm.name}"
        try:
            assignments = await session.cloud.hsm(self.hsm.uri).role_assignments()
        except NotAuthorized:
            assignments = ()
            description = f"{description}, or its firewall refuses this machine"
        my_principals = {principal.lower() for principal in (me, *(groups or ()))}
        my_roles = {
            assignment.role
            for assignment in assignments
            if assignment.principal.lower() in my_principals
        }
        text = "az keyvault role assignment create --hsm-name {} --role {} --assignee-object-id {}"
        commands = [
            command(text + " --scope {}", self.hsm.name, BUILT_IN[role][0], me, scope)
            for role, scope in ((ADMINISTRATOR, "/"), (CRYPTO_USER, "/keys"))
            if role not in my_roles
        ]
        if commands:
            is_sure = groups is not None and my_roles <= BUILT_IN.keys()
            if not is_sure:
                description = f"{description}, unless a group or a custom role covers them"
            yield description, commands

    async def _check_backup_access(self, session: SignedIn) -> _MissingPermissions:
        url = self.config.container_url
        try:
            await session.cloud.storage.list_folders(StorageTarget(url), FOLDER_START)
        except NotAuthorized as error:
            if not await is_shut_out(session.cloud, url, error):
                grant = await blob_role_command(session, "Storage Blob Data Reader", url)
                yield "You can't list the backups", [grant]

    async def _check_storage_identity(self, session: SignedIn) -> _MissingPermissions:
        identity = self.config.storage_identity
        if not identity:
            return
        url = self.config.container_url
        hsm = self.hsm
        subscription = session.cloud.subscription
        name = identity.rpartition("/")[2]
        principal = await subscription.principal_of(identity)
        if principal is None:
            create = command("az identity create -g {} -n {}", group_of(identity), name)
            yield f"The identity {name} doesn't exist; create it, and repeat this command", [create]
            return
        if not any(is_same_id(identity, attached) for attached in hsm.identities):
            text = "az keyvault update-hsm -g {} --hsm-name {} --mi-user-assigned {}"
            attach = command(text, group_of(hsm.id), hsm.name, [*hsm.identities, identity])
            yield f"The identity {name} isn't attached to {hsm.name}", [attach]
        if not await subscription.may_write_blobs(principal, url):
            grant = await blob_role_command(session, WRITER, url, principal)
            yield f"The identity {name} has no built-in role that writes the backups", [grant]
