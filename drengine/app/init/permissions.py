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

_Gaps = AsyncIterator[tuple[str, list[str]]]


async def blob_role_command(session: SignedIn, role: str, url: str, principal: str = "") -> str:
    """Return the command that gives a role on a container, by default to the caller."""
    start = command(_ASSIGN, principal or session.where.principal, role)
    account, _ = await try_read(session.cloud.subscription.storage_account(account_of(url)))
    find = command('"$(az storage account show -n {} --query id -o tsv)"', account_of(url))
    container = command("/blobServices/default/containers/{}", url.rpartition("/")[2])
    return f"{start} {command('{}', account.id) if account else find}{container}"


@dataclass(frozen=True, slots=True)
class Access:
    """What to check; `role` is the name of the custom role in `role_file`, which covers `needs`."""

    setup: Setup
    config: Config
    hsm: HsmResource
    needs: Needed
    role: str
    role_file: Path

    async def missing(self, session: SignedIn) -> list[dict[str, Any]]:
        """Return what is known to be missing, and warn of what can't be read."""
        found: list[dict[str, Any]] = []
        for check in (self._in_azure, self._inside_hsm, self._on_backups, self._of_identity):
            try:
                found += [{"what": what, "command": lines} async for what, lines in check(session)]
            except AzureError as error:
                self.setup.warn(f"Some permissions were not checked: {error.message}")
        return found

    async def _in_azure(self, session: SignedIn) -> _Gaps:
        scopes, me = sorted(self.needs, key=str.lower), session.where.principal
        allowed = await each(session.cloud.subscription.permissions, scopes, at_once=16)
        roles: dict[str, str] = {}
        for scope, has in zip(scopes, allowed, strict=True):
            lacks = lacking(has, self.needs[scope])
            if lacks and roles.get(group_of(scope)) != self.role:
                roles[scope] = "Reader" if all(x.endswith("/read") for x in lacks) else self.role
        lines = [command(_ASSIGN + " {}", me, role, scope) for scope, role in roles.items()]
        if self.role in roles.values():
            create = "az role definition create --role-definition {}"
            lines.insert(0, command(create, f"@{self.role_file}"))
        if lines:
            places = named([one.rpartition("/")[2] for one in roles])
            yield f"You lack permissions for a recovery on {places}", lines

    async def _inside_hsm(self, session: SignedIn) -> _Gaps:
        me, groups = session.where.principal, await session.cloud.identity.groups()
        what = f"You lack roles inside {self.hsm.name}"
        try:
            assigned = await session.cloud.hsm(self.hsm.uri).role_assignments()
        except NotAuthorized:
            assigned, what = (), f"{what}, or its firewall refuses this machine"
        ids = {one.lower() for one in (me, *(groups or ()))}
        held = {one.role for one in assigned if one.principal.lower() in ids}
        text = "az keyvault role assignment create --hsm-name {} --role {} --assignee-object-id {}"
        lines = [
            command(text + " --scope {}", self.hsm.name, BUILT_IN[role][0], me, scope)
            for role, scope in ((ADMINISTRATOR, "/"), (CRYPTO_USER, "/keys"))
            if role not in held
        ]
        if lines:
            is_sure = groups is not None and held <= BUILT_IN.keys()
            yield what if is_sure else f"{what}, unless a group or a custom role covers them", lines

    async def _on_backups(self, session: SignedIn) -> _Gaps:
        url = self.config.container_url
        try:
            await session.cloud.storage.list_folders(StorageTarget(url), FOLDER_START)
        except NotAuthorized as error:
            if not await is_shut_out(session.cloud, url, error):
                grant = await blob_role_command(session, "Storage Blob Data Reader", url)
                yield "You can't list the backups", [grant]

    async def _of_identity(self, session: SignedIn) -> _Gaps:
        identity, url, hsm = self.config.storage_identity, self.config.container_url, self.hsm
        if not identity:
            return
        port, name = session.cloud.subscription, identity.rpartition("/")[2]
        if (principal := await port.principal_of(identity)) is None:
            create = command("az identity create -g {} -n {}", group_of(identity), name)
            yield f"The identity {name} doesn't exist; create it, and repeat this command", [create]
            return
        if not any(is_same_id(identity, one) for one in hsm.identities):
            text = "az keyvault update-hsm -g {} --hsm-name {} --mi-user-assigned {}"
            attach = command(text, group_of(hsm.id), hsm.name, [*hsm.identities, identity])
            yield f"The identity {name} isn't attached to {hsm.name}", [attach]
        if not await port.may_write_blobs(principal, url):
            grant = await blob_role_command(session, WRITER, url, principal)
            yield f"The identity {name} has no built-in role that writes the backups", [grant]
