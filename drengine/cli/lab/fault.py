"""Make the local Azure give wrong answers: `drengine lab fault`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from drengine.app.home import default_lab
from drengine.cli import output
from drengine.errors import InputError
from drengine.model.findings import counted

home_option = click.option(
    "--home",
    type=click.Path(path_type=Path),
    default=default_lab,
    show_default="$DRENGINE_LAB or ~/.local/share/drengine-lab",
    help="The lab's folder: state, certificates, the test operator's account.",
)


@click.group("fault")
def fault_group() -> None:
    """Inject faults: make the lab give wrong answers.

    \b
      drengine lab fault add throttled path=/backup count=3
      drengine lab fault add kind=reset-after method=PUT path=/restore
      drengine lab fault names
      drengine lab fault list
      drengine lab fault clear
    """


@fault_group.command("add")
@home_option
@click.argument("words", nargs=-1, required=True, metavar="[NAME] [MEMBER=VALUE]...")
@output.output_option
def add_fault_command(*, home: Path, words: tuple[str, ...], output_format: str) -> int:
    """Add a fault: a named one, members of a rule, or both.

    Members: kind, host, method, path (complete regular expressions), who (clients, instances,
    all), count (0: always), skip, probability, seed, status, code, message, retry_after,
    retry_after_ms, seconds, old, new.
    """
    from drengine.lab import commands  # noqa: PLC0415 - the lab is loaded by its commands only

    fault = commands.add_fault(home, **_parse_fault_rule(words))
    text = f"Fault {fault['id']} ({fault['kind']}) is active."
    return output.result(output_format, "drengine/lab-fault/v1", fault, text)


_INTEGER_MEMBERS = dict.fromkeys(("count", "skip", "seed", "status"), int)
_FLOAT_MEMBERS = dict.fromkeys(("probability", "seconds"), float)


def _parse_fault_rule(words: tuple[str, ...]) -> dict[str, Any]:
    """Return the rule that `[NAME] [MEMBER=VALUE]...` describes; raise if a number is invalid."""
    rule: dict[str, Any] = {}
    for word in words:
        member, equals, text = word.partition("=")
        if not equals:
            rule["name"] = word
            continue
        convert = {**_INTEGER_MEMBERS, **_FLOAT_MEMBERS}.get(member, str)
        try:
            rule[member] = convert(text)
        except ValueError:
            raise InputError(f"the fault's {member} must be a number, found {text!r}.") from None
    return rule


@fault_group.command("names")
@output.output_option
def fault_names_command(*, output_format: str) -> int:
    """Show the named faults of the service and its SDKs."""
    from drengine.lab.faults import NAMED  # noqa: PLC0415 - as above

    names = {name: why for name, (why, _) in NAMED.items()}
    lines = [f"{name:24} {why}" for name, why in sorted(names.items())]
    return output.result(output_format, "drengine/lab-fault-names/v1", {"names": names}, *lines)


@fault_group.command("list")
@home_option
@output.output_option
def list_faults_command(*, home: Path, output_format: str) -> int:
    """Show the active faults, and how often each was applied."""
    from drengine.lab import commands  # noqa: PLC0415 - as above

    faults = commands.list_faults(home)
    lines = [
        f"{fault['id']}  {fault['kind']:14} {fault['method']} {fault['host']}{fault['path']}"
        f"  {fault['hit']} of {fault['count'] or 'all'}"
        for fault in faults
    ]
    return output.result(output_format, "drengine/lab-faults/v1", {"faults": faults}, *lines)


@fault_group.command("clear")
@home_option
@output.output_option
def clear_faults_command(*, home: Path, output_format: str) -> int:
    """Remove all faults."""
    from drengine.lab import commands  # noqa: PLC0415 - as above

    count = commands.clear_faults(home)
    document, text = {"cleared": count}, f"{counted(count, 'fault')} removed."
    return output.result(output_format, "drengine/lab-faults-cleared/v1", document, text)
