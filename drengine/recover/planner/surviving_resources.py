"""Give a new HSM a resource group and an identity that don't depend on the lost region."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass

from drengine.actions.hsm.create import CREATE
from drengine.azure.ports import Subscription
from drengine.common.azure_ids import group_id, is_same_id, part_of_id
from drengine.common.errors import AzureError
from drengine.common.secret import USER_DELEGATION
from drengine.estate.azure_permissions import find_missing_actions
from drengine.estate.differences.failover_needs import REGIONAL, RegionNeeds, is_assignable_in
from drengine.estate.inventory import IdentityEntry
from drengine.recover.planner.fill_inputs import PlanProposal
from drengine.recover.planner.find_documents import RecoveryDocuments
from drengine.recover.planner.reader import AzureReader
from drengine.runs.plans.choose_inventory import choose_inventory

_CREATE_HSM = "Microsoft.KeyVault/managedHSMs/write"


@dataclass(frozen=True, slots=True)
class _Survivors:
    """The ids of an identity and of a resource group that can be used; empty if there is none."""

    identity: str = ""
    group: str = ""


def prefer_survivors(
    proposal: PlanProposal,
    documents: RecoveryDocuments,
    reader: AzureReader,
    decided: Collection[str],
) -> None:
    """Replace the inputs `resource_group` and `storage_identity` if they are in the lost region.

    The inventory says where they are, and which others there are. Without a replacement they stay,
    except for an identity that Azure is certain to refuse: the run then uses a SAS.

    Parameters:
        decided: the inputs that the user or the company has set. They are never replaced.
    """
    newest = choose_inventory(documents.inventories, None, proposal.began_ms)
    if newest is None or proposal.lost.listed is None or proposal.has("adopt"):
        return
    needs = RegionNeeds(newest.read(), proposal.lost.listed.location)
    location = proposal.text("location")
    candidates = [
        entry for entry in needs.surviving_identities if is_assignable_in(entry, location)
    ]
    survivors = _Survivors()
    if candidates:
        container = proposal.text("target_container_url") or proposal.text("container_url")
        survivors = reader.read(
            proposal.lost.name,
            lambda session: _find_usable(session.cloud.subscription, needs, candidates, container),
        )
    if "resource_group" not in decided:
        _replace_group(proposal, needs, survivors.group)
    identity = needs.identity(proposal.text("storage_identity"))
    if identity is None:
        return
    is_refused = not is_assignable_in(identity, location)
    if not (is_refused or needs.is_lost(identity["location"])):
        return
    can_replace = "storage_identity" not in decided
    if can_replace and survivors.identity:
        source = f"it has a role on the backups, and isn't in {needs.lost_region}"
        proposal.replace("storage_identity", survivors.identity, source)
    elif is_refused:
        _avoid_refusal(proposal, identity, can_replace=can_replace)


def _replace_group(proposal: PlanProposal, needs: RegionNeeds, surviving_group: str) -> None:
    """Use the surviving resource group if the chosen one is in the lost region."""
    chosen = group_id(proposal.subscription, proposal.text("resource_group"))
    if not (surviving_group and needs.is_group_lost(chosen)):
        return
    group = surviving_group
    if is_same_id(part_of_id(group, "subscriptions"), proposal.subscription):
        group = part_of_id(group, "resourceGroups")
    source = f"that of an identity for the backups; the lost HSM's is in {needs.lost_region}"
    proposal.replace("resource_group", group, source)


def _avoid_refusal(proposal: PlanProposal, identity: IdentityEntry, *, can_replace: bool) -> None:
    """Use a SAS instead of an identity that is restricted to another region, or else warn."""
    restriction = (
        f"The identity {identity['id'].rpartition('/')[2]} has the isolation scope {REGIONAL}, so"
        f" Azure refuses it for an HSM outside {identity['location']}"
    )
    if can_replace:
        del proposal.found_inputs["storage_identity"], proposal.sources["storage_identity"]
        proposal.add("storage_sas", USER_DELEGATION, "no identity can be used in that region")
        restriction += ". The run uses a SAS, which doesn't pass a storage firewall"
    proposal.warnings.append(f"{restriction}. To use another identity: --input storage_identity=ID")


async def _find_usable(
    subscription: Subscription,
    needs: RegionNeeds,
    candidates: Sequence[IdentityEntry],
    container_url: str,
) -> _Survivors:
    """Return the first identity and the first group that Azure confirms the run can use."""
    identity = ""
    group = ""
    for candidate in candidates:
        with suppress(AzureError):
            if not identity and await _can_use(subscription, candidate["id"], container_url):
                identity = candidate["id"]
            own_group = needs.surviving_group(candidate)
            if own_group and not group and await _may(subscription, [_CREATE_HSM], own_group):
                group = own_group
    return _Survivors(identity, group)


async def _can_use(subscription: Subscription, identity: str, container_url: str) -> bool:
    """Return whether an identity exists, may write to a container, and may be assigned."""
    principal = await subscription.principal_of(identity)
    if not principal or await subscription.may_write_blobs(principal, container_url) is False:
        return False
    return await _may(subscription, CREATE.spec.permissions.identity, identity)


async def _may(subscription: Subscription, actions: Sequence[str], scope: str) -> bool:
    return not find_missing_actions(await subscription.permissions(scope), actions)
