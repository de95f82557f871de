"""Keep standing approvals in the kit, and find the one that covers the next refresh.

Each has its approver's own signature, which the refresh's gate verifies again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from drengine.app.decisions.standing import (
    REFRESH_RUNBOOK,
    StandingRequest,
    gate_of_refresh,
    sign_standing,
)
from drengine.app.kit.kit import Kit
from drengine.app.kit.results import serving_hsm
from drengine.app.kit.unpack import runbook_for
from drengine.app.plans.make_plan import load_runbook
from drengine.errors import GuardError, InputError, KitUnavailable
from drengine.evidence.report.readiness import Todo
from drengine.model.canonical import sha256_hex
from drengine.model.runbook import Runbook
from drengine.model.times import DAY_MS, SKEW_MS, describe_clock_ahead, utc_seconds
from drengine.trust.approval import Standing, read_standing
from drengine.trust.check_approval import signer_in
from drengine.trust.dsse import parse_json
from drengine.trust.signatures import Signer

_FOLDER: Final = "standing"
_SOON_MS: Final = 30 * DAY_MS


class Stored(NamedTuple):
    """An approval with a genuine signature; `problem` says why it doesn't count now."""

    standing: Standing
    data: bytes
    problem: str


def signed_standby(kit: Kit, hsm: str) -> str:
    """Return the name of an HSM's standby.

    Raises:
        InputError: no owner has signed one, or it has become the production HSM.
    """
    if kit.config.standby.lower() in ("", hsm.lower()):
        raise InputError(
            f"the kit names no standby for {hsm}",
            hint="Build one (drengine explain mhsm-standby-build). An owner then sets 'standby' in"
            " drengine.yaml, and runs: drengine init",
        )
    return kit.config.standby


def approve_refreshes(
    kit: Kit, given: StandingRequest, open_signer: Callable[[], Signer]
) -> tuple[Standing, str]:
    """Complete a request from the kit, sign it and store it there; also return the key's id.

    Raises:
        DrError: the approval wouldn't count for this estate, or the kit can't be written.
    """
    hsm, runbook = serving_hsm(kit), _runbook(kit)
    standby, roles = signed_standby(kit, hsm), _roles(runbook)
    person = kit.content.people.named(given.by)
    held = [one for one in (person.roles if person else ()) if one in roles or not roles]
    if person is None or not held:
        text = f"{given.by} doesn't have the role {' or '.join(roles) or 'of an approver'}"
        raise GuardError(f"{text}; nothing was signed", hint=_advice(kit, runbook))
    request = replace(
        given,
        source_hsm=given.source_hsm or hsm,
        standby_hsm=given.standby_hsm or standby,
        until=given.until or utc_seconds(kit.home.clock().now_ms() + 365 * DAY_MS)[:10],
        role=given.role or held[0],
        by=person.name,
        runbook=given.runbook or runbook_for(kit, REFRESH_RUNBOOK),
    )
    kit.reporter.notice(
        f"You approve that each refresh until {request.until} replaces all keys and roles of"
        f" {request.standby_hsm} with those of {request.source_hsm}."
    )
    standing, data, keyid = sign_standing(kit.home, request, open_signer)
    try:
        problem = _verified(kit, data, runbook, hsm).problem
    except ValueError as error:
        problem = f"isn't valid: {error}"
    if problem:
        raise GuardError(f"the approval {problem}; it wasn't stored", hint=_advice(kit, runbook))
    if not kit.storage.create(f"{_FOLDER}/{sha256_hex(data)[:24]}.json", data):
        raise KitUnavailable("the approval couldn't be stored", hint="Repeat the command.")
    return standing, keyid


def current_standing(kit: Kit, hsm: str) -> Stored:
    """Return the valid approval that lasts longest.

    Raises:
        GuardError: there is none; the message says what is wrong with the newest one.
    """
    runbook = _runbook(kit)
    found = list(_stored(kit, runbook, hsm))
    if valid := [one for one in found if not one.problem]:
        return max(valid, key=lambda one: one.standing.expires_ms)
    newest = max(found, key=lambda one: one.standing.issued_ms, default=None)
    why = f"its standing approval {newest.problem}" if newest else "it has no standing approval"
    raise GuardError(f"{kit.config.standby} can't be refreshed: {why}", hint=_advice(kit, runbook))


def standing_findings(kit: Kit, hsm: str) -> list[Todo]:
    """Return what stops the scheduled refresh of an HSM's standby, now or within 30 days."""
    if not kit.config.standby:
        return []
    try:
        standby, end_ms = signed_standby(kit, hsm), current_standing(kit, hsm).standing.expires_ms
    except (GuardError, InputError) as error:
        return [Todo("standing", error.message, error.hint)]
    if end_ms - kit.home.clock().now_ms() > _SOON_MS:
        return []
    text = f"the standing approval for {standby} expires on {utc_seconds(end_ms)[:10]}"
    return [Todo("standing-expires", text, _advice(kit, _runbook(kit)))]


def _stored(kit: Kit, runbook: Runbook, hsm: str) -> Iterator[Stored]:
    for name in kit.names(_FOLDER):
        if (data := kit.unverified(name)) is not None:
            try:
                yield _verified(kit, data, runbook, hsm)
                kit.local.keep(name, data)
            except ValueError as error:
                kit.skip(name, f"it isn't a valid standing approval ({error})")


def _verified(kit: Kit, data: bytes, runbook: Runbook, hsm: str) -> Stored:
    envelope, standing = read_standing(parse_json(data))
    if isinstance(signer := signer_in(envelope, None, kit.content.people.register), str):
        raise ValueError(signer)
    (person, key), now_ms, role, why = signer, kit.home.clock().now_ms(), standing.role, ""
    if (standing.by, standing.lab) != (person.name, kit.content.is_lab):
        raise ValueError("it names another person or estate")
    source, target = (standing.inputs.get(runbook.name_of(x)) for x in ("source_hsm", "target_hsm"))
    if key.refuses(now_ms):
        why = f"was signed by {person.name}, who was removed or has a new key"
    elif role not in person.roles or role not in (_roles(runbook) or (role,)):
        why = f"was signed by {person.name}, who lacks the role for it"
    elif standing.expires_ms < now_ms:
        why = f"expired on {utc_seconds(standing.expires_ms)[:10]}"
    elif standing.issued_ms > now_ms + SKEW_MS:
        advice = describe_clock_ahead(person.name, standing.issued_ms, now_ms)
        why = f"is dated in the future: {advice}"
    elif standing.runbook != {"name": runbook.name, "sha256": runbook.sha256}:
        why = "is for another version of the runbook; an upgrade or edit has voided it"
    elif f"{source} {target}".lower() != f"{hsm} {kit.config.standby}".lower():
        why = f"is for {source} and {target}, not for {hsm} and {kit.config.standby}"
    return Stored(standing, data, why)


def _runbook(kit: Kit) -> Runbook:
    return load_runbook(runbook_for(kit, REFRESH_RUNBOOK))[0]


def _roles(runbook: Runbook) -> tuple[str, ...]:
    return gate.roles if (gate := gate_of_refresh(runbook).gate) else ()


def _advice(kit: Kit, runbook: Runbook) -> str:
    roles = _roles(runbook)
    names = sorted({one.name for role in roles for one in kit.content.people.with_role(role)})
    who = " or ".join(names) or f"someone with the role {' or '.join(roles) or 'of an approver'}"
    return f"Ask {who} to run: drengine approval standing"
