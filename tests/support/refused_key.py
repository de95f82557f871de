"""A team with a kit loses its HSM's region, rebuilds the HSM, and SQL refuses the new key."""

import re
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec
from support.ceremony_people import AtTerminal
from support.night import PASS, Night

AZ = Path(__file__).parents[2] / "build" / "azure-cli" / "bin" / "az"
LOST = "westeurope"
ESTATE = EstateSpec(
    location=LOST,
    purge_protection=True,
    keys=(KeySpec("tde", versions=2),),
    groups=(),
    standalone=(InstanceSpec("mi", "northeurope", ("hr", "sales"), "tde"),),
)
SETTINGS = {"key_linked_after_loss": "refuse", "forgotten_key": True, "heal_within": 60}
"""The database `sales` is still under the key's older version."""

ANSWERS = {
    "longer than you can wait": "y",
    "When did the incident begin": "",
    "Start option": "y",
    "Start the geo-restore": "n",
    "Your passphrase": PASS,
}


class RefusedNight(Night):
    """The night up to the refusal, and what people type afterwards."""

    @classmethod
    def play_beginning(cls, folder: Path) -> str:
        """Play until `recover` has stopped, save the folder beside itself, and return the screen."""
        with ExitStack() as stack:
            stack.callback(commands.down, folder / "lab")
            commands.up(folder / "lab", fast=True, estate=ESTATE, speed=1, settings=SETTINGS)
            night = cls(folder, stack)
            night.protect("connected")
            commands.set_clock(night.lab, speed=1)
            commands.disaster(night.lab, "region-lost", LOST)
            for _ in range(12):  # until the cached key is gone
                commands.advance_clock(night.lab, 3 * 3600)
            operator = night.operator()
            night.answer_waits(operator)
            operator.finish()
            commands.set_clock(night.lab, speed=0)
        shutil.copytree(folder, folder.with_suffix(".saved"), symlinks=True)
        return operator.said

    @classmethod
    @contextmanager
    def after_refusal(cls, folder: Path, settings=None):
        """Continue from the saved folder, at the same path, which its files contain."""
        shutil.rmtree(folder)
        shutil.copytree(folder.with_suffix(".saved"), folder, symlinks=True)
        with ExitStack() as stack:
            stack.callback(commands.down, folder / "lab")
            commands.up(folder / "lab", speed=60, settings=settings)
            yield cls(folder, stack)

    def operator(self, **answers):
        return self.open(AtTerminal, "olga", "recover", answers=ANSWERS | answers)


def type_in_shell(lab: Path, line: str) -> subprocess.CompletedProcess[str]:
    """Run a line in a shell that has the lab's environment, az, and the password it asks for."""
    env = commands.env(lab)
    env |= {"PATH": f"{AZ.parent}:{env['PATH']}", "SQL_ADMIN_PASSWORD": "Not-a-secret-0f-anyone"}
    return subprocess.run(
        ["/bin/sh", "-c", line], env=env, capture_output=True, text=True, check=False
    )


def list_printed_commands(screen: str, program: str) -> list[str]:
    """Return the lines of a screen that are whole commands of a program."""
    return re.findall(rf"^[ →]*({program} .*)$", screen, re.MULTILINE)
