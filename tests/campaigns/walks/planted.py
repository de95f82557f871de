"""Plant a fault in drengine for each rule about a check. Only the command's own fork has it."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from support.lab_keys import make_key
from support.launcher import Launcher

from campaigns.estates.incidents import machine
from campaigns.walks.route import HSM
from drengine.cli.check import scan_screen
from drengine.present import outages
from drengine.protect.scan import result as scan_result


def _overlook_outages() -> None:
    outages._list_missing_keys = lambda *_: iter(())


def _blame_every_consumer() -> None:
    find = outages._list_missing_keys

    def find_too_many(tenant: Any, rows: Any) -> Any:
        return [outages._as_outage(row.kind, row.store, rows) for row in find(tenant, rows)]

    outages._list_missing_keys = find_too_many


def _call_the_hsm_unread() -> None:
    scan_result.list_unread = lambda _: [HSM]


def _always_succeed() -> None:
    show = scan_screen.show_scan
    scan_screen.show_scan = lambda *result, **display: show(*result, **display) and 0


def _create_a_key() -> None:
    make_key(Path(os.environ["DRENGINE_LAB"]), HSM, "planted")


FAULTS: Mapping[int, Callable[[], None]] = {
    1: _overlook_outages,
    2: _blame_every_consumer,
    3: _always_succeed,
    4: _create_a_key,
    5: _call_the_hsm_unread,
}
"""By the rule that must notice it."""


def run_command(rule: int, **command: Any) -> int:
    FAULTS[rule]()
    return machine.run_command(**command)


class PlantingLauncher:
    """A launcher whose commands have the fault of `rule`; none while that is 0."""

    def __init__(self, launcher: Launcher) -> None:
        self.rule = 0
        self._launcher = launcher

    def spawn(self, function: Callable[..., Any], *where: Any, **arguments: Any) -> int:
        if self.rule and function is machine.run_command:
            return self._launcher.spawn(run_command, *where, rule=self.rule, **arguments)
        return self._launcher.spawn(function, *where, **arguments)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._launcher, name)
