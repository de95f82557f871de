"""Give `recover` what the kit knows about the lost HSM."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from drengine.app.kit.inventories import inventory_files
from drengine.app.kit.kit import Kit
from drengine.app.kit.unpack import domain_file
from drengine.app.plans.choose_inventory import choose_inventory
from drengine.app.plans.from_kit import STORAGE_INPUTS, config_for, kit_inputs, storage_inputs
from drengine.app.recover.documents import Documents
from drengine.app.recover.fill import Proposal
from drengine.app.secrets import SecretResolver
from drengine.errors import DrError
from drengine.model.runbook import Runbook

_KIT: Final = "the kit"
_EDIT: Final = "an UNSIGNED edit of drengine.yaml"


def add_documents(kit: Kit, documents: Documents) -> None:
    """Add the newest inventory, the security domain, the container and the identity."""
    config, name = config_for(kit, documents.name, is_lost=True), documents.name.lower()
    documents.in_kit = partial(inventory_files, kit, name)
    documents.add_from_kit()
    if kit.content.domain and documents.add_file(domain_file(kit), "sd_file"):
        documents.domains = [
            replace(one, hsm=name) if one.sha256 == kit.content.domain["sha256"] else one
            for one in documents.domains
        ]
    documents.container_url = config.container_url
    documents.container_source = _source_of(kit, "container_url")
    if config.storage_identity:
        documents.identities.insert(0, config.storage_identity)


def add_inputs(kit: Kit, proposal: Proposal, runbook: Runbook) -> None:
    """Add the inputs that only the kit has."""
    _add_storage(kit, proposal, runbook)
    # These were chosen by the rules of `recover`; where it found none, none fits.
    decided = (*STORAGE_INPUTS, "inventory", "sd_file", *proposal.found, *proposal.given)
    given = dict.fromkeys(map(runbook.name_of, decided), "")
    for name, value in kit_inputs(kit, runbook, proposal.lost.name, given).items():
        proposal.add(name, value, _source_of(kit, runbook.inputs[name].means or name))
    for name in ("container_url", *STORAGE_INPUTS):  # `recover` may have given another reason
        if name in proposal.found and proposal.found[name] == kit.effective_edits.get(name):
            proposal.sources[name] = _EDIT
    standby = proposal.text("standby_hsm")
    if standby and standby.lower() != kit.config.standby.lower():
        proposal.warnings.append(
            f"Only its tags say that {standby} is the standby; the kit names"
            f" {kit.config.standby or 'none'}. Confirm it with an owner before anyone approves"
        )


def consulted_inventories(proposal: Proposal, documents: Documents) -> list[str]:
    """Return the paths of the inventories from which the HSM's place and identity are taken."""
    newest = (choose_inventory(documents.inventories, None, ms) for ms in (proposal.began_ms, None))
    return [inventory.path for inventory in newest if inventory]


def _source_of(kit: Kit, name: str) -> str:
    """Return where the configuration's value for an input comes from."""
    edits, signed = kit.effective_edits, kit.content.config
    if name == "rpo_ms":
        is_edited = kit.config.objectives.get("rpo") != signed.objectives.get("rpo")
    else:
        is_edited = name in edits or kit.config.check.get(name) != signed.check.get(name)
    return _EDIT if is_edited else _KIT


def _add_storage(kit: Kit, proposal: Proposal, runbook: Runbook) -> None:
    """Use the kit's SAS if there is no identity, unless this machine lacks that secret."""
    if proposal.has("storage_identity") or "storage_sas" in proposal.given:
        return
    found = storage_inputs(kit, proposal.lost.name, proposal.text("container_url"))
    sas = str(found.get("storage_sas") or "")
    if not sas or not runbook.name_of("storage_sas") or proposal.has("target_container_url"):
        return
    try:
        if sas.startswith(("env:", "file:")):
            SecretResolver()(sas)
    except DrError as error:
        proposal.warnings.append(f"The kit's storage_sas isn't used: {error.message}")
    else:
        proposal.found["storage_sas"], proposal.sources["storage_sas"] = sas, _KIT
