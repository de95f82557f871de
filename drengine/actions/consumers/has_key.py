"""Read from Azure what `estate/consumers/key_state.py` needs to say whether a consumer has its key.

    reader = KeyStateReader.of_step(ctx)
    states = await each(reader.read_consumer, consumers)

Reading never raises `AzureError`: if something can't be read, the key's state is unknown.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.consumers.find import regions_of
from drengine.actions.key_use.key_users import affects_everything
from drengine.actions.key_use.stopped_instances import instance_as_consumer
from drengine.actions.lookup.inventory import inventory_of
from drengine.azure.ports import Cloud, HsmData
from drengine.common.addresses import NamedHsm
from drengine.common.errors import AzureError, NotAuthorized
from drengine.estate.azure_error_codes import is_by_firewall
from drengine.estate.azure_resources import (
    Consumer,
    Database,
    HsmResource,
    Instance,
    KeyVersion,
    RoleAssignment,
)
from drengine.estate.consumers.database_status import list_without_server_key
from drengine.estate.consumers.key_state import (
    NO_OWN_ROLE,
    ConsumerReading,
    HsmRoster,
    KeyState,
    decide_key_state,
)
from drengine.estate.consumers.key_users import gap_text, key_and_version, key_of_role
from drengine.estate.consumers.kinds import (
    AKS_CLUSTER,
    DISK_SET,
    KEY_CONFIRMED,
    KINDS,
    MANAGED_INSTANCE,
    NETAPP_ACCOUNT,
    SCOPE,
    SQL_SERVER,
    STORAGE_ACCOUNT,
    SWITCHED,
    as_consumer,
    lacks_hsm_in_region,
    only_names_hsm,
    uses_shared_identity,
)
from drengine.estate.differences.keys import why_unusable
from drengine.estate.hsm.roles import (
    ADMINISTRATOR,
    BUILT_IN,
    ENCRYPTING,
    WRAPPING,
    find_key_operations,
)
from drengine.estate.inventory import Inventory

_FindNotOnline = Callable[[str, Sequence[Database]], list[Database]]

_NOT_THERE: Final = "is not on the HSM"

_ONLY_AS_TRUSTED_SERVICE: Final = (DISK_SET, STORAGE_ACCOUNT, SCOPE)
_THROUGH_ENDPOINT: Final = (AKS_CLUSTER, NETAPP_ACCOUNT)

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
        return {
            principal
            for principal, allowed in self.operations.items()
            if allowed >= WRAPPING or (consumer.type == AKS_CLUSTER and allowed >= ENCRYPTING)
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
    ) -> None:
        """Create a reader for the HSMs in `homes`.

        Parameters:
            no_groups: principals that are known not to be groups, in lower case. Any other one
                with a role may be a group through which an identity has that role.
            before: what the inventory from before the loss records, if there was a loss.
            is_hsm_ready: false while the production HSM may still be restored. Then only the status
                of their databases decides for SQL servers and managed instances.
            find_not_online: returns the databases of a SQL server that a recovery still lacks.
        """
        self._cloud = cloud
        self._find_not_online = find_not_online
        self._homes = homes
        self._now_ms = now_ms
        self._before = before or BeforeLoss({})
        self._no_groups = no_groups | self._before.non_group_principals
        self._hsms: dict[str, HsmResource | None] = {}
        self._access: dict[str, _KeyAccess] = {}
        self._is_hsm_ready = is_hsm_ready
        self._reading_hsms = asyncio.Lock()
        self._reading_key: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self.errors: list[AzureError] = []

    @classmethod
    def of_step(
        cls,
        ctx: StepContext,
        *lost: NamedHsm,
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
        return decide_key_state(reading, self._homes)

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
        return decide_key_state(replace(reading, state=instance.state), self._homes)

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
        return ConsumerReading(error=gap_text(error), is_forbidden=isinstance(error, NotAuthorized))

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
        names = [database.name for database in await sql.inaccessible(instance.id)]
        inaccessible = tuple(name for name in names if not awaits_reseeding(name))
        consumer = replace(
            instance_as_consumer(instance.id, key_uri), principals=instance.principals
        )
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
        self, reading: ConsumerReading, consumer: Consumer, hsm: NamedHsm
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
            passes_firewall=_passes_firewall(consumer, resource),
        )

    async def _add_key_and_role(
        self,
        reading: ConsumerReading,
        consumer: Consumer,
        hsm: NamedHsm,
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
        key, version = key_and_version(consumer.key_uri)
        if not key:
            return replace(reading, unproved="Azure doesn't show which key it uses")
        used_key, used_version = key_and_version(consumer.used_uri)
        if not version and used_key == key:
            version = used_version  # it follows the newest version, and reports the one in use

        access = await self._read_access_once(hsm, key)
        if not has_database_status:  # otherwise, the answer is known without the HSM
            self.errors += [error for error in access.errors if error not in self.errors]
        has_role, why_unknown = None, ""
        if access.roles is not None:
            roles_before = access.roles_before if self._before.has_unchanged(consumer) else None
            has_role, why_unknown = decide_role(
                consumer, access.roles, roles_before, self._no_groups, was_switched=was_switched
            )
        if not version and consumer.type == SQL_SERVER:
            # A server can stay on an older version for a day after a rotation.
            problems = [why_unusable(stored, self._now_ms) for stored in access.versions or ()]
            if any(problems) and not all(problems):
                why = "Azure doesn't show which key version it uses, and some are unusable"
                return replace(reading, has_role=has_role, unproved=why)
        key_problem, version = _find_key_problem(access.versions, version, self._now_ms)
        return replace(
            reading,
            key_problem=key_problem,
            key_version=version,
            has_role=has_role,
            unproved=access.unread or why_unknown,
        )

    async def _read_access_once(self, hsm: NamedHsm, key: str) -> _KeyAccess:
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
        return _KeyAccess(versions, roles, roles_before, unread, errors)


def _describe_unread(error: AzureError) -> str:
    """Return why a read failed, and say so if the cause is a missing permission."""
    if is_by_firewall(error.message):
        return f"the HSM's firewall refuses this machine: {gap_text(error)}"
    if isinstance(error, NotAuthorized):
        return f"a permission is missing: {gap_text(error)}"
    return gap_text(error)


def _find_key_problem(
    versions: Sequence[KeyVersion] | None, version: str, now_ms: int
) -> tuple[str | None, str]:
    """Return why a key version can't be used, and that version. An empty `version` is the newest.

    The reason is empty if the version is usable, and None if the versions could not be read.
    """
    if versions is None:
        return None, version
    candidates = [key for key in versions if not version or key.version.lower() == version]
    if not candidates:
        return _NOT_THERE, version
    newest = max(reversed(candidates), key=lambda key: key.created or 0)
    return why_unusable(newest, now_ms), newest.version


def _passes_firewall(consumer: Consumer, hsm: HsmResource) -> bool | None:
    """Return whether an HSM's firewall admits a consumer; None if that is not known."""
    denies = str(hsm.network.get("defaultAction", "")).lower() == "deny"
    is_private = denies or hsm.public_access.lower() == "disabled"
    if not is_private:
        return True
    if str(hsm.network.get("bypass", "")).lower() != "none":
        return True  # trusted services bypass the firewall
    if consumer.type in _ONLY_AS_TRUSTED_SERVICE:
        return False
    if consumer.type in _THROUGH_ENDPOINT and hsm.private_endpoints:
        return True
    return None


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
    elif consumer.type in SWITCHED:  # for these it is known which identity uses the key
        key_identities = {principal.lower() for principal in consumer.principals[:1]}
    with_role = roles.find_users(consumer)
    possible_groups = (with_role | roles.unsure) - no_groups - identities

    # A role of its own
    if key_identities & with_role:
        return True, ""
    if key_identities & roles.unsure:
        return None, "the definition of its custom role can't be read"
    if consumer.type not in KINDS and any(map(roles.operations.get, key_identities)):
        return None, "its role allows some uses of the key, but not wrapping and unwrapping"

    # A role through a group
    if possible_groups and consumer.state == KEY_CONFIRMED:
        return True, ""  # the service reports that it can use the key
    with_role_before = roles_before.find_users(consumer) if roles_before else set()
    # A consumer that had a role of its own didn't depend on a group, so it has lost that role.
    had_own_role = bool(key_identities & with_role_before)
    if possible_groups and not had_own_role:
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
