"""Warn a person who plans a recovery of the unsigned recoveries that came before it."""

from __future__ import annotations

from collections.abc import Iterator

from drengine.app.kit.kit import Kit
from drengine.app.kit.unsigned_recoveries import (
    describe_unsigned,
    newer_hsms,
    own_successions,
    recoveries_elsewhere,
    reported_calls,
)
from drengine.kit.call import Stage
from drengine.shell import command


def unsigned_recovery_warnings(kit: Kit, hsm: str) -> Iterator[str]:
    """Yield a warning for each one that may be open, or may have replaced or created an HSM."""
    newer = newer_hsms(kit, hsm)
    for run, own in own_successions(kit).items():
        if own.target in newer:
            yield f"The run {run} has put {own.target} into service. {_use_newer(own.target)}"
    reported = {call.run for call in reported_calls(kit)}
    for call in recoveries_elsewhere(kit):
        target = call.unverified.target if call.unverified else ""
        text = f"{describe_unsigned(call)}. Talk to them before you start another recovery"
        # Neither time nor an acceptance makes the old backup the right one.
        if call.stage == Stage.RECOVERED and target in newer:
            yield f"{text}. {_use_newer(target)}"
        elif call.stage == Stage.RECOVERED and target == hsm.lower():
            export = command("drengine journal export {} --out FILE", call.run)
            yield f"{text}. Only its journal has the newest inventory; they send it with: {export}"
        elif call.run in reported:
            yield f"{text}. {_use_newer(target)}" if target in newer else text


def _use_newer(hsm: str) -> str:
    return (
        "A newer HSM and backup may exist, with keys that this plan would miss. If that HSM is"
        f" lost, too: {command('drengine recover --hsm {}', hsm)}"
    )
