"""Propose a private HSM where an Azure Policy denies a public one."""

from __future__ import annotations

from dataclasses import replace

from drengine.actions.hsm.create import firewall
from drengine.actions.hsm.network import is_private_hsm
from drengine.actions.hsm.policies import requiring
from drengine.app.connect import SignedIn
from drengine.app.plans.choose_inventory import choose_inventory
from drengine.app.recover.documents import Documents
from drengine.app.recover.fill import Proposal
from drengine.app.recover.reader import AzureReader
from drengine.model.cloud import NewHsm
from drengine.model.findings import named
from drengine.model.tags import choose_tags


def follow_network_policy(proposal: Proposal, documents: Documents, reader: AzureReader) -> None:
    """Set `public_access` to false if that satisfies a policy, and the user chose no network.

    If the policies can't be read, nothing changes here: the plan warns about that.
    """
    group = proposal.text("resource_group")
    name = proposal.text("target_hsm")
    location = proposal.text("location")
    if not (group and name and location):
        return
    if proposal.has("public_access") or proposal.has("operator_addresses"):
        return
    inventory = choose_inventory(documents.inventories, None, proposal.began_ms)
    if inventory and is_private_hsm(inventory.hsm):
        return  # the plan gives the new HSM the same firewall
    tags = choose_tags(proposal.given.get("tags"), inventory.hsm.get("tags") if inventory else None)

    async def read_policies(session: SignedIn) -> list[str]:
        public = NewHsm(
            resource_group=group,
            name=name,
            location=location,
            tenant=session.where.tenant,
            admins=(session.where.principal,),
            purge_protection=True,
            soft_delete_days=90,
            tags=tags.tags,
            network=firewall(None, public_access=True, trusted_services=True),
        )
        rules = firewall(None, public_access=False, trusted_services=True)
        private = replace(public, public_access=False, network=rules)
        return await requiring(session.cloud, public, private)

    policy_ids = reader.read(proposal.lost.name, read_policies)
    if not policy_ids:
        return
    proposal.found["public_access"] = False
    proposal.sources["public_access"] = "an Azure Policy denies a public HSM"
    policy_names = named([policy_id.rpartition("/")[2] for policy_id in policy_ids])
    if inventory and inventory.hsm.get("private_endpoints"):
        consequence = (
            "The run creates private endpoints like the source's, and this machine must use one"
        )
    else:
        consequence = (
            "The run will wait until your network team has created a private endpoint for"
            " this machine; none of the source is known"
        )
    proposal.warnings.append(
        f"An Azure Policy ({policy_names}) denies a public HSM, so {name} is private."
        f" {consequence}. A firewall with default Deny, trusted services and this"
        " machine's public address needs no endpoint, and the built-in policy allows it: "
        + proposal.retry("--input", "operator_addresses=ADDRESS")
    )
