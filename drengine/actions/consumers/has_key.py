"""Read from Azure what `estate/consumers/key_state.py` needs to say whether a consumer has its key.

    reader = KeyStateReader.of_step(ctx)
    states = await each(reader.read_consumer, consumers)

Each link is decided in `estate/access`. This adds what only a recovery knows: lost HSMs, regions,
and accepted switches.

Reading never raises `AzureError`: if something can't be read, the key's state is unknown.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import reduce
from typing import Final

from drengine.actions.access.read_access import describe_instance, with_identities
from drengine.actions.access.read_hsm import read_version
from drengine.actions.action import StepContext
from drengine.actions.consumers.find import regions_of
from drengine.actions.key_use.key_users import affects_everything
from drengine.actions.lookup.inventory import inventory_of
from drengine.azure.ports import Cloud, HsmData
from drengine.common.addresses import NamedKeyStore
from drengine.common.errors import AzureError
from drengine.common.shell import and_then
from drengine.estate.access.chain import LinkResult, LinkState
from drengine.estate.access.identity import judge_identity
from drengine.estate.access.key import judge_key
from drengine.estate.access.key_roles import BeforeLoss, KeyRoles, decide_role
from drengine.estate.access.left_out import LeftOut
from drengine.estate.access.network import passes_firewall
from drengine.estate.access.reading import (
    NOT_READ,
    AccessReading,
    ConsumerAccess,
    KeyRead,
    RolesRead,
)
from drengine.estate.azure_resources import (
    Consumer,
    Database,
    HsmResource,
    Instance,
    KeyVersion,
    RoleAssignment,
)
from drengine.estate.consumers.database_status import list_lacking_key, list_without_server_key
from drengine.estate.consumers.key_state import (
    NO_OWN_ROLE,
    ConsumerReading,
    HsmRoster,
    KeyState,
    Remedy,
    decide_key_state,
)
from drengine.estate.consumers.key_users import gap_text, key_and_version
from drengine.estate.consumers.kinds import (
    MANAGED_INSTANCE,
    SQL_SERVER,
    SWITCHED,
    is_mention,
    lacks_hsm_in_region,
    only_names_hsm,
)
from drengine.estate.differences.keys import why_unusable
from drengine.estate.hsm.roles import (
    BUILT_IN,
)
from drengine.estate.request_failures import Failure, why_failed

_FindNotOnline = Callable[[str, Sequence[Database]], list[Database]]

_NOT_THERE: Final = "is not on the HSM"
_LACKS_OPERATIONS: Final = "doesn't permit both wrapKey and unwrapKey"


@dataclass(frozen=True, slots=True)
class _KeyAccess:
    """The versions of one key on the production HSM, and who may use that key.

    Attributes:
        versions, roles: None if they could not be read.
        roles_before: the roles on that key before the loss.
        unread: why `versions` or `roles` is None.
        errors: the errors of the reads that failed.
    """

    versions: Sequence[KeyVersion] | None
    roles: KeyRoles | None
    roles_before: KeyRoles | None
    unread: str
    errors: Sequence[AzureError]
    assignments: Sequence[RoleAssignment] = ()


class KeyStateReader:
    """Reads whether consumers have their key.

    A reader reads each key and its roles only once, so use a new reader for each check.

    Attributes:
        errors: every error behind an unknown state, so that a caller can retry transient ones.
    """

    def __init__(
        self,
        cloud: Cloud,
        homes: HsmRoster,
        now_ms: int,
        no_groups: frozenset[str] = frozenset(),
        before: BeforeLoss | None = None,
        *,
        is_hsm_ready: bool = True,
        find_not_online: _FindNotOnline | None = None,
        left_out: LeftOut | None = None,
    ) -> None:
        """Create a reader for the HSMs in `homes`.

        Parameters:
            no_groups: principals that are known not to be groups, in lower case. Any other one
                with a role may be a group through which an identity has that role.
            before: what the inventory from before the loss records, if there was a loss.
            is_hsm_ready: false while the production HSM may still be restored. Then only the status
                of their databases decides for SQL servers and managed instances.
            find_not_online: returns the databases of a SQL server that a recovery still lacks.
            left_out: has the consumers that lack their key on purpose, and so don't count.
        """
        self._cloud = cloud
        self._find_not_online = find_not_online
        self._left_out = left_out or LeftOut()
        self._homes = homes
        self._now_ms = now_ms
        self._before = before or BeforeLoss({})
        self._no_groups = no_groups | self._before.non_group_principals
        self._hsms: dict[str, HsmResource | None] = {}
        self._access: dict[str, _KeyAccess] = {}
        self._versions: dict[str, KeyRead] = {}
        self._is_hsm_ready = is_hsm_ready
        self._reading_hsms = asyncio.Lock()
        self._reading_key: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self.errors: list[AzureError] = []

    @classmethod
    def of_step(
        cls,
        ctx: StepContext,
        *lost: NamedKeyStore,
        no_groups: frozenset[str] = frozenset(),
        is_hsm_ready: bool = True,
        find_not_online: _FindNotOnline | None = None,
    ) -> KeyStateReader:
        """Return a reader for which the step's target is the production HSM.

        `lost` are the HSMs that it replaces; by default, the run's source. The inventory from
        before the loss is used if the run has one as an input. For the other parameters, see
        `__init__`.
        """
        if not lost and ctx.inputs.get("source_hsm"):
            lost = (ctx.source,)
        operator = ctx.where.principal.lower()
        # An inventory that this run has taken shows only the present, so it is no evidence.
        before = BeforeLoss.of(inventory_of(ctx)) if ctx.inputs.get("inventory") else None
        homes = HsmRoster(ctx.target, lost)
        no_groups |= {operator}
        return cls(
            ctx.cloud,
            homes,
            ctx.now_ms,
            no_groups,
            before,
            is_hsm_ready=is_hsm_ready,
            find_not_online=find_not_online,
            left_out=LeftOut.of_plan(ctx.requested),
        )

    async def read_consumer(self, consumer: Consumer) -> KeyState:
        """Return whether a consumer has its key now. A failed read gives an unknown state.

        Managed instances and the kinds that a run can switch are read again from Azure. Only a
        search shows the other kinds, so pass those as a search has just returned them.
        """
        if consumer.type == MANAGED_INSTANCE:
            return await self.read_instance_by_id(consumer.id)
        try:
            reading = await self._read_consumer(consumer)
        except AzureError as error:
            reading = self._note_error(error)
        return self._left_out.excuse(consumer.id, decide_key_state(reading, self._homes))

    async def read_instance(
        self,
        instance: Instance,
        protector_uri: str = "",
        awaits_reseeding: Callable[[str], bool] = lambda _database: False,
    ) -> KeyState:
        """Return whether a managed instance has its key now.

        Parameters:
            instance: as it was just listed or read.
            protector_uri: its TDE protector, if that was just read.
            awaits_reseeding: whether an inaccessible database, by name, is a lost secondary. No key
                restores such a database, so it says nothing about the key.
        """
        if instance.is_stopped:
            reading = ConsumerReading(instance.key_id or protector_uri, state=instance.state)
            return decide_key_state(reading, self._homes)
        try:
            reading = await self._read_instance(instance, protector_uri, awaits_reseeding)
        except AzureError as error:
            reading = self._note_error(error)
        state = decide_key_state(replace(reading, state=instance.state), self._homes)
        return self._left_out.excuse(instance.id, state)

    async def read_instance_by_id(
        self, instance_id: str, awaits_reseeding: Callable[[str], bool] = lambda _database: False
    ) -> KeyState:
        """Read a managed instance by its id, and return whether it has its key now."""
        try:
            instance = await self._cloud.sql.get(instance_id)
        except AzureError as error:
            return decide_key_state(self._note_error(error), self._homes)
        if instance is None:
            return decide_key_state(ConsumerReading(exists=False), self._homes)
        return await self.read_instance(instance, "", awaits_reseeding)

    def raise_if_transient(self) -> None:
        """Raise the first error so far that the network or throttling has caused, if there is one.

        Raises:
            AzureError: transient; reading again may succeed.
        """
        for error in self.errors:
            if affects_everything(error):
                raise error

    def _note_error(self, error: AzureError) -> ConsumerReading:
        """Keep an error in `errors`, and return the reading of a consumer that can't be read."""
        self.errors.append(error)
        lacks_role = why_failed(error) is Failure.ROLE
        return ConsumerReading(error=gap_text(error), is_forbidden=lacks_role)

    async def _read_instance(
        self, instance: Instance, key_uri: str, awaits_reseeding: Callable[[str], bool]
    ) -> ConsumerReading:
        """Read an instance's protector, unless `key_uri` names it, and whether it can be used.

        Its inaccessible databases, key version and role are read only if the protector is on the
        production HSM. Databases for which `awaits_reseeding` is true are left out.
        """
        sql = self._cloud.sql
        if not key_uri:
            protector = await sql.protector(instance.id)
            key_uri = protector.uri or protector.with_row(await sql.keys(instance.id)).uri
        hsm = self._homes.production
        if hsm is None or not hsm.holds(key_uri):
            return ConsumerReading(key_uri)
        names = [
            database.name for database in list_lacking_key(await sql.inaccessible(instance.id))
        ]
        inaccessible = tuple(name for name in names if not awaits_reseeding(name))
        consumer = describe_instance(instance, key_uri)
        return await self._add_key_and_role(
            ConsumerReading(key_uri, inaccessible=inaccessible), consumer, hsm
        )

    async def _read_consumer(self, recorded: Consumer) -> ConsumerReading:
        """Read a consumer's key and, if that is on the production HSM, whether it can be used.

        Besides the key version and the role, that depends on the databases of a SQL server, and on
        the HSM's regions and firewall for the other kinds. Only a kind that a run can switch is
        read again; any other is taken as `recorded`.
        """
        consumer = (
            await self._cloud.consumers.read(recorded) if recorded.type in SWITCHED else recorded
        )
        if consumer is None:
            return ConsumerReading(exists=False)
        reading = ConsumerReading(
            consumer.key_uri, state=consumer.state, only_names_hsm=only_names_hsm(consumer)
        )
        hsm = self._homes.production
        if hsm is None or not hsm.holds(consumer.key_uri):
            return reading
        if consumer.type == SQL_SERVER:
            databases = await self._cloud.consumers.databases(consumer.id)
            reading = replace(reading, inaccessible=tuple(list_without_server_key(databases)))
            if self._find_not_online:
                not_online = self._find_not_online(consumer.id, databases)
                statuses = tuple((database.name, database.status) for database in not_online)
                reading = replace(reading, not_online=statuses)
        else:
            reading = await self._add_region_and_firewall(reading, consumer, hsm)
        was_on_lost = self._homes.find_lost(recorded.key_uri) is not None
        was_switched = was_on_lost and consumer.state.lower() == "succeeded"
        return await self._add_key_and_role(reading, consumer, hsm, was_switched=was_switched)

    async def _add_region_and_firewall(
        self, reading: ConsumerReading, consumer: Consumer, hsm: NamedKeyStore
    ) -> ConsumerReading:
        """Add to a reading whether the HSM lacks the consumer's region, and its firewall admits it.

        The reading is returned unchanged if Azure doesn't list the HSM.
        """
        async with self._reading_hsms:
            if hsm.name not in self._hsms:
                self._hsms[hsm.name] = await self._cloud.hsms.find(hsm.name)
        resource = self._hsms[hsm.name]
        if resource is None:
            return reading
        lacks_region = lacks_hsm_in_region(consumer, regions_of(resource))
        return replace(
            reading,
            missing_region=consumer.location if lacks_region else "",
            passes_firewall=passes_firewall(consumer, resource),
        )

    async def _add_key_and_role(
        self,
        reading: ConsumerReading,
        consumer: Consumer,
        hsm: NamedKeyStore,
        *,
        was_switched: bool = False,
    ) -> ConsumerReading:
        """Add to a reading whether the key version is usable, and the consumer has a role on it.

        What can't be determined stays None, with the reason in `unproved`. While the HSM isn't
        ready, the reading of a SQL server or managed instance is returned unchanged.

        Parameters:
            was_switched: whether Azure has accepted the consumer's switch to this HSM.
        """
        has_database_status = reading.inaccessible is not None
        if has_database_status and not self._is_hsm_ready:
            return reading
        key, _ = key_and_version(consumer.key_uri)
        if not key:
            return replace(reading, unproved="Azure doesn't show which key it uses")

        access = await self._read_access_once(hsm, key)
        if not has_database_status:  # otherwise, the answer is known without the HSM
            self.errors += [error for error in access.errors if error not in self.errors]
        has_role, why_unknown = None, ""
        if access.roles is not None:
            roles_before = access.roles_before if self._before.has_unchanged(consumer) else None
            has_role, why_unknown = decide_role(
                consumer, access.roles, roles_before, self._no_groups, was_switched=was_switched
            )
        reading = replace(
            reading,
            is_mention=is_mention(consumer) and not self._may_have_lost_role(consumer, access),
            has_role=has_role,
            has_no_own_role=why_unknown == NO_OWN_ROLE,
            unproved=access.unread or why_unknown,
        )
        return await self._add_diagnosis(reading, consumer, hsm, access)

    def _may_have_lost_role(self, consumer: Consumer, access: _KeyAccess) -> bool:
        """Whether the roles are unread, or a recorded one that it may have used is gone."""
        if access.roles is None:
            return True
        before = access.roles_before.find_users(consumer) if access.roles_before else set()
        recorded = self._before.consumers.get(consumer.id.lower(), consumer)
        own = {principal.lower() for principal in (*consumer.principals, *recorded.principals)}
        groups = before - self._no_groups - self._before.non_group_principals
        is_replaced = not own.issubset(map(str.lower, consumer.principals))
        lost = before - access.roles.find_users(consumer)
        return bool(lost & (own | groups)) or (is_replaced and bool(before & own))

    async def _add_diagnosis(
        self, reading: ConsumerReading, consumer: Consumer, hsm: NamedKeyStore, access: _KeyAccess
    ) -> ConsumerReading:
        """Add to a reading what the diagnosis says of the consumer's identity and key version."""
        (user,) = await with_identities(self._cloud, [ConsumerAccess(consumer)])
        key = await self._read_version_once(hsm, user.key_in_use, access.versions)
        roles = RolesRead(tuple(access.assignments))
        facts = AccessReading(hsm.name, hsm.host, self._now_ms, keys=(key,), roles=roles)

        link = judge_key(facts, user)
        if link.state is LinkState.UNREAD:
            reading = replace(reading, unproved=access.unread or link.evidence)
        else:
            version = key.version.version if key.version else key_and_version(key.uri)[1]
            reading = replace(reading, key_problem="", key_version=version)
        if link.causes:
            problem = _NOT_THERE
            if key.version is not None:
                problem = why_unusable(key.version, self._now_ms) or _LACKS_OPERATIONS
            return replace(reading, key_problem=problem, remedy=_join_remedies(link))

        link = judge_identity(facts, user)
        if consumer.identity is None or not link.causes:
            return reading
        return replace(
            reading, identity_problem=link.evidence, has_role=None, remedy=_join_remedies(link)
        )

    async def _read_version_once(
        self, hsm: NamedKeyStore, uri: str, versions: Sequence[KeyVersion] | None
    ) -> KeyRead:
        if versions is None:
            return KeyRead(uri, NOT_READ)
        async with self._reading_key[uri]:
            if uri not in self._versions:
                data = self._cloud.hsm(hsm.uri)
                self._versions[uri] = await read_version(data, uri, versions, self._now_ms)
            return self._versions[uri]

    async def _read_access_once(self, hsm: NamedKeyStore, key: str) -> _KeyAccess:
        """Return a key's versions and roles; only the first call for a key reads them."""
        async with self._reading_key[key]:
            if key not in self._access:
                self._access[key] = await self._read_access(self._cloud.hsm(hsm.uri), key)
            return self._access[key]

    async def _read_access(self, hsm: HsmData, key: str) -> _KeyAccess:
        """Read a key's versions, and who may use it. Errors are returned, not raised."""
        versions = None
        errors = []
        try:
            versions = await hsm.versions(key)
        except AzureError as error:
            errors.append(error)
        try:
            # A scope may be case-sensitive, so the key is spelled as the HSM spells it.
            assignments = await hsm.role_assignments(versions[0].name if versions else key)
        except AzureError as error:
            errors.append(error)
            return _KeyAccess(versions, None, None, _describe_unread(errors[0]), errors)
        unread = _describe_unread(errors[0]) if errors else ""

        definitions: Mapping[str, frozenset[str]] = {}
        if any(assignment.role.lower() not in BUILT_IN for assignment in assignments):
            try:
                definitions = await hsm.key_operations()
            except AzureError as error:
                errors.append(error)
        roles = KeyRoles.of(assignments, key, definitions)
        roles_before = KeyRoles.of(self._before.assignments, key, definitions)
        return _KeyAccess(versions, roles, roles_before, unread, errors, assignments)


def _describe_unread(error: AzureError) -> str:
    """Return why a read failed, and say so if the cause is a missing permission."""
    if why_failed(error) is Failure.FIREWALL:
        return f"the HSM's firewall refuses this machine: {gap_text(error)}"
    if why_failed(error) is Failure.ROLE:
        return f"a permission is missing: {gap_text(error)}"
    return gap_text(error)


def _join_remedies(link: LinkResult) -> Remedy:
    """Return one remedy for all causes of a broken link."""
    advice = ", and ".join(cause.remedy for cause in link.causes)
    return Remedy(advice, reduce(and_then, (cause.command for cause in link.causes)))
