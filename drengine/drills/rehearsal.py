"""Offer the commands that lead from a new lab to a recovered HSM."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from drengine.app.home import Home, default_lab
from drengine.app.kit.find import candidate_kits
from drengine.app.kit.options import KitOptions
from drengine.app.status import command_prefix
from drengine.errors import JournalError, UsageError
from drengine.files import replace_file
from drengine.lab.home import LabHome
from drengine.model.ids import region_key
from drengine.model.times import utc_text
from drengine.shell import command

if TYPE_CHECKING:
    from drengine.model.run import RunStatus


def exec_prefix(home: Path, person: str | None = None) -> str:
    """Return what is typed before a command that is to run as a client of a lab."""
    return _lab_command(home, "exec") + (command(" --person {} --", person) if person else " --")


def home_of(home: Path, person: str) -> Path:
    """Return the home of a person who is played in a lab."""
    if not re.fullmatch(r"\w[\w.@-]*", name := person.strip().lower()):
        raise UsageError(f"--person {person!r} is not a name", hint="Use one word, such as ines.")
    return home.absolute() / "people" / name


def stopped_lines(home: Path) -> list[str]:
    """Return what a client must know of a lab that doesn't run."""
    if LabHome(home.resolve()).is_running():
        return []
    start = _lab_command(home, "up")
    return ["⚠ The lab is stopped: whatever asks Azure gets no answer.", f"Next: {start}"]


def next_commands(caller: Home, home: Path, status: Mapping[str, Any]) -> list[str]:
    """Return the next commands of a rehearsal in a lab with a `status`, in their order."""
    client = exec_prefix(home)
    inputs, inventory = _inputs_file(home), _inputs(home, status)["inventory"]
    runs = _runs(caller, home)
    is_lost = status["source_hsm"]["state"] != "there" or inputs.exists()
    if is_lost and not runs and candidate_kits(caller.in_lab(home), KitOptions()):
        return [f"{client} {_drengine('recover')}"]
    is_new_loss = status["source_hsm"]["state"] == "deleted" and all(each.is_over for each in runs)
    if runs and not is_new_loss:
        return [f"{client} {_drengine('status')}"]
    if status["source_hsm"]["state"] == "there" and not inputs.exists():
        taken = Path(inventory).exists()
        return [*([] if taken else [_inventory(home, status)]), _lab_command(home, "disaster")]
    if status["source_hsm"]["state"] == "deleted":
        given = ["--input", f"hsm={status['source_hsm']['name']}"]
        given += ["--input", f"inventory={inventory}"] if Path(inventory).exists() else []
        return [f"{client} {_drengine('plan mhsm-recover-deleted --class drill {}', given)}"]
    if not inputs.exists():
        write_inputs(home, status)
    has_region = inputs.read_text(encoding="utf-8").startswith("region:")
    runbook = "mhsm-region-failover" if has_region else "mhsm-full-recovery"
    return [f"{client} {_drengine('plan {} --class drill --inputs {}', runbook, inputs)}"]


def protect_lines(home: Path, status: Mapping[str, Any]) -> list[str]:
    """Return how to protect the lab's HSM, with a home of their own for each simulated person."""
    storage, domain = status["storage"], status["security_domain"]
    # These commands are typed in another folder, where a relative path would lead nowhere.
    first, *rest = command_prefix.program()
    program = command("{}", [Path(first).absolute() if "/" in first else first, *rest])
    client = program + exec_prefix(home).removeprefix(command("{}", [first, *rest]))
    kit = str(home.absolute() / "kit")
    if container := storage["kit_container"]:
        kit = f"https://{storage['second_account']}.blob.core.windows.net/{container}"

    def join(name: str, *more: str) -> str:
        own = f"{client.removesuffix(' --')} --person {name} --"
        return f"{own} {program} join {command('{}', ['--name', name, *more])}"

    custody = ("--custodian-key", domain["keys"][0], "--sd-file", domain["file"])
    files = command("--kit {} --sd-file {}", kit, domain["file"])
    return [
        "To protect the HSM, run these in an empty folder. Each --person has a home of their own.",
        f"You:       {client} {program} init {files}",
        f"Approver:  {join('ines')}",
        f"Custodian: {join('ada', *custody)}",
        f"           The keys of all {len(domain['keys'])} custodians are in that folder.",
        f"You:       {client} {program} people",
        f"You:       {client} {program} check",
        f"To play a recovery with these people: {program} explain lab",
    ]


def write_inputs(home: Path, status: Mapping[str, Any], region: str = "") -> None:
    """Write the inputs with which the lab's source HSM is recovered, lost at this moment.

    The `region` was lost with it, and with the instances there.
    """
    found: dict[str, Any] = _inputs(home, status)
    found["incident_at"] = utc_text(status["clock"]["now_ms"])
    if not Path(found["inventory"]).exists():
        del found["inventory"]  # none was taken, and now it is too late
    if region:
        instances = [region_key(one["location"]) for one in status["instances"]]
        left = [location for location in instances if location != region]
        found = {"region": region, **found, "location": left[0] if left else _OTHER_REGION}
    lines = [f"{name}: {json.dumps(value)}\n" for name, value in found.items()]
    replace_file(_inputs_file(home), "".join(lines).encode(), "the inputs")


def forget_inputs(home: Path) -> None:
    """Remove the inputs of a loss that is over."""
    _inputs_file(home).unlink(missing_ok=True)


_OTHER_REGION: Final = "northeurope"


def _inputs_file(home: Path) -> Path:
    return home.absolute() / "inputs.yaml"


def _inputs(home: Path, status: Mapping[str, Any]) -> dict[str, str]:
    source, storage = status["source_hsm"], status["storage"]
    return {
        "source_hsm": source["name"],
        "target_hsm": f"{source['name']}2",
        "resource_group": status["resource_group"],
        "location": source["location"],
        "inventory": str(home.absolute() / "inventory.json"),
        "sd_file": status["security_domain"]["file"],
        "container_url": (
            f"https://{storage['account']}.blob.core.windows.net/{storage['container']}"
        ),
        "storage_identity": status["identity"]["id"],
    }


def _inventory(home: Path, status: Mapping[str, Any]) -> str:
    found = _inputs(home, status)
    take = "inventory --hsm {} --sd-file {} --container-url {} --out {}"
    names = ("source_hsm", "sd_file", "container_url", "inventory")
    return f"{exec_prefix(home)} {_drengine(take, *(found[name] for name in names))}"


def _drengine(text: str, *values: object) -> str:
    """Return a command for `lab exec`, which finds the program as the person's shell does."""
    return command("{}", command_prefix.program()) + " " + command(text, *values)


def _lab_command(home: Path, name: str) -> str:
    named = [] if home.absolute() == default_lab().absolute() else ["--home", home.absolute()]
    return command("{}", [*command_prefix.program(), "lab", name, *named])


def _runs(caller: Home, home: Path) -> list[RunStatus]:
    from drengine.model.run import RunStatus  # noqa: PLC0415 - slow to load

    if not caller.lab_has_runs(home):
        return []
    # The lab is up whatever is wrong with a database: the first command that needs it says what.
    with suppress(JournalError), caller.in_lab(home).open(only_reads=True) as store:
        known = {*RunStatus}  # an imported run has another status
        return [RunStatus(row.status) for row in store.roots(routine=False) if row.status in known]
    return []
