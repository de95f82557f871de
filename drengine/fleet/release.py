"""Hold and release the runs and campaigns of a fleet at a person's request."""

from collections.abc import Sequence

from drengine.common.errors import GuardError, InputError
from drengine.fleet.board import open_holds
from drengine.fleet.open import open_fleet
from drengine.host.home import Home
from drengine.runs.drive.fleet_holds import ADVICE


def hold_all(home: Home, reason: str) -> list[str]:
    """Block all open runs and campaigns until a person releases them.

    Return the names of all that are blocked now, including earlier ones.

    Raises:
        InputError: the reason is empty.
    """
    with open_fleet(home) as fleet:
        fleet.holds.detect(home.folder)
        fleet.holds.hold(f"requested by {home.user}: {_require_reason(reason)}")
        return [*open_holds(fleet, home.clock().now_ms())]


def release(home: Home, names: Sequence[str], by: str, reason: str) -> list[str]:
    """Unblock the named runs and campaigns, or all held ones if none is named; return their names.

    They were held by `hold_all`, or because the database was restored.

    Parameters:
        by: who decided it; recorded together with this user's account. May be empty.

    Raises:
        InputError: a named run or campaign is not held, or the reason is empty.
        GuardError: a hold began during this call, so the caller may not have seen what it covers.
    """
    with open_fleet(home) as fleet:
        before = fleet.holds.active()
        fleet.holds.detect(home.folder)  # otherwise the first worker would hold them again
        held = fleet.holds.active()
        if new_holds := [hold for name, hold in held.items() if hold != before.get(name)]:
            raise GuardError(
                f"a new hold was just recorded ({new_holds[0].why}); nothing was released",
                hint=f"{ADVICE}\ndrengine fleet status   # check the list, then release again",
            )
        chosen = [name.strip().lower() for name in names] or [*held]
        if unknown := [name for name in chosen if name not in held]:
            raise InputError(
                f"{unknown[0]} is not held; nothing was released",
                hint="drengine fleet status   # lists what is held",
            )
        account = f"operator:{home.user}"
        who = f"{by.strip()} ({account})" if by.strip() else account
        fleet.holds.release(chosen, who, _require_reason(reason))
    return chosen


def _require_reason(reason: str) -> str:
    if not reason.strip():
        raise InputError("--reason is empty; nothing was changed", hint="Say why, for the record.")
    return reason.strip()
