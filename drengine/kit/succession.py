"""Decide which HSM serves after recoveries, from the approvals that people signed in them.

An approval signs the hash of its gate's request. The journal is a hash chain, so that also covers
record 0, with the run's class, its register of approvers, its HSMs and its backup container.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

from drengine.kit.chain import Chain
from drengine.kit.version import OPERATOR
from drengine.model.first_record import as_first_record
from drengine.model.follow_up import follow_recoveries
from drengine.model.kit_version import KIT_VERSION, is_version_note
from drengine.model.records import Record, RecordType
from drengine.model.runbook import RunClass
from drengine.trust.approval import read_approval
from drengine.trust.check_approval import judge, terms_of
from drengine.trust.register import Register


@dataclass(frozen=True, slots=True)
class Succession:
    """A finished recovery. The names of its HSMs are in lower case.

    Attributes:
        at_ms: when it was approved. Unlike the time of its end, an approver has signed this.
        storage: the keys of the configuration that it has changed.
    """

    source: str
    target: str
    at_ms: int
    storage: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Serving:
    """The HSM that serves now, and where recoveries have moved its backups."""

    hsm: str
    storage: Mapping[str, str]


def read_succession(records: Sequence[Record], chain: Chain, operator: str) -> Succession:
    """Return what the journal of a recovery proves. An operator has signed that journal.

    Raises:
        ValueError: says why it proves nothing.
    """
    first = as_first_record(records[0])
    if first["class"] != RunClass.INCIDENT or first["cloud"]["lab"] != chain[-1].content.is_lab:
        raise ValueError("its run isn't an incident of this estate")
    if all(one.type is not RecordType.RUN_FINISHED for one in records):
        raise ValueError("its run hasn't finished")
    registers = [one.content.people.register for one in chain]
    then = next((one for one in registers if one.digest == first.get("approvers")), None)
    if then is None:
        raise ValueError("its run's approvers aren't those of a version of the kit")
    now = registers[-1]
    # Someone with both keys could backdate a whole recovery.
    revoked = [(one.name, key) for one in now.people for key in one.keys if key.revoked_ms]
    stolen = {name for name, key in revoked if (key.revoked_ms or 0) >= records[0].at_ms}
    approvals = _approvals(records, then, chain)
    times = [at_ms for name, at_ms in approvals if not {name, operator} <= stolen]
    if not times:
        raise ValueError("its run has no valid signed approval")
    return stated_succession(first["inputs"], max(times))


def stated_succession(inputs: Mapping[str, Any], at_ms: int) -> Succession:
    """Return what the inputs of a recovery say. Nothing is verified."""
    storage = {}
    if container := inputs.get("target_container_url"):
        storage["container_url"] = str(container)
    if identity := inputs.get("storage_identity"):  # the one that the recovery gave the HSM
        storage["storage_identity"] = str(identity)
    target = inputs["target_hsm"].lower()
    return Succession((inputs.get("source_hsm") or target).lower(), target, at_ms, storage)


def _approvals(
    records: Sequence[Record], then: Register, chain: Chain
) -> Iterator[tuple[str, int]]:
    """Yield the signer and time of each valid approval by someone who is more than an operator."""
    first = as_first_record(records[0])
    registers = {version.digest: version.content.people.register for version in chain}
    now = chain[-1].content.people.register
    for record in records:
        if is_version_note(record):
            note: Any = record.body
            then = registers.get(note[KIT_VERSION]["digest"], then)
        if record.type is not RecordType.GATE_APPROVED or "envelope" not in record.body:
            continue
        _, said = read_approval(record.body["envelope"])
        request = records[said.asked.seq]
        asked = replace(said.asked, run_class=first["class"], sha256=request.sha256)
        terms = terms_of(asked, request.body, first, record.at_ms)
        found = judge(record.body["envelope"], terms, now.as_of(then))
        is_approver = found.person and set(found.person.roles) - {OPERATOR}
        if is_approver and not found.why and said.decision == "approve":
            yield said.by, said.issued_ms


def changed_ms(chain: Chain) -> dict[str, int]:
    """Return when owners last changed each key of the configuration."""
    return {
        key: after.at_ms
        for before, after in pairwise(chain)
        for key in after.content.config.changes_from(before.content.config)
    }


def followed_successions(chain: Chain, successions: Iterable[Succession]) -> list[Succession]:
    """Follow the recoveries from the configured HSM. An owner's later change takes precedence."""
    configured_ms = changed_ms(chain).get("hsm", 0)
    later = [succession for succession in successions if succession.at_ms > configured_ms]
    later.sort(key=lambda succession: succession.at_ms)
    return follow_recoveries(chain[-1].content.config.hsm_name, later)


def serving_after(chain: Chain, successions: Iterable[Succession]) -> Serving:
    """Return the HSM that serves after the recoveries, and where they have moved its backups."""
    hsm, storage, changed = chain[-1].content.config.hsm_name, dict[str, str](), changed_ms(chain)
    for succession in followed_successions(chain, successions):
        hsm, at_ms = succession.target, succession.at_ms
        storage |= {
            key: url for key, url in succession.storage.items() if at_ms > changed.get(key, 0)
        }
    return Serving(hsm, storage)
