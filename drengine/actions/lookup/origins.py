"""Find out whether anything confirms that a plan's security domain and backup are the source's.

The facts use only what the plan has frozen. They are the same on every machine, so moving or
copying a file voids no approval.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, FactSpec, StepContext
from drengine.actions.lookup.inventory import inventory_if_any, read_inventory
from drengine.actions.lookup.planned_backup import backup_folder_of
from drengine.actions.shapes.plan import Discovered
from drengine.actions.shapes.restore_facts import BackupOrigin, DomainOrigin
from drengine.ceremony.domain_file import split_reference
from drengine.estate.backup_folders import recorded_folders
from drengine.estate.document_shapes import DomainFileDate, DomainOwner
from drengine.estate.hsm.domain_names import is_named_for
from drengine.estate.hsm.lineage import lineage_of
from drengine.estate.inventory import Inventory
from drengine.runbook.types.catalogue import Needs, Parameter


def read_modified_ms(path: str) -> int | None:
    """Return when a security domain's file was last modified; None if that can't be read."""
    try:
        return int(split_reference(Path(path))[0].stat().st_mtime * 1000)
    except OSError:
        return None


def find_domain_origin(
    inputs: Mapping[str, Any], plan: Discovered, inventory: Inventory, modified_ms: int | None
) -> DomainOrigin:
    """Return which security domain file a plan has, and whether its inventory records it."""
    file = inputs["sd_file"]
    # A kit may hold only a description of the domain, which is a file with another digest.
    domain = plan.get("domain") or file
    recorded = inventory.get("security_domain") or {}
    return {
        "hsm": inputs["source_hsm"],
        "path": file.get("path", ""),
        "modified_ms": modified_ms,
        "is_recorded": recorded.get("sha256") == domain["sha256"],
        "inventory_at": inventory.get("taken_at", ""),
    }


def find_backup_origin(folder: str, inventory: Inventory) -> BackupOrigin:
    """Return whether a plan's inventory records its backup."""
    return {"is_recorded": folder in recorded_folders(inventory)}


async def discover_domain_date(ctx: StepContext) -> DomainFileDate:
    """Return when the security domain file was last modified. Its content has no date."""
    path = ctx.values["file"].get("path")
    return {"modified_ms": read_modified_ms(path) if path else None}


async def discover_domain_owner(ctx: StepContext) -> DomainOwner:
    """Return whether nothing ties the security domain file to the lost HSM, not even its name."""
    values: Any = ctx.values
    inventory = read_inventory(ctx.objects, values["inventory"]) if values.get("inventory") else {}
    recorded = inventory.get("security_domain") or {}
    if recorded.get("sha256") == values["domain"]["sha256"]:
        return {"is_unknown": False}
    hsm = str(values["hsm"])
    own_names = (ctx.past_lineage(hsm) | lineage_of(inventory)).names(hsm)
    file, name_in_terraform = split_reference(Path(values["file"].get("path") or ""))
    is_named = any(is_named_for(name_in_terraform or str(file), name) for name in own_names)
    return {"is_unknown": not is_named}


async def observe_domain_origin(ctx: StepContext) -> DomainOrigin:
    """Return the planned security domain file, and whether the inventory records it."""
    file_date = ctx.plan.get("domain_date")
    modified_ms = file_date["modified_ms"] if file_date else None
    return find_domain_origin(ctx.inputs, ctx.plan, inventory_if_any(ctx), modified_ms)


async def observe_backup_origin(ctx: StepContext) -> BackupOrigin:
    """Return whether the inventory records the planned backup."""
    return find_backup_origin(backup_folder_of(ctx) or "", inventory_if_any(ctx))


DISCOVERIES: Final = (
    DiscoverySpec(
        "securitydomain.date",
        discover_domain_date,
        (Parameter("file", "the security domain file", type="object"),),
    ),
    DiscoverySpec(
        "securitydomain.owner",
        discover_domain_owner,
        (
            Parameter("hsm", "the lost HSM", type="string"),
            Parameter("file", "the security domain file", type="object"),
            Parameter("domain", "the result of securitydomain.inspect", type="object"),
            Parameter("inventory", "the HSM's inventory", required=False, type="object"),
        ),
    ),
)
FACTS: Final = (
    FactSpec(
        "domain-origin",
        observe_domain_origin,
        needs=Needs(("sd_file", "source_hsm")),
        reads=("inventory", "securitydomain.date", "securitydomain.inspect"),
    ),
    FactSpec("backup-origin", observe_backup_origin, reads=("backup.resolve", "inventory")),
)
