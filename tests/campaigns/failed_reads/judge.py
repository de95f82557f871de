"""Judge a command that ran with a failed read, by comparing it with its run without one.

Each oracle yields what is wrong. `test_judge.py` shows that each of them can fail.
"""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from campaigns.failed_reads.reads import CONSUMER_QUERY, CONSUMER_TYPES, Request
from campaigns.failed_reads.stage import Outcome
from campaigns.failed_reads.wire import Failure, Fault, Response, Side

_REBUILD = "mhsm-full-recovery"
_SAYS_PURGED = re.compile(r"\b(was|and) purged")
NAMES_CAUSE = {
    Fault.REFUSED: r"403|permission|\brole\b",
    Fault.SERVER_ERROR: "500",
    Fault.THROTTLED: "429",
    # For a private storage account, a broken connection can't be told from its firewall.
    Fault.BROKEN: "Disconnected|can't be reached",
    Fault.FILTERED: r"permission|\brole\b",
}
_SEARCHES = (CONSUMER_QUERY, "subscriptions", "microsoft.sql/managedinstances/*/keys")
_PROOFS_OF_BACKUP = (
    "HSM /keys",
    "HSM /keys/versions",
    "HSM /backup/pending",
    "storage backups list",
)
_NAMES_IN_INVENTORY = {
    "azure_roles": lambda role: role["properties"]["principalId"],
    "consumers": lambda consumer: consumer["name"],
    "diagnostic_settings": lambda setting: setting["name"],
    "endpoints": lambda endpoint: endpoint["id"].rpartition("/")[2],
    "failover_groups": lambda group: group["name"],
    "instances": lambda instance: instance["name"],
    "keys": lambda key: f"{key['name']}/{key['version'][:8]}",
    "locks": lambda lock: lock["name"],
    "roles": lambda role: role["name"],
    "standbys": lambda standby: standby["name"],
}


class Scene(StrEnum):
    """A command, and the state of the estate in which it runs."""

    INIT = "init"
    CHECK = "check"
    WHAT_IF = "what-if"
    DELETED = "deleted"
    PURGED = "purged"


@dataclass(frozen=True)
class Play:
    """One run of a command with a failure.

    Attributes:
        usual: how the command ends without it.
        exchanges, failed: as in `Wire`.
    """

    scene: Scene
    failure: Failure
    usual: Outcome
    outcome: Outcome
    exchanges: Sequence[tuple[Request, Response | None]] = ()
    failed: Sequence[Request] = ()

    @property
    def is_of_bystander(self) -> bool:
        """Whether only other teams' resources are affected. An odd entry is always another's."""
        is_added = self.failure.fault is Fault.ODD_ENTRY and self._lists_whole_resources
        return self.failure.side is Side.BYSTANDER or is_added

    @property
    def has_failed_search(self) -> bool:
        """Whether a consumer could be missing because of the failure."""
        # A recovery searches only the inventory's subscriptions, and claims nothing about others.
        is_elsewhere = self.failure.side is Side.BYSTANDER or self.failure.kind == "subscriptions"
        if is_elsewhere and self.scene not in (Scene.INIT, Scene.CHECK):
            return False
        is_search = self.failure.kind.lower() in (*_SEARCHES, *CONSUMER_TYPES)
        return is_search and self.failure.fault is not Fault.ODD_ENTRY and bool(self.failed)

    @property
    def _lists_whole_resources(self) -> bool:
        kind = self.failure.kind
        return "*" not in kind or kind.endswith("instanceFailoverGroups")


def judge(play: Play) -> list[str]:
    """Return what is wrong with a play, each with the name of its oracle."""
    return [f"{name}: {text}" for name, oracle in ORACLES.items() for text in oracle(play)]


def find_tracebacks(play: Play) -> Iterator[str]:
    """No failed read ends in an exception, not even in one that `check` turns into a finding."""
    return describe_crashes(play.outcome)


def describe_crashes(outcome: Outcome) -> Iterator[str]:
    """Yield the end of each traceback that a command wrote, or else its message about a bug."""
    for crash in outcome.crashes:
        yield " ".join(" ".join(crash.splitlines()[-4:]).split())
    text = f"{json.dumps(outcome.document)}\n{outcome.messages}"
    bug = re.search(r"(a bug\b|DR-X001|Traceback).{0,160}", text)
    if bug and not outcome.crashes:
        yield bug[0]


def find_stops_by_bystander(play: Play) -> Iterator[str]:
    """Another team's resource changes neither what a command achieves nor what it proposes."""
    if not play.is_of_bystander or play.outcome.crashes:
        return
    if play.outcome.has_stopped:
        yield f"exit code {play.outcome.exit_code}: {play.outcome.document.get('message')}"
        return
    usual, now = _list_achievements(play.usual), _list_achievements(play.outcome)
    for achievement in sorted(usual - now):
        yield f"missing: {achievement}"


def find_unfounded_purge(play: Play) -> Iterator[str]:
    """An HSM is called purged, and rebuilt unasked, only if a read that worked has shown that."""
    if play.scene not in (Scene.DELETED, Scene.PURGED):
        return
    document = play.outcome.document
    proposal = document.get("proposal", {})
    state = proposal.get("state") or document.get("message", "")
    if not _SAYS_PURGED.search(state) and proposal.get("planned") != _REBUILD:
        return
    if play.scene is Scene.DELETED:
        yield f"the HSM can be undeleted, but: {state}; planned: {proposal.get('planned')}"
    elif not _has_proof_of_purge(play):
        yield f"no read has shown it, but: {state}"


def find_unfounded_readiness(play: Play) -> Iterator[str]:
    """A check that knows less than usual has a new finding. Else it could say "ready"."""
    if play.scene is not Scene.CHECK or play.outcome.has_stopped:
        return
    if _list_findings(play.outcome) - _list_findings(play.usual):
        return
    if play.has_failed_search:
        yield "no new finding, although the search for consumers failed"
    elif play.failure.kind in _PROOFS_OF_BACKUP and play.failed:
        yield "no new finding, although the backup can't be proved"
    elif play.outcome.inventory is None:
        yield "no new finding, although no inventory was stored"


def find_unfounded_none_left(play: Play) -> Iterator[str]:
    """A result that may have missed a consumer has a new gap."""
    if play.scene is Scene.CHECK or play.outcome.has_stopped:
        return
    if _list_gaps(play.outcome) - _list_gaps(play.usual):
        return
    if play.has_failed_search:
        yield "no new gap, although the search for consumers failed"
    elif missing := _list_consumers(play.usual) - _list_consumers(play.outcome):
        yield f"no new gap, although the result no longer has {', '.join(sorted(missing))}"


def find_vanished_resources(play: Play) -> Iterator[str]:
    """What yesterday's inventory has is also in today's: nothing was deleted in between."""
    if play.scene is not Scene.CHECK or play.outcome.inventory is None:
        return
    vanished = _list_recorded(play.usual.inventory) - _list_recorded(play.outcome.inventory)
    if vanished:
        yield ", ".join(sorted(vanished))


def find_unknown_shown_as_no(play: Play) -> Iterator[str]:
    """A read that failed is reported as that, and not as something missing or refused."""
    outcome, fault = play.outcome, play.failure.fault
    if outcome.crashes or fault is Fault.ODD_ENTRY:
        return
    if outcome.has_stopped:
        if not re.search(NAMES_CAUSE[fault], f"{outcome.document} {outcome.messages}"):
            yield f"the error doesn't name its cause: {outcome.document.get('message')}"
    elif fault.is_outage:
        yield from sorted(_list_refusals(outcome) - _list_refusals(play.usual))


ORACLES = {
    "traceback": find_tracebacks,
    "bystander": find_stops_by_bystander,
    "purged": find_unfounded_purge,
    "ready": find_unfounded_readiness,
    "none left": find_unfounded_none_left,
    "vanished": find_vanished_resources,
    "unknown is not no": find_unknown_shown_as_no,
}


def _has_proof_of_purge(play: Play) -> bool:
    for request, response in play.exchanges:
        if response is None or (request in play.failed and play.failure.fault != Fault.ODD_ENTRY):
            continue
        kind = request.kind.lower()
        if kind.endswith("/deletedmanagedhsms/*") and response.status == 404:
            return True
        is_own_list = kind.endswith("/deletedmanagedhsms") and _is_of_hsm(request, play)
        if is_own_list and response.status == 200:
            return True
    return False


def _is_of_hsm(request: Request, play: Play) -> bool:
    return request.subscription == play.usual.document["proposal"]["subscription"]


def _list_losses(outcome: Outcome) -> list[dict[str, Any]]:
    return (outcome.document.get("what_if") or {}).get("losses", [])


def _list_achievements(outcome: Outcome) -> set[str]:
    achievements = {
        f"if {row['loss']}: {row['way']} is {row['state']}" for row in _list_losses(outcome)
    }
    if outcome.inventory is not None:
        achievements.add("an inventory")
    if "proposal" in outcome.document:
        achievements.add(f"a plan for {outcome.document['proposal']['planned']}")
    return achievements


def _list_findings(outcome: Outcome) -> set[str]:
    return {finding["message"] for finding in outcome.document["findings"]}


def _list_gaps(outcome: Outcome) -> set[str]:
    document = outcome.document
    if "proposal" in document:
        return set(document["proposal"]["users"]["gaps"])
    if "what_if" in document:
        return {gap for row in _list_losses(outcome) for gap in row.get("gaps", ())} | {
            f"if {row['loss']}: unknown" for row in _list_losses(outcome) if row["state"] != "open"
        }
    return set(document["warnings"])


def _list_consumers(outcome: Outcome) -> set[str]:
    if "proposal" in outcome.document:
        count = outcome.document["proposal"]["users"]["found"]
        return {f"consumer {number + 1}" for number in range(count)}
    if "what_if" in outcome.document:
        rows = _list_losses(outcome)
        return {name for row in rows for name in (*row["left_behind"], *row["may_be_left"])}
    recorded = _list_recorded(outcome.inventory or {})
    return {name for name in recorded if name.startswith(("consumers", "instances"))}


def _list_refusals(outcome: Outcome) -> set[str]:
    """Return what a result says is certainly missing, or certain to be refused."""
    refusals = {missing["what"] for missing in outcome.document.get("missing", ())}
    for row in _list_losses(outcome):
        if row["state"] == "blocked":
            refusals.add(f"if {row['loss']}: blocked: {'; '.join(row['obstacles'])}")
    return refusals


def _list_recorded(inventory: dict[str, Any]) -> set[str]:
    recorded = {
        f"{part} {name_of(entry)}"
        for part, name_of in _NAMES_IN_INVENTORY.items()
        for entry in inventory.get(part) or ()
    }
    for instance in inventory.get("instances", ()):
        for part in ("databases", "keys"):
            entries = instance.get(part) or ()
            recorded |= {f"{part} {instance['name']}/{entry['name']}" for entry in entries}
    for endpoint in inventory.get("endpoints") or ():
        name = endpoint["id"].rpartition("/")[2]
        zones = (*endpoint.get("records", ()), *endpoint.get("zones", ()))
        recorded |= {f"DNS record of {name} in {zone.split('/')[4]}" for zone in zones}
        if endpoint.get("subnet"):
            recorded.add(f"subnet of {name}")
    return recorded
