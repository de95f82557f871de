"""Say what serves after the loss of a region, and what waits for that region."""

from collections.abc import Iterator

from drengine.estate.recovery.outcome import ProtectionFacts
from drengine.estate.recovery.rows import ON_PARTNER, WRITTEN_OFF, Health, abbreviate
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.report.resource_rows import list_resource_rows


def describe_lost_region(
    recovery: EvidenceFacts, comparison: ProtectionFacts | None
) -> Iterator[tuple[str, str]]:
    """Yield labels and sentences, as long as instances of a lost region are missing."""
    if not recovery.lost_region or (comparison and comparison.is_protected):
        return
    rows = list_resource_rows(recovery, comparison)
    replaced = [row.resources[0] for row in rows if row.state == ON_PARTNER]
    # Only a comparison shows that a database has no partner.
    down = [row.resources[0] for row in rows if comparison and row.state == WRITTEN_OFF]
    subjects = {"the databases of": down, "the replication to": replaced}
    waiting = [f"{subject} {abbreviate(names)}" for subject, names in subjects.items() if names]
    if not waiting:
        return
    serving = [f"{row.cells[0]} ({row.cells[1]})" for row in rows if row.health is Health.GOOD]
    if serving:
        hsm = recovery.inputs.get("target_hsm")
        yield "Serving", abbreviate(serving) + (f", with keys from {hsm}." if hsm else ".")
    risk = " Until then, there is no second copy." if replaced else ""
    region = recovery.lost_region
    yield "Waiting", f"For {region} or a replacement: {', and '.join(waiting)}.{risk}"
    recorded = recovery.users.written_off_databases if recovery.users else {}
    if unrecorded := [name for name in replaced if name.lower() not in recorded]:
        doubt = "A failover group replicates all databases, but a new one may not have arrived."
        yield "Unchecked", f"No inventory lists the databases of {abbreviate(unrecorded)}. {doubt}"
