"""Print the results of `drengine ready` for the HSMs of a home, and for a standby."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from drengine.app.estate_tenant import follow_hsm
from drengine.app.home import Home
from drengine.app.kit.options import KitOptions
from drengine.app.sign_in import SignIn
from drengine.cli import output
from drengine.cli.terminal import Terminal
from drengine.model.findings import counted, named
from drengine.text import one_line

if TYPE_CHECKING:
    from drengine.azure.ports import AuthKind
    from drengine.evidence.report.readiness import HsmReadiness

TO_DO: Final = 10


def print_readiness(
    hsm: str,
    check_every_ms: int,
    drill_every_ms: int,
    *,
    kit: KitOptions,
    page: Path | None,
    inventory: Path | None,
    output_format: str,
) -> int:
    """Print the findings of each HSM, and return the exit code: 0 only if all are ready."""
    from drengine.app.evidence.readiness import ReadinessRequest, assess_readiness  # noqa: PLC0415 - loads the evidence rules

    home = Home.from_environment()
    request = ReadinessRequest(check_every_ms, drill_every_ms, hsm, page, inventory, kit)
    found = assess_readiness(home, request, Terminal(home))
    is_ready = not any(readiness.todo or readiness.unknown for readiness in found)
    if output_format == "json":
        hsms = [one.to_json() for one in found]
        output.emit("drengine/readiness/v1", {"ready": is_ready, "hsms": hsms})
    else:
        for one in found:
            print_findings(one)
    return 0 if is_ready else TO_DO


def print_findings(one: HsmReadiness) -> None:
    """Print one line to standard output, and the findings and remarks to standard error."""
    from drengine.evidence.text import utc  # noqa: PLC0415 - `--help` doesn't need it

    output.say(one.headline)
    for each in one.todo:
        finding = f"  {'✗' if each.stops else '⚠'} {each.message} (since {utc(each.since_ms)[:10]})"
        output.say_wrapped([finding, f"    {one_line(each.advice)}"], err=True)
    output.say_wrapped((f"  · {known}" for known in one.known), err=True)


def accept(
    names: Sequence[str],
    hsm: str,
    *,
    kit: KitOptions,
    by: str,
    note: str,
    passphrase: str | None,
    output_format: str,
) -> int:
    """Accept findings, and return the exit code."""
    from drengine.app.evidence.readiness import accept_findings  # noqa: PLC0415 - loads the evidence rules
    from drengine.cli.kit.person import Person  # noqa: PLC0415 - loads cryptography

    person = Person(Home.from_environment(), passphrase)
    rows = accept_findings(
        person.home,
        names,
        hsm,
        by=by,
        note=note,
        signer=lambda: person.signer(person.joined()),
        kit=kit,
    )
    lines = (f"✓ {row['id']}: {row['title']}" for row in rows)
    output.result(output_format, "drengine/corrective-actions/v1", {"actions": rows}, *lines)
    return 0


def print_standby(hsm: str, auth: AuthKind, output_format: str) -> int:
    """Print what the standby of an HSM lacks, and return the exit code: 10 if a refresh is due."""
    from drengine.app.evidence.standby import check_standby  # noqa: PLC0415 - loads Azure's libraries
    from drengine.app.kit.config_file import configured_hsm  # noqa: PLC0415 - not for --help

    home = Home.from_environment()
    estate_hsm = configured_hsm(KitOptions().config_path, hsm)
    sign_in = follow_hsm(SignIn(auth), hsm, Terminal(home), estate_hsm)
    found = check_standby(home, hsm, sign_in, Terminal(home))
    if output_format == "json":
        facts = {"ready": not found.lacks, "standby": found.name, "lacks": list(found.lacks)}
        times = {"refreshed_at": found.refreshed_at, "unread": list(found.unread)}
        output.emit("drengine/standby/v1", {**facts, **times, "keys_unread": found.keys_unread})
    elif found.lacks:
        some = counted(len(found.lacks), "key version")
        what = f"{some} in use or about to be: {named(found.lacks)}"
        output.say(f"✗ {found.name}, refreshed {found.refreshed_at}, lacks {what}")
        output.say("Next: refresh it now: drengine explain mhsm-standby-refresh")
    else:
        output.say(f"✓ {found.name}, refreshed {found.refreshed_at}, has every key in use")
    if output_format != "json":
        if found.keys_unread:
            output.talk(f"⚠ it may lack more, because its keys can't be read: {found.keys_unread}")
        for one in found.unread:
            output.talk(f"⚠ not everything could be read that may use a key: {one}")
    return TO_DO if found.lacks else 0
