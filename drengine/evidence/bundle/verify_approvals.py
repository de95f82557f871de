"""Check who approved what in a sealed bundle, and which records a signature covers.

An approver signs a hash that covers all earlier records of the chain. Approvers come from the
verifier's own trust folder, never from the bundle. Each record is read once, since a bundle can
be large.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from drengine.errors import DrError
from drengine.evidence.bundle.layout import SIGNED, approval_name, attached_of, probes_of, rows_of
from drengine.evidence.bundle.merkle import Tree
from drengine.evidence.bundle.timestamps import EARLY_MS, LATE_MS
from drengine.evidence.facts.json_fields import mapping, objects, text, texts
from drengine.evidence.facts.planned import outline_of
from drengine.evidence.text import duration
from drengine.kit.chain import judge_in_version, version_label, why_not_next
from drengine.kit.version import Version, read_version
from drengine.model.canonical import canonical, sha256_hex
from drengine.model.first_record import FirstRecord, as_first_record
from drengine.model.incident import NOTED
from drengine.model.kit_version import KIT_VERSION, is_version_note
from drengine.model.plan import Plan
from drengine.model.records import Record
from drengine.model.records import RecordType as R
from drengine.model.runbook import Runbook
from drengine.model.times import SKEW_MS, utc_seconds
from drengine.model.unverified import NOT_INDEPENDENT, SECOND_PERSON, UNVERIFIED
from drengine.trust.approval import (
    DECISIONS,
    NOTE,
    Approval,
    Asked,
    Judged,
    Terms,
    asked_to_deliver,
    asked_to_note,
)
from drengine.trust.check_approval import judge, terms_of
from drengine.trust.register import Register

_BACK_MS: Final = 5_000
_WATCHED: Final = frozenset(
    {
        *(R.GATE_REQUESTED, R.DELIVERY_REQUESTED, R.STEP_SUCCEEDED, R.CHILD_FINISHED, *SIGNED),
        *(R.NOTE, R.STEP_MARKED),
    }
)
_USES_AN_APPROVAL: Final = (R.INTENT, R.CHILD_STARTED, R.STEP_MARKED, R.RUN_FINISHED)
_NEW_PROCESS: Final = (
    R.RUN_OPENED,
    R.RUN_HANDED_OVER,
    R.RUN_IMPORTED,
    R.RUN_CANCELLED,
    R.NOTE,
    R.RUN_CREATED,
)


@dataclass(slots=True)
class _Request:
    body: Mapping[str, Any]
    sha256: str
    approvers: set[str] = field(default_factory=set)
    urgent: bool = False
    signers: set[str] = field(default_factory=set)
    has_second_person: bool = False
    revoked_approvers: set[str] = field(default_factory=set)

    @property
    def takes_any_role(self) -> bool:
        return self.body.get(SECOND_PERSON) is True and not self.has_second_person

    def suffices(self) -> bool:
        required = self.body.get("approvals", 1)
        return len(self.approvers) >= (1 if self.urgent else int(required))

    def seemed_to_suffice(self) -> bool:
        """Whether it sufficed for a run that couldn't know that keys were revoked."""
        return replace(self, approvers=self.approvers | self.revoked_approvers).suffices()


@dataclass(slots=True)
class _Chain:
    first_record: FirstRecord
    first: str
    runbook: Runbook | None
    records_to_check: set[int]
    requests: dict[int, _Request] = field(default_factory=dict)
    newest: dict[str, int] = field(default_factory=dict)
    heads: dict[int, tuple[str, int]] = field(default_factory=dict)
    last: Record | None = None
    shown: int = 0
    anchored: int = -1
    begun_by: frozenset[str] = frozenset()
    children: dict[str, tuple[int, int]] = field(default_factory=dict)
    versions: tuple[Version, ...] = ()
    problems_if_used: dict[str, str] = field(default_factory=dict)
    """Gate -> its problem, if it passed only with a revoked key and hasn't asked again."""

    @property
    def version(self) -> Version | None:
        return self.versions[-1] if self.versions else None


@dataclass(slots=True)
class BundleWatch:
    """Watches the chains of one bundle, and takes every record into the Merkle tree.

    Attributes:
        register: whose keys are believed, by the verifier's own trust folder.
        then: digest and content of the register in the bundle: who held which role then.
        load: returns an attached file by its SHA-256; None if it can't be read.
        trusts_bundle: there is no trust folder, so the keys of a recorded version are believed.
        newest_version: the newest version of the kit that a chain has recorded and owners signed.
        envelopes: file name -> digest of the signed decisions that the journals hold.
        signers: (person, run, step, decision) of every accepted decision.
        artifacts: file name -> digest of what steps read back; attached: digests of documents
            that records name.
        unregistered: runs that asked for decisions without a register of approvers.
        notes: where the machine's clock was set back, and whether the operator was unverified.
        set_back_ms: by how much at most: a record from before may be dated so far ahead.
    """

    plan: Plan
    register: Register
    records_to_check: Mapping[str, set[int]] = field(default_factory=dict)
    then: tuple[str, Register] | None = None
    load: Callable[[str], bytes | None] = lambda _: None
    trusts_bundle: bool = False
    newest_version: Version | None = None
    tree: Tree = field(default_factory=Tree)
    envelopes: dict[str, str] = field(default_factory=dict)
    signers: list[tuple[str, str, str, str]] = field(default_factory=list)
    chains: dict[str, _Chain] = field(default_factory=dict)
    nonces: dict[str, str] = field(default_factory=dict)
    unsigned: int = 0
    artifacts: dict[str, str] = field(default_factory=dict)
    attached: set[str] = field(default_factory=set)
    unregistered: set[str] = field(default_factory=set)
    notes: list[str] = field(default_factory=list)
    set_back_ms: int = 0
    _as_of: Register | None = None

    def take(self, record: Record) -> Iterable[str]:
        """Return what is wrong with the next record."""
        self.tree.add(bytes.fromhex(record.sha256))
        self.artifacts |= rows_of(record)
        chain = self.chains.get(record.run)
        if chain is None:
            records_to_check = self.records_to_check.get(record.run, set())
            chain = self.chains[record.run] = _Chain(
                as_first_record(record), record.sha256, self._runbook(record), records_to_check
            )
        if UNVERIFIED in record.body and NOT_INDEPENDENT not in self.notes:
            self.notes.append(NOT_INDEPENDENT)
        if "begun_by" in record.body:
            chain.begun_by = chain.begun_by.union(texts(record.body["begun_by"]))
        shown = _shown(record)
        if record.seq in chain.records_to_check:
            chain.heads[record.seq] = (record.sha256, shown)
        if shown < chain.shown or record.type in _WATCHED or chain.problems_if_used:
            return self._looked_at(chain, record, shown)
        chain.last, chain.shown = record, shown  # nearly all of them
        return ()

    def _looked_at(self, chain: _Chain, record: Record, shown: int) -> Iterator[str]:
        if chain.last is not None:
            yield from self._clock(chain.last, record)
        if record.type in (R.GATE_VOIDED, R.GATE_REQUESTED):
            chain.problems_if_used.pop(text(record.body.get("step")), "")
        if record.type in _USES_AN_APPROVAL:
            yield from chain.problems_if_used.values()
            chain.problems_if_used.clear()
        if record.type in _WATCHED:
            yield from self._heed(chain, record)
        chain.last, chain.shown = record, shown

    def _clock(self, before: Record, record: Record) -> Iterator[str]:
        """Compare how far the clocks of a process went from one record to the next.

        The engine's own clock is set by no one: where it goes back, someone changed the records.
        The machine's may be set right at any time.
        """
        if record.type in _NEW_PROCESS or before.type in _NEW_PROCESS[1:]:
            return
        ran, back_ms = record.mono_ms - before.mono_ms, _shown(before) - _shown(record)
        if back_ms <= _BACK_MS or ran < 0:
            return
        finding = f"the clock was set back by {back_ms} ms while the process ran for {ran} ms"
        if record.at_ms < before.at_ms:
            yield f"record {record.seq}: {finding}"
            return
        self.set_back_ms = max(self.set_back_ms, back_ms)
        self.notes.append(
            f"{record.run} record {record.seq}: {finding}. The engine's own clock continued:"
            " this is a deviation, and damages nothing."
        )

    def _heed(self, chain: _Chain, record: Record) -> Iterator[str]:
        match record.type:
            case R.GATE_REQUESTED:
                chain.requests[record.seq] = _Request(record.body, record.sha256)
                if not chain.first_record.get("approvers"):
                    self.unregistered.add(str(record.run))
                chain.newest[text(record.body.get("step"))] = record.seq
            case R.DELIVERY_REQUESTED:
                chain.requests[record.seq] = _Request(record.body, record.sha256)
            case R.STEP_SUCCEEDED:
                made = probes_of(record)
                self.artifacts |= {name: sha256_hex(data) for name, data in made.items()}
                yield from _success_problems(chain, record)
            case R.NOTE | R.STEP_MARKED:
                self.attached.add(attached_of(record))
                if record.type is R.NOTE and "envelope" in record.body:
                    yield from self._note(chain, record)
                if is_version_note(record) and (why := self._follow_version(chain, record)):
                    yield f"record {record.seq}: its version of the kit does not count: {why}"
            case R.CHILD_FINISHED:
                end = (record.seq, int(record.body.get("seq", -1)))
                chain.children[text(record.body.get("run"))] = end
            case _:
                yield from self._decision(chain, record)

    def _follow_version(self, chain: _Chain, record: Record) -> str:
        """Use the people of an attached version from now on, or return why they don't count."""
        try:
            version = read_version(self.load(attached_of(record)) or b"")
        except ValueError as error:
            return f"it can't be read: {error}"
        if record.body[KIT_VERSION] != version_label(version):
            return "the record names another version than it attaches"
        if why := why_not_next(chain.first_record, chain.versions, version):
            return why
        chain.versions = (*chain.versions, version)
        if self.newest_version is None or version.number > self.newest_version.number:
            self.newest_version = version
        people = version.content.people.register.people
        revoked = {key.keyid for p in people for key in p.keys if key.revoked_ms is not None}
        for request in chain.requests.values():
            if request.signers & revoked:  # the gate must ask again
                request.approvers.clear()
                request.revoked_approvers.clear()
        return ""

    def _runbook(self, record: Record) -> Runbook | None:
        try:
            return outline_of(self.plan, texts(as_first_record(record).get("path"))).runbook
        except DrError:
            return None

    def _note(self, chain: _Chain, record: Record) -> Iterator[str]:
        body = record.body
        asked = asked_to_note(
            record.run, chain.first_record, chain.first, text(body.get("why")), body
        )
        if why := self._counts(chain, _Request({}, chain.first), asked, record):
            yield f"record {record.seq}: the signed note of {record.actor} does not count: {why}"

    def _decision(self, chain: _Chain, record: Record) -> Iterator[str]:
        body, envelope = record.body, record.body.get("envelope")
        if record.type in (R.GATE_VOIDED, R.DELIVERY_ACCEPTED) and envelope is None:
            return
        if envelope is None:
            self.unsigned += 1
            if chain.first_record.get("approvers"):
                yield f"record {record.seq}: the decision of {record.actor} is not signed"
            self._count(chain, body.get("request_seq", -1), record)
            return
        self.envelopes[approval_name(record)] = sha256_hex(canonical(envelope) + b"\n")
        named = chain.newest.get(text(body.get("step")), -1)
        seq = named if record.type is R.GATE_VOIDED else body.get("request_seq", -1)
        request = chain.requests.get(seq)
        if request is None:
            yield f"record {record.seq}: a signed decision on a request that is not before it"
            return
        why = self._judged(chain, request, seq, record)
        if why:
            yield f"record {record.seq}: the decision of {record.actor} does not count: {why}"

    def _judged(self, chain: _Chain, request: _Request, seq: int, record: Record) -> str:
        first_record = chain.first_record
        if record.type is R.DELIVERY_ACCEPTED:
            outputs = mapping(record.body.get("outputs"))
            file = {name: outputs.get(name) for name in ("sha256", "size")}
            place = (seq, request.sha256)
            asked = asked_to_deliver(str(record.run), first_record, request.body, place, file)
            return self._counts(chain, request, asked, record)
        asked = Asked(
            run=record.run,
            plan=text(first_record.get("plan")),
            run_class=text(first_record.get("class")),
            lab=first_record.get("cloud", {}).get("lab") is True,
            step=text(record.body.get("step")),
            seq=seq,
            digest=text(request.body.get("digest")),
            sha256=request.sha256,
            facts=request.body.get("facts", {}),
        )
        return self._counts(chain, request, asked, record)

    def _counts(self, chain: _Chain, request: _Request, asked: Asked, record: Record) -> str:
        first_record, seq = chain.first_record, asked.seq
        terms = terms_of(asked, request.body, first_record, record.at_ms)
        terms = replace(terms, begun_by=chain.begun_by, takes_any_role=request.takes_any_role)
        judged = self._judge(chain, record.body["envelope"], terms)
        approval, person = judged.approval, judged.person
        is_revoked = self._is_revoked_unseen(chain, judged, record)
        if (judged.why and not is_revoked) or approval is None or person is None:
            return judged.why + self._gone(chain, record)
        if why := self._mismatch(judged, approval, record, person.actor):
            return why
        if why := _differs(record, judged, approval):
            return why
        if record.type is R.GATE_APPROVED:
            request.signers.add(judged.keyid)
            if terms.roles and approval.role not in terms.roles:
                request.has_second_person = True
        if is_revoked:
            request.revoked_approvers.add(person.name)
            self.notes.append(
                f"{record.run} record {record.seq}: the approval of {person.name} isn't counted."
                " Its key had been revoked, which the run didn't know yet."
            )
            return ""
        if not judged.stands:
            chain.anchored = max(chain.anchored, seq)
        until = f", for every run until {utc_seconds(approval.expires_ms)}" if judged.stands else ""
        said = f"{approval.decision}{until}"
        self.signers.append((person.name, str(record.run), asked.step, said))
        if record.type is R.GATE_APPROVED:
            request.approvers.add(person.name)
            request.urgent = request.urgent or approval.break_glass
        return ""

    def _is_revoked_unseen(self, chain: _Chain, judged: Judged, record: Record) -> bool:
        """Return whether an approval's only fault is a revocation that the run's version lacks."""
        if record.type is not R.GATE_APPROVED or KIT_VERSION not in chain.first_record:
            return False
        owner = self.register.owner_of(judged.keyid)
        if owner is None or judged.approval is None or judged.stands:
            return False
        _, key = owner
        if key.revoked_ms is None or record.at_ms < key.revoked_ms:
            return False
        if version := chain.version:
            at_ms = max(record.at_ms, version.at_ms + 1)
            if version.content.people.refuses(judged.keyid, at_ms):
                return False
        # The key is checked last, so every other condition holds.
        return judged.why == (key.refuses(judged.approval.issued_ms) or key.refuses(record.at_ms))

    def _judge(self, chain: _Chain, envelope: object, terms: Terms) -> Judged:
        if chain.version is None:
            return judge(envelope, terms, self._people(chain.first_record))
        signed = chain.version.content.people.register
        register = signed if self.trusts_bundle else self.register.as_of(signed)
        return judge_in_version(envelope, terms, chain.version, register)

    def _people(self, first_record: FirstRecord) -> Register:
        """Return the approvers with the roles that they had when the run began."""
        if self.then is None or self.then[0] != first_record.get("approvers"):
            return self.register  # the check of the files reports that it is another one
        if self._as_of is None:
            self._as_of = self.register.as_of(self.then[1])
        return self._as_of

    def _gone(self, chain: _Chain, record: Record) -> str:
        """Say whose key the run's register has that the trust folder lacks: of one who left?"""
        signatures = objects(mapping(record.body["envelope"]).get("signatures"))
        named = signatures[0] if signatures else {}
        keyid = text(named.get("keyid"))
        owner = None if self.then is None else self.then[1].owner_of(keyid)
        if self.register.owner_of(keyid) is not None:
            return ""
        if owner is None:
            if chain.version and chain.version.content.people.register.owner_of(keyid):
                return (
                    "; it was admitted during the run: use the trust folder of version"
                    f" {chain.version.number} or later, from 'drengine people --export'"
                )
            return ""
        return (
            f"; by the run's register it is {owner[0].name}'s: if they left since, enter it"
            " again with 'drengine key trust' and --until"
        )

    def _mismatch(self, judged: Judged, approval: Approval, record: Record, actor: str) -> str:
        if _KINDS[approval.decision] is not record.type:
            return f"it is signed as {approval.decision}"
        if actor != record.actor:
            return f"it is {actor}'s"
        if judged.stands:
            return ""
        first = self.nonces.setdefault(approval.nonce, f"{record.run} record {record.seq}")
        if first != f"{record.run} record {record.seq}":
            return f"its nonce was used before, in {first}"
        return ""

    def _count(self, chain: _Chain, seq: object, record: Record) -> None:
        request = chain.requests.get(seq) if isinstance(seq, int) else None
        if request is None or chain.first_record.get("approvers"):
            return
        if record.type is R.GATE_APPROVED:
            request.approvers.add(record.actor)
            request.urgent = request.urgent or record.body.get("break_glass") is True

    def spans(self) -> list[str]:
        """Return what no approver's signature and no time stamp covers, chain by chain."""
        out = []
        for run in sorted(self.chains):
            chain, end = self.chains[run], self._anchored(run)
            last = chain.last.seq if chain.last else -1
            if end < last:
                span = f"{end + 1} to {last}"
                out.append(f"{run}: {last - end} of {last + 1} records: {span}")
        return out

    def _anchored(self, run: str) -> int:
        """Return the last record of a chain that a signature covers, the parent's included."""
        found = self.chains[run].anchored
        for name, chain in self.chains.items():
            place = chain.children.get(run)
            if place is not None and name != run and place[0] <= self._anchored(name):
                found = max(found, place[1])
        return found

    def anchor(self, run: str, seq: int, sha256: str, stamped_ms: int) -> tuple[str, int]:
        """Read a head that a time stamp covers, if it was made soon after it.

        Returns:
            What is wrong with it, or nothing; and the time that the record shows.
        """
        chain = self.chains.get(run)
        known, shown = ("", 0) if chain is None else chain.heads.get(seq, ("", 0))
        if chain is None or known != sha256:
            return f"names record {seq} of {run} with a digest that it does not have", shown
        if shown - stamped_ms > EARLY_MS + self.set_back_ms:
            early = duration(shown - stamped_ms)
            return f"was stamped {early} before record {seq} of {run} is said to be made", shown
        if stamped_ms - shown < LATE_MS:
            chain.anchored = max(chain.anchored, seq)
        return "", shown

    def anchor_ends(self, stamped_ms: int) -> None:
        """Read a stamp over the seal: what is sealed names the end of every chain."""
        for chain in self.chains.values():
            if chain.last is not None and stamped_ms - chain.shown < LATE_MS:
                chain.anchored = chain.last.seq

    @property
    def newest_ms(self) -> int:
        """The latest time that the last record of a chain shows."""
        return max((chain.shown for chain in self.chains.values()), default=0)


_KINDS: Final = {**dict(zip(DECISIONS, SIGNED, strict=True)), NOTE: R.NOTE}


def _shown(record: Record) -> int:
    return record.at_ms if record.wall_ms is None else record.wall_ms


def _differs(record: Record, judged: Judged, approval: Approval) -> str:
    """Return how a record, from which reports are made, contradicts the envelope in it."""
    body = record.body
    if mapping(body.get("page")).get("address") != (judged.page or None):
        return "its record names another page than its signature"
    if body.get("signer", judged.keyid) != judged.keyid:
        return "its record names another key than its signature"
    if record.type in (R.GATE_APPROVED, R.GATE_REJECTED):
        # A record without a role claims none.
        role, is_urgent = body.get("role") or approval.role, body.get("break_glass") is True
        recorded = (role, body.get("reason", ""), is_urgent)
        if recorded != (approval.role, approval.reason, approval.break_glass):
            return "its record has another role, reason or break-glass than was signed"
    if record.type is R.NOTE:
        # Earlier versions recorded when a note was submitted, at any time after it was issued.
        noted, latest = body.get(NOTED), record.at_ms + SKEW_MS
        if type(noted) is not int or not approval.issued_ms - SKEW_MS <= noted <= latest:
            return "its time is not between its signature and its record"
    return ""


def _success_problems(chain: _Chain, record: Record) -> Iterator[str]:
    step_id = text(record.body.get("step"))
    if chain.runbook is None or step_id not in {step.id for step in chain.runbook.steps}:
        return
    step = chain.runbook.step(step_id)
    if step.gate is not None:
        request = chain.requests.get(chain.newest.get(step_id, -1))
        if request is None or not request.suffices():
            have = len(request.approvers) if request else 0
            needed = request.body.get("approvals", 1) if request else step.gate.approvals
            problem = (
                f"record {record.seq}: gate {step_id} passed with {have} valid approvals of"
                f" {needed} that it needs"
            )
            if request and request.seemed_to_suffice():
                chain.problems_if_used[step_id] = problem
            else:
                yield problem
        return
    found = record.body.get("findings")
    rules = {str(each.get("rule")) for each in found} if isinstance(found, list) else set()
    if missing := [rule for rule in step.guards_after if rule not in rules]:
        yield (
            f"record {record.seq}: step {step_id} is said to have succeeded, but nothing was read"
            f" back for {', '.join(missing)}"
        )
    elif step.action and not rules:
        # Whatever an action is, its verification says at least one thing of what it saw.
        yield (
            f"record {record.seq}: step {step_id} is said to have succeeded, but nothing was read"
            " back"
        )
