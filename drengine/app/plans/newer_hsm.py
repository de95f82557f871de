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
    """Yield a warning for each unsigned recovery that may be open, or may concern an HSM.

    A recovery concerns the HSM if it may have replaced or created it.
    """
    newer = newer_hsms(kit, hsm)
    for run, succession in own_successions(kit).items():
        if succession.target in newer:
            advice = _advise_newer_hsm(succession.target)
            yield f"The run {run} has put {succession.target} into service. {advice}"
    reported = {call.run for call in reported_calls(kit)}
    for call in recoveries_elsewhere(kit):
        target = call.unverified.target if call.unverified else ""
        text = f"{describe_unsigned(call)}. Talk to them before you start another recovery"
        # Neither time nor an acceptance makes the old backup the right one.
        if call.stage == Stage.RECOVERED and target in newer:
            yield f"{text}. {_advise_newer_hsm(target)}"
        elif call.stage == Stage.RECOVERED and target == hsm.lower():
            export = command("drengine journal export {} --out FILE", call.run)
            yield f"{text}. Only its journal has the newest inventory; they send it with: {export}"
        elif call.run in reported:
            yield f"{text}. {_advise_newer_hsm(target)}" if target in newer else text


def _advise_newer_hsm(hsm: str) -> str:
    return (
        "A newer HSM and backup may exist, with keys that this plan would miss. If that HSM is"
        f" lost, too: {command('drengine recover --hsm {}', hsm)}"
    )
