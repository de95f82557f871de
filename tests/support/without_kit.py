"""Type `drengine recover` at a terminal as a team does that has never run `init`."""

import signal
from collections.abc import Sequence
from pathlib import Path

from support.ceremony_people import AtTerminal

GATE = "Type approve, reject or details"
DOMAIN = "Type 1 or 2"


def usual_answers(keys: Sequence[str], location: str = "westeurope") -> dict[str, str | list[str]]:
    """Return prompt -> answer: approve everything, and open these key files on this machine."""
    return {
        "Does your team have a kit": "n",
        "Which HSM is meant": "",
        "location": location,
        "When did the incident begin": "",
        "Start option": "y",
        "Start the geo-restore": "n",
        "Folder on another host": "",
        GATE: "approve",
        "To approve anyway": "approve",
        "Who decides": "olga",
        DOMAIN: "2",
        "Type accept or back": "accept",
        **{f"Key file {number} of": key for number, key in enumerate(keys, 1)},
        "To use this key anyway": "accept",
    }


class Recover(AtTerminal):
    """`drengine recover` in a folder that has the security domain file.

    Leave a prompt out of `answers` to `expect` it, and then `type` or `press_ctrl_c`.
    """

    def __init__(self, env, folder: Path, answers, *more: str) -> None:
        super().__init__(env, "recover", *more, answers=answers, cwd=folder)

    def press_ctrl_c(self) -> int:
        self.process.send_signal(signal.SIGINT)
        return self.finish()
