"""The questions that `recover` asks, and the command that it suggests when it can't ask."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Protocol

from drengine.model.addresses import hsm_name
from drengine.model.canonical import Json
from drengine.model.cloud import HsmResource
from drengine.shell import command

CheckInputs = Callable[[Mapping[str, Json]], None]
"""Raises `InputError` for invalid inputs."""


class Questions(Protocol):
    """Asks the user for what is not found in Azure, in earlier runs or in files."""

    @property
    def can_ask(self) -> bool:
        """Whether a user can answer. If not, each question returns empty or false at once."""

    def which_hsm(self, candidates: Mapping[str, str]) -> str:
        """Ask which HSM to recover; `candidates` has the reason why each one seems to be lost."""

    def is_permanently_lost(self, hsm: HsmResource) -> bool:
        """Ask whether to write off an HSM that Azure lists but that does not respond."""

    def is_one_region_lost(self, hsm: HsmResource, region: str, *, is_known_silent: bool) -> bool:
        """Ask whether a region is lost, although the HSM responds from its other region."""

    def is_region_lost_unseen(self, hsm: HsmResource, region: str) -> bool:
        """Ask whether a region is lost, if this machine reaches neither of the HSM's two."""

    def are_lost_too(self, region: str, instances: Sequence[str]) -> bool:
        """Ask whether to write off the instances in the HSM's region, too."""

    def incident_time(self, now_ms: int, hsm: str, state: str) -> str:
        """Show the HSM's state, and ask when the loss began; return UTC text, or empty."""

    def documents_path(self, hsm: str, domain_files: Sequence[str]) -> Path | None:
        """Ask for the HSM's security-domain file or its folder; None if unknown.

        Parameters:
            domain_files: security-domain files that may belong to any HSM.
        """

    def input_value(self, name: str, description: str, check: CheckInputs) -> str:
        """Ask for an input until `check` accepts it; empty if unknown."""

    def accepts_shipped(self, why: str) -> bool:
        """Say why the company's runbook can't be used, and ask whether to use the shipped one."""

    def reject_domain_file(self, path: Path) -> None:
        """Report that the file that the user just named is not a security-domain file."""

    def report_unusable(self, files: Sequence[str]) -> bool:
        """Report damaged files before the next question, and return whether that was possible.

        Files that were not reported become warnings of the result.
        """


def retry_command(typed: Sequence[str], hsm: str, *more: str, without: Sequence[str] = ()) -> str:
    """Return the `recover` command that the user typed, for this HSM and with more arguments.

    Parameters:
        without: options to leave out. A `--way` among the new arguments replaces the typed one.
    """
    dropped = {"--hsm", *without}
    if "--way" in more:
        dropped.add("--way")
    words = []
    for previous, word in pairwise(["", *(typed or ["recover"])]):
        # An option is typed either as `--name value` or as `--name=value`.
        if previous not in dropped and word.partition("=")[0] not in dropped:
            words.append(word)
        typed_hsm = word if previous == "--hsm" else word.partition("--hsm=")[2]
        if typed_hsm.startswith("/") and hsm_name(typed_hsm).lower() == hsm.lower():
            hsm = typed_hsm  # keep a resource id: it also says where the HSM is
    position = words.index("recover") + 1
    hsm_option = ["--hsm", hsm] if hsm else []
    return command("drengine {}", [*words[:position], *hsm_option, *words[position:], *more])
