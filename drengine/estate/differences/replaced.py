"""Decide whether the HSM under a recorded name is still the one that was recorded."""

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum

from drengine.estate.differences.estate import compare_hsm
from drengine.estate.differences.keys import compare_keys
from drengine.estate.differences.records import Difference, Kind, Topic, Unknown
from drengine.estate.inventory import Inventory


class Replaced(StrEnum):
    """Whether an HSM was replaced. Only `YES` may satisfy a guard."""

    YES = "replaced"
    POSSIBLY = "possibly replaced"
    NO = "not replaced"
    UNKNOWN = "unknown"


class Evidence(StrEnum):
    """What a judgement is based on. Each value is a clause about the HSM."""

    HAS_RECORDED_KEY = "it has a recorded key version"
    HAS_DELETED_KEY = "a recorded key is soft-deleted in it"
    NOT_ACTIVATED = "it is not activated"
    NO_RECORDED_KEY = "it has none of the recorded key versions, not even soft-deleted"
    NO_LIVE_KEY = "it has none of the recorded key versions"
    CREATED_AGAIN = "its creation time has changed, and its keys can't be read"
    NONE = "its keys can't be compared with an inventory"


@dataclass(frozen=True, slots=True)
class Replacement:
    """Whether an HSM was replaced, and why that is concluded."""

    verdict: Replaced
    evidence: Evidence

    @property
    def is_suspected(self) -> bool:
        """Whether it was, or possibly was, so that its backups aren't the recorded HSM's."""
        return self.verdict in (Replaced.YES, Replaced.POSSIBLY)


def judge_replacement(
    recorded: Inventory,
    present: Inventory,
    *,
    deleted_keys: Collection[str] | None = None,
) -> Replacement:
    """Decide whether the HSM in `present` has replaced the one of the same name in `recorded`.

    Parameters:
        present: needs only `hsm`, and `keys` if all of them could be listed.
        deleted_keys: the names of all its soft-deleted keys; None if they couldn't be listed.
    """
    names = {(side.get("hsm") or {}).get("name", "").lower() for side in (recorded, present)}
    if len(names) > 1 or "" in names:
        return Replacement(Replaced.UNKNOWN, Evidence.NONE)
    recorded_keys, present_keys = recorded.get("keys") or (), present.get("keys")
    # The keys come first, because Resource Manager shows an activation late.
    if present_keys and compare_keys(recorded_keys, present_keys).common:
        return Replacement(Replaced.NO, Evidence.HAS_RECORDED_KEY)
    results = list(compare_hsm(recorded, present))
    changed = {result.kind: result.present for result in results if isinstance(result, Difference)}
    if changed.get(Kind.ACTIVATION) == "NotActivated":
        return Replacement(Replaced.YES, Evidence.NOT_ACTIVATED)
    if present_keys is None and Kind.CREATION_TIME in changed:
        return Replacement(Replaced.POSSIBLY, Evidence.CREATED_AGAIN)
    if present_keys is None or not recorded_keys:
        return Replacement(Replaced.UNKNOWN, Evidence.NONE)
    if deleted_keys is None:
        return Replacement(Replaced.POSSIBLY, Evidence.NO_LIVE_KEY)
    recorded_names = {key["name"].lower() for key in recorded_keys}
    if recorded_names.isdisjoint(name.lower() for name in deleted_keys):
        return Replacement(Replaced.YES, Evidence.NO_RECORDED_KEY)
    # A replacement may have a deleted key of a recorded name, too.
    if Kind.CREATION_TIME in changed or Unknown(Topic.CREATION_TIME) in results:
        return Replacement(Replaced.POSSIBLY, Evidence.NO_LIVE_KEY)
    return Replacement(Replaced.NO, Evidence.HAS_DELETED_KEY)
