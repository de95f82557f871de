"""Find what decides the steps of each way, so that its estimate is that of the later plan."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from drengine.actions.hsm.create import firewall
from drengine.actions.hsm.network import is_private_hsm
from drengine.actions.hsm.policies import requiring
from drengine.app.connect import SignedIn
from drengine.app.recover.compare import Loss
from drengine.app.recover.duration import Conditions
from drengine.app.recover.reader import AzureReader
from drengine.app.recover.ways import Way
from drengine.model.cloud import NewHsm, hsm_entry
from drengine.model.ids import group_of
from drengine.model.tags import choose_tags


def find_conditions(reader: AzureReader, loss: Loss, options: Sequence[Way]) -> Conditions:
    """Return the facts that decide which steps each option has, so that estimates match the plan.

    Azure policies are read only if a rebuild is possible.
    """
    may_rebuild = any(option.rebuilds and not option.why_not for option in options)
    inputs = loss.proposal.given
    live = loss.proposal.lost.live
    hsm = loss.inventory.get("hsm") or (hsm_entry(live) if live else {})
    endpoint_count = len(loss.inventory.get("endpoints") or hsm.get("private_endpoints") or ())
    stays_private = is_private_hsm(hsm) and not _equals_boolean(
        inputs.get("allow_all_networks"), "true"
    )
    is_private = stays_private or _equals_boolean(inputs.get("public_access"), "false")
    return Conditions(
        run_class=loss.run_class,
        requires_protection=may_rebuild and _requires_protection(reader, loss),
        endpoints=endpoint_count,
        needs_endpoint=endpoint_count > 0 and is_private and not inputs.get("operator_addresses"),
    )


def _equals_boolean(value: object, word: str) -> bool:
    """Compare a boolean input, which is still text if it comes from the command line."""
    return str(value).lower() == word


def _requires_protection(reader: AzureReader, loss: Loss) -> bool:
    """Return whether a policy requires purge protection where the new HSM is likely to be."""
    proposal = loss.proposal
    lost = proposal.lost
    hsm = loss.inventory.get("hsm") or {}
    group = proposal.text("resource_group") or (proposal.hsm_id and group_of(proposal.hsm_id))
    # Such a policy rarely depends on the region, so any will do until the user names one.
    regions = (proposal.text("location"), lost.next_region, hsm.get("location"))
    location = next(filter(None, (*regions, *loss.azure.regions)), "")
    if not (group and location) or lost.why_unknown:
        return False

    async def read_policies(session: SignedIn) -> list[str]:
        new_hsm = NewHsm(
            resource_group=group,
            name=proposal.text("target_hsm") or lost.name,
            location=location,
            tenant=session.where.tenant,
            admins=(session.where.principal,),
            purge_protection=False,
            soft_delete_days=90,
            tags=choose_tags(proposal.given.get("tags"), hsm.get("tags")).tags,
            public_access=False,
            network=firewall(None, public_access=False, trusted_services=True),
        )
        return await requiring(session.cloud, new_hsm, replace(new_hsm, purge_protection=True))

    return bool(reader.read(lost.name, read_policies))
