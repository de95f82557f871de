"""Read one consumer of the production HSM at a time, and return its verdict.

    reader = KeyStateReader.of_step(ctx)
    states = await each(reader.read_consumer, consumers)

`estate/access/judge_consumer.py` decides. This adds what only a recovery knows: lost HSMs, regions,
and accepted switches.

Reading never raises `AzureError`: if something can't be read, the key's state is unknown.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from drengine.actions.access.read_access import describe_instance, with_identities
from drengine.actions.access.read_hsm import read_version
from drengine.actions.action import StepContext
from drengine.actions.consumers.find import regions_of
from drengine.actions.key_use.key_users import affects_everything
from drengine.actions.key_use.stopped_instances import instance_as_consumer
from drengine.actions.lookup.inventory import inventory_of
from drengine.actions.lookup.target import with_own_activation
from drengine.azure.ports import Cloud, HsmData
from drengine.common.addresses import NamedKeyStore
from drengine.common.errors import AzureError
from drengine.estate.access.chain import Link
from drengine.estate.access.describe_state import describe_state
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.judge_consumer import PriorKnowledge, judge_again
from drengine.estate.access.key_roles import BeforeLoss, decide_role
from drengine.estate.access.key_state import GONE, HsmRoster, KeyState
from drengine.estate.access.left_out import LeftOut
from drengine.estate.access.reading import (
    AccessReading,
    Barrier,
    ConsumerAccess,
    KeyRead,
    RecordedAccess,
    RolesRead,
    Unread,
)
from drengine.estate.azure_resources import Consumer, Database, HsmTrace, Instance, KeyVersion
from drengine.estate.consumers.database_status import list_lacking_key, list_without_server_key
from drengine.estate.consumers.key_users import gap_text, key_and_version
from drengine.estate.consumers.kinds import (
    LISTED,
    MANAGED_INSTANCE,
    SQL_SERVER,
    kind_of,
    lacks_hsm_in_region,
    only_names_hsm,
)
from drengine.estate.hsm.roles import BUILT_IN
from drengine.estate.request_failures import Failure, why_failed
from drengine.estate.stopped_consumers import is_stopped

_FindNotOnline = Callable[[str, Sequence[Database]], list[Database]]

_NO_HSM: Final = NamedKeyStore("", "invalid")
_NOT_ASKED: Final = HsmTrace(why_unknown="it was not read")


@dataclass(frozen=True, slots=True)
class _KeyAccess:
    """The versions of one key on the production HSM, and who may use that key.

    Attributes:
        errors: the errors of the reads that failed.
    """

    versions: Sequence[KeyVersion] | Unread
    roles: RolesRead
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
        left_out: LeftOut | None = None,
        step: StepContext | None = None,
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
            step: the step that reads. Its run may know that the HSM is already active.
        """
        self._cloud = cloud
        self._step = step
        self._find_not_online = find_not_online
        self._left_out = left_out or LeftOut()
        self._homes = homes
        self._now_ms = now_ms
        self._before = before or BeforeLoss({})
        self._no_groups = no_groups | self._before.non_group_principals
        self._trace: HsmTrace | None = None
        self._hsm_errors: list[AzureError] = []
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
            step=ctx,
        )

    async def read_consumer(self, consumer: Consumer) -> KeyState:
        """Return whether a consumer has its key now. A failed read gives an unknown state.

        Pass a kind that no run switches as a search has just returned it. That counts if it can't
        be read directly.
        """
        if consumer.type == MANAGED_INSTANCE:
            return await self.read_instance_by_id(consumer.id)
        has_slots = kind_of(consumer.type).has_slots
        try:
            is_read_again = has_slots or consumer.type in LISTED
            current = await self._cloud.consumers.read(consumer) if is_read_again else consumer
        except AzureError as error:
            unread = self._note_error(consumer, error)
            return await self._judge(replace(unread, is_listed=has_slots))
        if current is None:
            return GONE
        access, known = ConsumerAccess(current), PriorKnowledge()
        if current.type == SQL_SERVER and self._is_on_production(access):
            access, known = await self._add_server_databases(access)
        was_on_lost = self._homes.find_lost(consumer.key_uri) is not None
        was_switched = was_on_lost and current.state.lower() == "succeeded"
        return await self._judge(access, known, was_switched=was_switched)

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
            uri = instance.key_id or protector_uri
            return await self._judge(ConsumerAccess(describe_instance(instance, uri)))
        sql = self._cloud.sql
        try:
            if not protector_uri:
                protector = await sql.protector(instance.id)
                protector_uri = protector.uri or protector.with_row(await sql.keys(instance.id)).uri
        except AzureError as error:
            return await self._judge(self._note_error(describe_instance(instance, ""), error))
        access = ConsumerAccess(describe_instance(instance, protector_uri))
        if not self._is_on_production(access):
            return await self._judge(access)
        try:
            names = [row.name for row in list_lacking_key(await sql.inaccessible(instance.id))]
            lacking = [name for name in names if not awaits_reseeding(name)]
            access = _with_inaccessible(access, lacking)
        except AzureError as error:
            access = replace(self._note_error(access.resource, error), is_listed=True)
        return await self._judge(access, PriorKnowledge(trusts_databases=True))

    async def read_instance_by_id(
        self, instance_id: str, awaits_reseeding: Callable[[str], bool] = lambda _database: False
    ) -> KeyState:
        """Read a managed instance by its id, and return whether it has its key now."""
        try:
            instance = await self._cloud.sql.get(instance_id)
        except AzureError as error:
            return await self._judge(self._note_error(instance_as_consumer(instance_id, ""), error))
        if instance is None:
            return GONE
        return await self.read_instance(instance, "", awaits_reseeding)

    def raise_if_transient(self) -> None:
        """Raise the first error so far that the network or throttling has caused, if there is one.

        Raises:
            AzureError: transient; reading again may succeed.
        """
        for error in self.errors:
            if affects_everything(error):
                raise error

    def _note_error(self, consumer: Consumer, error: AzureError) -> ConsumerAccess:
        """Keep an error in `errors`, and return a consumer that can't be read."""
        self.errors.append(error)
        return ConsumerAccess(consumer, Unread.of(error))

    def _is_on_production(self, access: ConsumerAccess) -> bool:
        """Whether a consumer is running, and is known to use a key of the production HSM."""
        consumer = access.resource
        if (access.unread and not access.is_listed) or only_names_hsm(consumer):
            return False
        return self._homes.is_in_production(consumer.key_uri) and not is_stopped(consumer.state)

    async def _add_server_databases(
        self, server: ConsumerAccess
    ) -> tuple[ConsumerAccess, PriorKnowledge]:
        known, server_id = PriorKnowledge(trusts_databases=True), server.resource.id
        try:
            databases = await self._cloud.consumers.databases(server_id)
        except AzureError as error:
            return replace(self._note_error(server.resource, error), is_listed=True), known
        if self._find_not_online:
            not_online = self._find_not_online(server_id, databases)
            known = replace(known, not_online=tuple((row.name, row.status) for row in not_online))
        return _with_inaccessible(server, list_without_server_key(databases)), known

    async def _judge(
        self,
        access: ConsumerAccess,
        known: PriorKnowledge | None = None,
        *,
        was_switched: bool = False,
    ) -> KeyState:
        """Read the rest of a consumer's chain if it is on the production HSM, and judge it.

        While the HSM isn't ready, only their databases are read of SQL servers and instances.

        Parameters:
            was_switched: whether Azure has accepted the consumer's switch to this HSM.
        """
        hsm = self._homes.production or _NO_HSM
        known = replace(known or PriorKnowledge(), lost_stores=self._homes.lost)
        reading = AccessReading(
            *(hsm.name, hsm.host, self._now_ms),
            why_hsm_unknown=_NOT_ASKED.why_unknown,
            consumers=(access,),
            recorded=RecordedAccess(roles=tuple(self._before.assignments)),
            non_groups=tuple(self._no_groups),
        )
        if self._is_on_production(access) and (self._is_hsm_ready or not known.trusts_databases):
            reading, errors = await self._read_chain(hsm, reading)
            if not known.trusts_databases:  # otherwise, the answer is known without the HSM
                self.errors += [error for error in errors if error not in self.errors]
            known = self._add_history(known, reading, was_switched=was_switched)
        (chain,) = diagnose(reading).chains
        state = describe_state(reading, judge_again(reading, chain, known))
        if access.unread and not access.is_listed:
            state = replace(state, key_uri="")  # it may have changed since it was recorded
        return self._left_out.excuse(access.resource.id, state)

    async def _read_chain(
        self, hsm: NamedKeyStore, reading: AccessReading
    ) -> tuple[AccessReading, list[AzureError]]:
        """Add the consumer's identities, keys and roles, and the HSM's firewall and regions.

        An instance tests its own network with a key validation, so the HSM isn't read for one.
        """
        (access,) = await with_identities(self._cloud, reading.consumers)
        trace, errors = _NOT_ASKED, []
        if access.resource.type != MANAGED_INSTANCE:
            trace = await self._read_hsm_once(hsm)
            errors += self._hsm_errors
        keys, roles = [], RolesRead()
        for uri in access.keys_to_read:
            of_key = await self._read_access_once(hsm, key_and_version(uri)[0])
            keys.append(await self._read_version_once(hsm, uri, of_key.versions))
            roles = RolesRead(
                (*roles.assignments, *of_key.roles.assignments),
                roles.custom_roles | of_key.roles.custom_roles,
                roles.unread or of_key.roles.unread,
            )
            errors += of_key.errors
        reading = replace(reading, hsm=trace.live, why_hsm_unknown=trace.why_unknown)
        return replace(reading, consumers=(access,), keys=tuple(keys), roles=roles), errors

    def _add_history(
        self, known: PriorKnowledge, reading: AccessReading, *, was_switched: bool
    ) -> PriorKnowledge:
        """Add what the HSM's regions, the inventory and an accepted switch show."""
        consumer = reading.consumers[0].resource
        if not known.trusts_databases and lacks_hsm_in_region(consumer, regions_of(reading.hsm)):
            known = replace(known, missing_region=consumer.location)
        proved = [Link.IDENTITY] if was_switched else []
        key, _ = key_and_version(consumer.key_uri)
        if reading.roles.unread or not key:
            return replace(known, proved_links=proved)
        roles, recorded = reading.roles_on(key), reading.roles_on(key, recorded=True)
        before = recorded if self._before.has_unchanged(consumer) else None
        if decide_role(consumer, roles, before, self._no_groups, was_switched=was_switched)[0]:
            proved.append(Link.ROLE)
        users_before, users = recorded.find_users(consumer), roles.find_users(consumer)
        may_have_lost_role = self._may_have_lost_role(consumer, users_before, users)
        return replace(known, proved_links=proved, may_have_lost_role=may_have_lost_role)

    def _may_have_lost_role(self, consumer: Consumer, before: set[str], now: set[str]) -> bool:
        """Whether a role that it may have used is gone, by who could and can use its key."""
        recorded = self._before.consumers.get(consumer.id.lower(), consumer)
        own = {principal.lower() for principal in (*consumer.principals, *recorded.principals)}
        groups = before - self._no_groups
        is_replaced = not own.issubset(map(str.lower, consumer.principals))
        return bool((before - now) & (own | groups)) or (is_replaced and bool(before & own))

    async def _read_hsm_once(self, hsm: NamedKeyStore) -> HsmTrace:
        async with self._reading_hsms:
            if self._trace is None:
                try:
                    live = await self._cloud.hsms.find(hsm.name)
                    if self._step:
                        live = await with_own_activation(self._step, live)
                    why = "" if live else f"Azure doesn't list the HSM {hsm.name}"
                except AzureError as error:
                    self._hsm_errors.append(error)
                    live, why = None, f"the HSM {hsm.name} can't be read: {gap_text(error)}"
                self._trace = HsmTrace(live, why_unknown=why)
            return self._trace

    async def _read_version_once(
        self, hsm: NamedKeyStore, uri: str, versions: Sequence[KeyVersion] | Unread
    ) -> KeyRead:
        if isinstance(versions, Unread):
            return KeyRead(uri, versions)
        async with self._reading_key[uri]:
            if uri not in self._versions:
                data = self._cloud.hsm(hsm.uri)
                self._versions[uri] = await read_version(data, uri, versions, self._now_ms)
            return self._versions[uri]

    async def _read_access_once(self, hsm: NamedKeyStore, key: str) -> _KeyAccess:
        """Return a key's versions and roles; only the first call for a key reads them."""
        async with self._reading_key[key]:
            if key not in self._access:
                self._access[key] = await _read_access(self._cloud.hsm(hsm.uri), key)
            return self._access[key]


def _with_inaccessible(access: ConsumerAccess, names: Sequence[str]) -> ConsumerAccess:
    """Add the databases without SQL's reasons, which may be about the HSM that was lost."""
    return replace(access, inaccessible=tuple(Database(name, "Inaccessible") for name in names))


async def _read_access(hsm: HsmData, key: str) -> _KeyAccess:
    """Read a key's versions, and who may use it. Errors are returned, not raised."""
    versions: Sequence[KeyVersion] | Unread
    errors = []
    try:
        versions = await hsm.versions(key)
        # A scope may be case-sensitive, so the key is spelled as the HSM spells it.
        key = versions[0].name if versions else key
    except AzureError as error:
        errors.append(error)
        versions = Unread(Barrier.OTHER, _describe_unread(error))
    try:
        roles = RolesRead(tuple(await hsm.role_assignments(key)))
    except AzureError as error:
        unread = Unread(Barrier.OTHER, _describe_unread(error))
        return _KeyAccess(versions, RolesRead(unread=unread), [*errors, error])
    if any(assignment.role.lower() not in BUILT_IN for assignment in roles.assignments):
        try:
            definitions = await hsm.key_operations()
            custom = {role: tuple(uses) for role, uses in definitions.items()}
            roles = replace(roles, custom_roles=custom)
        except AzureError as error:
            errors.append(error)
    return _KeyAccess(versions, roles, errors)


def _describe_unread(error: AzureError) -> str:
    """Return why a read failed, and say so if the cause is a missing permission."""
    if why_failed(error) is Failure.FIREWALL:
        return f"the HSM's firewall refuses this machine: {gap_text(error)}"
    if why_failed(error) is Failure.ROLE:
        return f"a permission is missing: {gap_text(error)}"
    return gap_text(error)
