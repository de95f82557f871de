"""Find the HSMs that have served, and have key versions which the production HSM lacks.

They keep their backups whatever was accepted, because nothing else has those versions.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from drengine.actions.hsm.failback import key_versions
from drengine.actions.key_use.ask_written_off import find_responding
from drengine.actions.lookup.replacement import read_replacement
from drengine.azure.blocking_calls import run_in_loop
from drengine.common.errors import DrError
from drengine.common.text import format_names
from drengine.estate.azure_resources import key_entry
from drengine.estate.check_findings import CheckFinding
from drengine.estate.differences import fixes
from drengine.estate.differences.inventory_losses import list_lost_versions, version_id
from drengine.estate.hsm.standby import StandbyState, standby_of
from drengine.estate.inventory import Inventory, KeyEntry
from drengine.host.connect import signed_in
from drengine.host.sign_in import SignIn
from drengine.kit.format.hsm_succession import ProductionHsm
from drengine.kit.inventories import newest_inventory
from drengine.kit.kit import Kit
from drengine.kit.production import read_production, storage_after
from drengine.protect.probe.state import ProbeState
from drengine.runs.past_checks.history import OWN_KEYS_RULE, UNBACKED_RULE


@dataclass(frozen=True, slots=True)
class HsmWithOwnKeys:
    """Such an HSM. `finding` names its versions that aren't already reported as lost, if any."""

    place: ProductionHsm
    finding: CheckFinding | None


def find_hsms_with_own_keys(
    kit: Kit, sign_in: SignIn, inventory: Inventory
) -> Iterator[HsmWithOwnKeys]:
    """Yield each of them that responds.

    Parameters:
        inventory: today's of the production HSM; if it is empty, the kit's newest one is used.
    """
    production = read_production(kit)
    runs_by_hsm = dict(production.former_hsms)
    for switch in production.partial_switches:
        runs_by_hsm[switch.target] = (*production.recoveries, switch)
    if runs_by_hsm and not inventory:
        inventory = newest_inventory(kit, production.hsm)
    if "keys" not in inventory:
        return
    present = set(map(version_id, inventory["keys"]))
    reported = {version_id(entry["key"]) for entry in list_lost_versions(inventory)}
    for hsm, runs in sorted(runs_by_hsm.items()):
        keys = run_in_loop(_read_keys(kit, sign_in, hsm, newest_inventory(kit, hsm)))
        own = set(map(version_id, keys)) - present
        if not own:
            continue
        finding = None
        if names := sorted(map("/".join, own - reported)):
            text = f"{hsm} has key versions that {production.hsm} lacks: {format_names(names)}"
            advice = (
                f"Don't delete {hsm} while they are needed. To restore a whole key from its"
                f" backup: {fixes.restore_key_command(production.hsm)}"
            )
            about = f"{production.hsm} {', '.join(names)}"
            finding = CheckFinding(f"{OWN_KEYS_RULE}{hsm}", text, advice, about=about)
        yield HsmWithOwnKeys(ProductionHsm(hsm, storage_after(kit, runs)), finding)


def unbacked_findings(
    probed: ProbeState, production: str, inventory: Inventory, compared: Collection[str]
) -> Iterator[CheckFinding]:
    """Yield the versions that the probe saw in use on a former HSM, and that production lacks.

    One that was created after that HSM's last check is in no inventory, so no comparison finds it.

    Parameters:
        inventory: that of the production HSM.
        compared: the HSMs from `find_hsms_with_own_keys`, whose versions are already reported.
    """
    if "keys" not in inventory:
        return
    lost = [entry["key"] for entry in list_lost_versions(inventory)]
    known = {"/".join(version_id(key)) for key in (*inventory["keys"], *lost)}
    for hsm, versions in sorted(probed.list_left_unbacked(production).items()):
        names = [name for name in versions if name.lower() not in known]
        if names and hsm not in compared:
            text = (
                f"{production} lacks key versions that the probe last found in use on {hsm},"
                f" without a backup: {format_names(names)}"
            )
            advice = (
                f"Data and database backups that depend on them may open only with {hsm}. If it"
                " still exists, don't delete it."
            )
            about = f"{production} {', '.join(names)}"
            yield CheckFinding(f"{UNBACKED_RULE}{hsm}", text, advice, about=about)


async def _read_keys(
    kit: Kit, sign_in: SignIn, hsm: str, recorded: Inventory
) -> Sequence[KeyEntry]:
    """Return an HSM's versions, or the recorded ones if it responds but can't be read."""
    keys: Sequence[KeyEntry] = ()
    with suppress(DrError):
        async with signed_in(kit.home, sign_in, only_reads=True) as session:
            cloud = session.cloud
            if not await find_responding(cloud, [hsm], session.identity.hsm_suffix):
                return ()
            keys = recorded.get("keys", ())
            trace = await cloud.hsms.trace(hsm)
            if trace.live is None:
                return keys if trace.why_unknown else ()
            standby = standby_of(trace.live)
            if standby and standby.state != StandbyState.TAKEN_OVER:
                return ()  # it holds a backup of the production HSM
            if await read_replacement(cloud, trace, recorded, with_rebuilds=True):
                return ()  # `with_replacements` backs it up
            versions = await key_versions(cloud.hsm(trace.live.uri))
            keys = list(map(key_entry, versions.values()))
    return keys
