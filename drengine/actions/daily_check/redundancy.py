"""Report a second region that doesn't serve, stopped replication, and a lost backup identity."""

from collections.abc import Iterator

from drengine.estate.complete_inventory import is_kept
from drengine.estate.differences import fixes
from drengine.estate.differences.estate import compare_estate
from drengine.estate.differences.records import Kind
from drengine.estate.inventory import Inventory
from drengine.runbook.types.findings import STOPS, Finding, warn


def redundancy_findings(inventory: Inventory, now_ms: int) -> Iterator[Finding]:
    """Warn of each additional region that doesn't serve, and each group that doesn't replicate.

    Seeding is no failure. A failover group without an instance that uses the HSM is left out.
    """
    instances = {instance["id"].lower() for instance in inventory["instances"]}
    groups = [
        group
        for group in inventory.get("failover_groups") or ()
        if instances & {group["primary"].lower(), group["secondary"].lower()}
    ]
    hsm = inventory["hsm"]
    present: Inventory = {"hsm": hsm, "failover_groups": groups, "kept": inventory.get("kept", {})}
    comparison = compare_estate({}, present, now_ms)
    for region in comparison.of_kind(Kind.REGION_NOT_SERVING):
        text = (
            f"the second region {region.resource} of {hsm['name']} is {region.present}, so the HSM"
            f" wouldn't survive the loss of {hsm['location']}"
        )
        yield warn("second-region", text, region.remedy.describe())
    for group in comparison.of_kind(Kind.REPLICATION_STOPPED):
        text = (
            f"the failover group {group.resource.rpartition('/')[2]} doesn't replicate: its state"
            f" is {group.present}. A failover would lose everything that was written since"
        )
        yield warn("replication", text, group.remedy.describe())


def backup_identity_findings(
    inventory: Inventory, identity: str, *, is_backed_up: bool
) -> Iterator[Finding]:
    """Warn if the HSM lacks the identity with which it writes its backups.

    Another identity replaces it if today's backup has succeeded.

    Parameters:
        identity: its resource id; empty if the backups use a SAS.
    """
    hsm = inventory["hsm"]
    attached = [attached_id.lower() for attached_id in hsm.get("identities") or ()]
    if not identity or identity.lower() in attached or is_kept(inventory, "hsm"):
        return
    if attached and is_backed_up:
        return
    text = (
        f"{hsm['name']} no longer has the identity {identity.rpartition('/')[2]}, with which it"
        " writes its backups"
    )
    advice = fixes.attach_identities(hsm, [identity]).describe()
    yield warn("backup-identity", text, advice, **{STOPS: True})
