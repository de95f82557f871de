"""Plant a fault in drengine for each rule of the judge. Only the command's own fork has it."""

from __future__ import annotations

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


def _overlook_outages() -> None:
    outages._list_store_outages = lambda *_, **__: iter(())


def _blame_every_consumer() -> None:
    find = outages._find_affected

    def find_too_many(tenant: Any) -> Any:
        everyone = {user.consumer.id: 0 for user in tenant.users}
        return {store: everyone | databases for store, databases in find(tenant).items()}

    outages._find_affected = find_too_many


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
