"""Find the HSM, its standby, backups and consumers in Azure. Nothing is changed there."""

import tempfile
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import cast

from drengine.azure.blocking_calls import run_in_loop
from drengine.common.addresses import hsm_name
from drengine.common.azure_ids import is_same_id
from drengine.common.errors import AzureError, InputError
from drengine.common.text import format_names
from drengine.estate.azure_resources import HsmResource, HsmSurvey, find_named
from drengine.estate.backup_folders import primary_url
from drengine.estate.consumers.gaps import with_remedy
from drengine.estate.consumers.key_users import gap_text
from drengine.estate.hsm.lineage import lineage_of_tags
from drengine.estate.hsm.standby import StandbyState, standby_of, standbys_for
from drengine.estate.inventory import Inventory, SecurityDomainEntry
from drengine.host.connect import SignedIn, signed_in
from drengine.kit.format.config import Config
from drengine.kit.format.version import Content
from drengine.protect.init.request import Setup
from drengine.protect.readiness.take_inventory import InventoryRequest, write_inventory
from drengine.recover.planner.restore_options import read_restore_options


def read_azure[T](
    setup: Setup,
    what: str,
    work: Callable[[SignedIn], Awaitable[T]],
    inventory: Inventory | None = None,
) -> T:
    """Run `work` in a read-only Azure session, and return its result.

    Each call has its own session, because `init` asks questions between its reads. The HSMs in
    `inventory` are read by their ids.
    """

    async def sign_in_and_work() -> T:
        signing_in = signed_in(
            setup.home, setup.sign_in, setup.reporter, only_reads=True, inventory=inventory
        )
        async with signing_in as session, setup.reporter.reading(what):
            return await work(session)

    return run_in_loop(sign_in_and_work())


def active_hsms(setup: Setup, wanted: str = "", inventory: Inventory | None = None) -> HsmSurvey:
    """Return the activated HSMs of every readable subscription, and warn of unchecked scopes.

    Parameters:
        wanted: the name of an HSM that is read by its id if a list fails, as during the outage of
            any region that has an HSM.
        inventory: its last inventory, which has that id.
    """

    async def list_active(session: SignedIn) -> HsmSurvey:
        survey = await session.cloud.hsms.survey()
        # `gaps` has the error of each scope that couldn't be searched.
        for error in survey.gaps.values():
            setup.warn(f"Not searched for HSMs: {gap_text(error)}")
        live = list(survey.live)
        has_outage = any(error.transient for error in survey.gaps.values())
        if wanted and has_outage and find_named(live, wanted) is None:
            with suppress(AzureError):  # `named_hsm` reports that the search is incomplete
                unlisted = await session.cloud.hsms.find(wanted)
                live += [unlisted] if unlisted else []
        active = [hsm for hsm in live if hsm.activation_status == "Active"]
        return replace(survey, live=active)

    return read_azure(setup, "searching for Managed HSMs", list_active, inventory)


def is_standby(hsm: HsmResource) -> bool:
    """Return whether an HSM is a standby that hasn't taken over."""
    standby = standby_of(hsm)
    return standby is not None and standby.state != StandbyState.TAKEN_OVER


def named_hsm(survey: HsmSurvey, typed: str) -> HsmResource:
    """Return the HSM with a name, URL or id; raise `InputError` if it is missing or a standby."""
    name = hsm_name(typed.strip())
    hsm = find_named(survey.live, name)
    if hsm is None:
        raise _not_found_error(survey, name)
    if is_standby(hsm):
        raise InputError(f"{hsm.name} is a standby", hint="Name the HSM whose keys it has.")
    return hsm


def _not_found_error(survey: HsmSurvey, name: str) -> InputError:
    message = f"no subscription that you can read has an activated Managed HSM {name}".strip()
    advice = "You need the role Reader on it. If it is lost: drengine recover"
    if survey.gaps:
        unread = format_names(sorted({gap_text(error) for error in survey.gaps.values()}))
        message += f", but the search is incomplete: {unread}"
    if any(error.transient for error in survey.gaps.values()):
        advice = f"Try again later. {advice}"
    if survey.live:
        advice = f"Found: {format_names([hsm.name for hsm in survey.live])}. {advice}"
    return InputError(message, hint=advice)


def with_hsm(config: Config, hsm: HsmResource, hsms: Sequence[HsmResource]) -> Config:
    """Return the configuration with this HSM and its standby.

    A standby that is already configured stays, unless it is this HSM itself.
    """
    standbys = (other.name for other in standbys_for(hsm.name, hsms) if is_standby(other))
    configured_standby = config.standby if config.standby.lower() != hsm.name.lower() else ""
    hsm_id = config.hsm if is_same_id(config.hsm, hsm.id) else hsm.id
    return replace(config, hsm=hsm_id, standby=configured_standby or next(standbys, ""))


@dataclass(frozen=True, slots=True)
class BackupSearch:
    """The container with the newest backup, and the identity for it; each may be empty.

    Attributes:
        unread: what the search could not read.
    """

    container_url: str
    identity: str
    unread: Sequence[str]


def find_backups(setup: Setup, hsm: HsmResource) -> BackupSearch:
    """Find the container with an HSM's newest backup, and the HSM's identity for writing to it.

    Containers outside the HSM's resource group come first. If the request already names a
    container, no other one is searched for.
    """

    async def search(session: SignedIn) -> BackupSearch:
        await session.cloud.hsms.locate([], [hsm.id])
        options = await read_restore_options(
            session.cloud,
            hsm.name,
            lineage=lineage_of_tags(hsm.name, hsm.tags),
            began_ms=0,  # their sizes aren't needed
            container_url=setup.request.container_url,
            identities=hsm.identities,
            needs_identity=len(hsm.identities) > 1,
            outside_group_of=hsm.id,
        )
        # An HSM backs up only with an identity that is attached to it.
        # The identity that the search has chosen sorts first.
        attached = sorted(hsm.identities, key=lambda identity: identity != options.storage_identity)
        unread = list(dict.fromkeys(options.unread))
        return BackupSearch(primary_url(options.container_url), next(iter(attached), ""), unread)

    return read_azure(setup, f"searching for backups of {hsm.name}", search)


def take_inventory(
    setup: Setup, content: Content, previous: Inventory | None, recorded_domain: bytes | None = None
) -> Inventory | None:
    """Return a new inventory; None with a warning if an Azure request fails, as without a role.

    Parameters:
        previous: the inventory that supplies the values which can't be read now.
        recorded_domain: the security domain file that `previous` describes, if it is at hand.
    """
    config = content.config
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder, "new")
        request = InventoryRequest(
            config.hsm,
            out,
            setup.request.sd_file,
            config.container_url,
            is_new_domain=setup.request.is_new_domain,
            recorded_domain=recorded_domain,
            sql_servers=config.named_servers,
        )
        try:
            inventory = write_inventory(
                setup.home, request, setup.sign_in, setup.reporter, previous
            )
        except AzureError as error:
            why = error.message.rstrip(".")
            setup.warn(f"No inventory was taken: {why}. Correct that, and repeat this command.")
            return None
    for note in inventory.notes:
        setup.warn(with_remedy(note))
    setup.outcome.inventory = inventory.counts
    return {
        **inventory.document,
        "security_domain": cast("SecurityDomainEntry", dict(content.domain)),
    }
