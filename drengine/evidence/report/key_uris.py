"""List the key URIs that instances had before the runs, and have after them."""

from collections.abc import Sequence
from typing import NamedTuple

from drengine.evidence.facts.types import EvidenceFacts


class KeyChange(NamedTuple):
    """The instances whose TDE protector went from one key to another.

    Attributes:
        old_uri: empty if no plan has read it.
        new_uri: as a run read it back from Azure.
    """

    instances: list[str]
    old_uri: str
    new_uri: str


def list_key_changes(runs: Sequence[EvidenceFacts]) -> list[KeyChange]:
    """Return each instance's first and last protector; those with the same two share an entry."""
    switches = [switch for facts in runs for switch in facts.hsm_switches]
    first_uris: dict[tuple[str, str], str] = {}
    last_uris: dict[tuple[str, str], str] = {}
    for switch in sorted(switches, key=lambda switch: switch.at_ms):
        instance = (switch.instance, switch.instance_id.lower())
        first_uris.setdefault(instance, switch.old_uri)
        last_uris[instance] = switch.new_uri
    names_by_uris: dict[tuple[str, str], list[str]] = {}
    for instance, new_uri in sorted(last_uris.items()):
        if first_uris[instance].lower() != new_uri.lower():
            names_by_uris.setdefault((first_uris[instance], new_uri), []).append(instance[0])
    return [KeyChange(names, *uris) for uris, names in names_by_uris.items()]
