"""Sign a standing approval: one signature for all refreshes of a standby until a date."""

import json
import re
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from drengine.common.addresses import hsm_name
from drengine.common.errors import InputError
from drengine.common.files import write_new
from drengine.common.times import DAY_MS, typed_ms, utc_seconds
from drengine.engine.trust.approval import Standing
from drengine.engine.trust.signatures import Signer, sign_envelope
from drengine.estate.recovery.purpose import Purpose, purpose_by
from drengine.host.home import Home
from drengine.host.runbooks.library import Library, catalogue, find_document, find_shipped
from drengine.runbook.irreversible import irreversible_actions
from drengine.runbook.types.runbook import Runbook, Step

REFRESH_RUNBOOK: Final = "mhsm-standby-refresh"
_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_LONGEST_MS: Final = 366 * DAY_MS
"""The longest validity. No one reviews the approved runs, so the approver signs again each year."""


@dataclass(frozen=True, slots=True)
class StandingRequest:
    """What a standing approval allows.

    Attributes:
        runbook: the name or path of a runbook that refreshes a standby; None for the shipped one.
        until: its last day, or a time.
        by: who approves; empty for the current user.
    """

    source_hsm: str
    standby_hsm: str
    until: str
    role: str
    by: str = ""
    reason: str = ""
    runbook: str | None = None


def write_standing(
    home: Home, request: StandingRequest, out: Path, open_signer: Callable[[], Signer | None]
) -> tuple[Standing, str]:
    """Sign a standing approval and write it to a new file; return it and the id of the key.

    A standing approval approves the gate of every refresh of one standby until a date.

    Raises:
        InputError: the request is invalid, there is no signer, or the file can't be created.
    """
    standing, data, keyid = sign_standing(home, request, open_signer)
    write_new(out, data, "the standing approval", make_folder=True)
    return standing, keyid


def sign_standing(
    home: Home, request: StandingRequest, open_signer: Callable[[], Signer | None]
) -> tuple[Standing, bytes, str]:
    """Return a new standing approval, the content of its signed file, and the id of the key.

    Parameters:
        open_signer: called after the request was checked, because it may ask for a passphrase.

    Raises:
        InputError: the runbook is not a refresh, its gate doesn't accept the role, the date is
            invalid, or there is no signer.
    """
    if request.runbook is None:
        document = find_shipped(REFRESH_RUNBOOK)
    else:
        document = find_document(request.runbook)
    runbook = Library(catalogue()).load(document)
    step = gate_of_refresh(runbook)
    if step.gate and step.gate.roles and request.role not in step.gate.roles:
        roles = " or ".join(step.gate.roles)
        raise InputError(f"--role {request.role}: gate {step.id} asks for {roles}")
    now_ms = home.clock().now_ms()
    expires_ms = _expiry_ms(request.until, now_ms)
    signer = open_signer()
    if signer is None:
        raise InputError("a standing approval must be signed", hint="Give --key FILE.")
    reason = f": {request.reason}" if request.reason else ""
    standing = Standing(
        runbook={"name": runbook.name, "sha256": runbook.sha256},
        step=step.id,
        inputs={
            runbook.name_of("source_hsm"): hsm_name(request.source_hsm),
            runbook.name_of("target_hsm"): hsm_name(request.standby_hsm),
        },
        lab=home.lab is not None,
        by=request.by or home.user,
        role=request.role,
        reason=f"standing approval until {utc_seconds(expires_ms)}{reason}",
        issued_ms=now_ms,
        expires_ms=expires_ms,
        nonce=secrets.token_hex(16),
    )
    text = json.dumps(sign_envelope(standing.to_bytes(), signer).to_json(), indent=2)
    return standing, f"{text}\n".encode(), signer.keyid


def gate_of_refresh(runbook: Runbook) -> Step:
    """Return the gate step of a runbook that a standing approval may cover.

    Raises:
        InputError: the runbook doesn't refresh a standby, doesn't have exactly one gate, or has
            irreversible steps besides the restore. Such runbooks always need a person's decision.
    """
    inputs = [spec.means or name for name, spec in runbook.inputs.items()]
    purpose = purpose_by([step.action for step in runbook.steps], inputs)
    gates = [step for step in runbook.steps if step.gate]
    if purpose is not Purpose.REFRESH or len(gates) != 1:
        raise InputError(
            f"--runbook {runbook.name}: a standing approval is only for a runbook that refreshes a"
            " standby and has exactly one gate; nothing was signed",
            hint=f"Use {REFRESH_RUNBOOK}, or a copy of it.",
        )
    irreversible = irreversible_actions(runbook, catalogue())
    if len(irreversible) > 1:
        raise InputError(
            f"--runbook {runbook.name}: a standing approval covers only the restore into the"
            f" standby, but these steps can't be undone: {', '.join(irreversible)}; nothing was"
            " signed",
            hint="Move the other steps to a runbook with its own approval.",
        )
    return gates[0]


def _expiry_ms(until: str, now_ms: int) -> int:
    """Return the time of `--until` in milliseconds; a date means the end of that day in UTC.

    Raises:
        InputError: it is malformed, not in the future, or more than 366 days away.
    """
    try:
        expires_ms = typed_ms(f"{until}T23:59:59Z" if _DAY.fullmatch(until) else until)
    except ValueError as error:
        raise InputError(f"--until {until[:40]!r}: {error}") from None
    if not now_ms < expires_ms <= now_ms + _LONGEST_MS:
        raise InputError(
            f"--until {until}: it must be later than now, and at most a year away; nothing was"
            " signed"
        )
    return expires_ms
