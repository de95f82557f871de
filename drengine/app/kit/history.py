"""Keep in the kit what no single check shows, so that a runner needs no state of its own.

Each result carries the state of the checks before it, so only the newest one is read.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from drengine.app.kit.inventories import newest_inventory
from drengine.app.kit.kit import Kit
from drengine.app.kit.open_work import (
    ACCEPT,
    ACCEPTED,
    IMPORT,
    OpenWork,
    copy_key,
    missing_since,
    protection_key,
)
from drengine.app.kit.unverified_calls import acceptance_key, describe_unsigned, reported_calls
from drengine.app.status.for_readiness import copy_finding
from drengine.errors import InputError
from drengine.evidence.report.readiness import Check, Todo, accepted_gaps
from drengine.evidence.report.readiness_gaps import Gap
from drengine.evidence.report.readiness_losses import Followed
from drengine.kit.records import CHECKS
from drengine.kit.signed import untrusted
from drengine.kit.version import OPERATOR
from drengine.model.canonical import canonical, parse_strict
from drengine.model.keep_known import gone_keys, kept_resources
from drengine.shell import command
from drengine.trust.signatures import Signer

WAY_RULE: Final = "if-"
"""Starts the rule of a finding about the way back from a loss, such as `if-purged`."""


@dataclass(frozen=True, slots=True)
class Lasting:
    """A finding that stays until it is corrected, or an operator accepts it.

    Attributes:
        key: what an acceptance is bound to.
        id: a resource id, or the name of an HSM or run.
    """

    key: str
    id: str
    todo: Todo
    is_certain: bool = True


@dataclass(frozen=True, slots=True)
class History:
    """What the kit knows about an HSM before a check.

    Attributes:
        last: the previous check, with the gaps of the last complete one.
    """

    hsm: str
    last: Check | None
    followed: Followed
    work: OpenWork

    @classmethod
    def read(cls, kit: Kit, hsm: str) -> History:
        """Read it for the HSM that serves now, which inherits its predecessor's consumers."""
        hsm = hsm.lower()
        last, followed = next(_results(kit), (None, Followed()))
        if last and last.hsm.lower() != hsm:
            last, followed = replace(last, gaps=None, open_gaps=()), followed.handed_to(hsm)
        return cls(hsm, last, followed, OpenWork.read(kit))

    def carry_to(self, kit: Kit, signer: Signer) -> None:
        """Queue it for a new kit, so that starting over clears no finding."""
        self.work.carry_to(kit, signer)
        if self.last and not any(_results(kit)):
            self.put_result(kit, replace(self.last, hsm=self.hsm), b"", signer)

    def _unprotected(self) -> Iterator[Lasting]:
        found = self.work.unprotected(self.hsm)
        covered = {run for one in found for run in one.covers}  # its findings include theirs
        for one in (one for one in found if one.recovery not in covered):
            take, accepting = command(IMPORT, one.recovery), command(ACCEPT, one.recovery)
            for todo in missing_since(one):
                advice = f"{todo.advice}   # on another machine, first: {take}"
                if one.hsms[-1] != self.hsm:  # its commands are for an HSM that no longer serves
                    advice = f"Run '{take}', then plan mhsm-protect-again for the latest recovery"
                advice += f"; or accept it: {accepting}"
                yield Lasting(protection_key(one.run), one.recovery, replace(todo, advice=advice))

    def lasting(self, now_ms: int) -> list[Lasting]:
        """Return the missing protection, losses, copies and open incidents that aren't accepted."""
        losses = sorted(self.followed.missing.items())
        names, found = Counter(one.name for one, _ in losses), [*self._unprotected()]
        for lost, loss in losses:
            todo = loss.todo(command(ACCEPT, lost.name if names[lost.name] == 1 else lost.id))
            found.append(Lasting(loss.key, lost.id, todo, loss.is_certain))
        for run, left in ((one.run, one.copy) for one in self.work.outcomes if one.copy):
            advice = f"{left.command}   # if it is already purged: {command(ACCEPT, left.name)}"
            todo = replace(copy_finding(left, now_ms), advice=advice)
            found.append(Lasting(copy_key(run, left.name), left.name.lower(), todo))
        for one in self.work.incidents(self.hsm):
            text = f"the recovery {one.run} has not ended"
            accepting = command(ACCEPT, one.run)
            advice = f"Resume it, or take it over. If it is abandoned: {accepting}"
            todo = Todo("incident", text, advice, since_ms=one.open_ms)
            found.append(Lasting(one.run, one.run, todo))
        return [one for one in found if one.key not in self.work.accepted]

    def blocked_ways(self) -> list[Lasting]:
        """Return the ways that the last check found blocked. An acceptance covers one cause."""
        todo = (x for x in (self.last.todo if self.last else ()) if x.rule.startswith(WAY_RULE))
        return [Lasting(self._cause(one), one.rule, one) for one in todo]

    def is_accepted(self, todo: Todo) -> bool:
        """Return whether an operator has accepted a blocked way."""
        return self._cause(todo) in self.work.accepted

    def _cause(self, todo: Todo) -> str:
        return " ".join((self.hsm, *todo.same))

    def put_result(self, kit: Kit, check: Check, journal: bytes, signer: Signer) -> None:
        """Queue a check's result, with the state for the next one, for `Kit.flush`."""
        if check.gaps is None and self.last:
            check = replace(check, gaps=self.last.gaps)
        result = {"check": asdict(check), "followed": self.followed.to_json()}
        body = {
            "result": kit.put_object(canonical(result)),
            "journal": kit.put_object(journal) if journal else "",
            "offline": kit.problem is not None,
        }
        kit.put_record(CHECKS, body, signer)


def _results(kit: Kit) -> Iterator[tuple[Check, Followed]]:
    for record in kit.records(CHECKS, by_job=True):
        try:
            with untrusted():
                # A machine that couldn't read the kit may have missed what others have found.
                if record.body["offline"] and kit.problem is None:
                    continue
                if (data := kit.get_object(record.body["result"])) is not None:
                    doc = parse_strict(data.decode())
                    yield _check(doc["check"]), Followed.from_json(doc["followed"])
        except ValueError as error:
            kit.skip(record.name, str(error))


def _check(doc: Any) -> Check:
    todo, gaps = (tuple(Todo(**one) for one in doc[name] or ()) for name in ("todo", "gaps"))
    check = Check(str(doc["run"]), str(doc["hsm"]), doc["is_lab"], int(doc["at_ms"]), todo)
    check = replace(check, has_unknowns=bool(doc.get("has_unknowns")))
    if doc.get("open_gaps") is not None:
        check = replace(check, open_gaps=tuple(map(Gap.from_json, doc["open_gaps"])))
    return check if doc["gaps"] is None else replace(check, gaps=gaps)


def unreadable(last: Check | None, kept: Mapping[str, str]) -> list[Lasting]:
    """Return the gaps of the last check, and the resources that are recorded but can't be read."""
    acceptable = [
        Lasting(gap.key, gap.id, Todo(gap.rule, gap.message, "", since_ms=gap.since_ms))
        for gap in (last.open_gaps if last else None) or ()
    ]
    for resource, key in gone_keys(kept).items():
        text = f"{resource.rpartition('/')[2]} can't be read; remove it from the next inventory"
        acceptable.append(Lasting(key, resource, Todo("kept", text, "")))
    return acceptable


def unreadable_in_kit(kit: Kit, history: History) -> list[Lasting]:
    """Return `unreadable` by the kit's last check and its newest inventory."""
    return unreadable(history.last, kept_resources(newest_inventory(kit, history.hsm)))


def choose_findings(
    names: Sequence[str], acceptable: Sequence[Lasting], already: Collection[str]
) -> list[Lasting]:
    """Return the findings that the values of `--accept` name.

    Parameters:
        already: the ids that the hint leaves out, because they are accepted.

    Raises:
        InputError: a name matches no finding, or those of several resources.
    """
    chosen: dict[str, Lasting] = {}
    for name in (name.strip().lower() for name in names):
        same = [one for one in acceptable if name in (one.id, one.id.rpartition("/")[2])]
        if len({one.id for one in same}) == 1:
            chosen |= {one.key: one for one in same}
            continue
        if same:
            raise InputError(
                f"--accept {name} matches {len(same)} findings; nothing was recorded",
                hint=f"Give one of these ids:{_listed(same)}",
            )
        hint = "No finding can be accepted now. Any that the check shows must be repaired."
        if choices := _listed([one for one in acceptable if one.id not in already]):
            hint = f"Only these can be accepted; any other finding must be repaired:{choices}"
        text = f"--accept {name} matches no finding that can be accepted; nothing was recorded"
        raise InputError(text, hint=hint)
    return list(chosen.values())


def _listed(findings: Sequence[Lasting]) -> str:
    return "".join(dict.fromkeys(f"\n  {one.id}: {one.todo.message}" for one in findings))


def accept(kit: Kit, hsm: str, names: Sequence[str], note: str, signer: Signer) -> list[Lasting]:
    """Record that things are gone or unreadable on purpose, and return their findings.

    Raises:
        InputError: the signer is no operator, or a name doesn't match exactly one finding.
        DrError: the kit can't be written; the next command that writes to it catches up.
    """
    if not kit.content.people.signer_in_role(signer.keyid, OPERATOR):
        hint = "An owner gives that role: drengine people --role NAME=operator"
        raise InputError("only an operator can accept a finding; nothing was recorded", hint=hint)
    history = History.read(kit, hsm)
    acceptable = [*history.lasting(kit.home.clock().now_ms()), *history.blocked_ways()]
    acceptable += unreadable_in_kit(kit, history)
    for call in reported_calls(kit):
        todo = Todo("unsigned-journal", describe_unsigned(call), "")
        acceptable.append(Lasting(acceptance_key(call), call.run, todo))
    already = accepted_gaps(history.last, history.work.accepted) if history.last else set()
    chosen = choose_findings(names, acceptable, already)
    for one in chosen:
        body = {"key": one.key, "finding": one.todo.message, "note": note}
        kit.put_record(ACCEPTED, body, signer)
    if not kit.flush() and kit.problem:
        raise kit.problem
    return chosen
