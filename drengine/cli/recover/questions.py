"""Ask the questions of `recover` at the terminal."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from drengine.app.recover.questions import CheckInputs
from drengine.cli import output
from drengine.cli.runs.write_plan import ask_incident
from drengine.errors import InputError
from drengine.model.cloud import HsmResource
from drengine.model.findings import named
from drengine.text import one_line, unquoted


@dataclass(frozen=True, slots=True)
class TerminalQuestions:
    """Implements `app.recover.questions.Questions` with prompts on standard error.

    Attributes:
        can_ask: a user is at the terminal.
        is_text: the output is text, not JSON.
    """

    can_ask: bool
    is_text: bool = True

    @staticmethod
    def for_format(output_format: str) -> TerminalQuestions:
        """Return the questions for this process; with JSON output, nothing is asked."""
        is_text = output_format != "json"
        return TerminalQuestions(is_text and sys.stdin.isatty() and sys.stderr.isatty(), is_text)

    def which_hsm(self, candidates: Mapping[str, str]) -> str:
        """Ask which HSM to recover; empty if no one can be asked.

        Parameters:
            candidates: for each HSM's name, why it may be the lost one.
        """
        if not self.can_ask:
            return ""
        names = list(candidates)
        for name, why in candidates.items():
            output.talk(f"  {name}: {why}")
        by_lower_case = {name.lower(): name for name in names}
        while True:
            typed: str = click.prompt("Which HSM is meant?", default=names[0], err=True)
            chosen_hsm = by_lower_case.get(typed.strip().lower())
            if chosen_hsm is not None:
                return chosen_hsm
            output.talk(f"✗ It is none of these: {', '.join(names)}")

    def is_permanently_lost(self, hsm: HsmResource) -> bool:
        """Ask whether to write off an HSM that Azure lists but that does not respond."""
        return self.can_ask and click.confirm(
            f"Azure lists {hsm.name} in {hsm.location}, and it does not answer. Is that region lost"
            " for good, or not waited for?",
            default=False,
            err=True,
        )

    def is_one_region_lost(self, hsm: HsmResource, region: str, *, is_known_silent: bool) -> bool:
        """Ask whether a region is lost, although the HSM responds from its other region."""
        if is_known_silent:
            observation = f"but not in {region}"
        else:
            observation = f"but this machine can't tell whether it does in {region}"
        return self.can_ask and click.confirm(
            f"{hsm.name} answers, {observation}. Is that region lost for good, or not waited for?",
            default=False,
            err=True,
        )

    def is_region_lost_unseen(self, hsm: HsmResource, region: str) -> bool:
        """Ask whether a region is lost, if this machine reaches the HSM in neither region."""
        return self.can_ask and click.confirm(
            f"{hsm.name} does not answer this machine. One of its two regions is {region}. Is that"
            " region lost for good, or not waited for?",
            default=False,
            err=True,
        )

    def are_lost_too(self, region: str, instances: Sequence[str]) -> bool:
        """Ask whether to write off the instances in the HSM's region, too."""
        return self.can_ask and click.confirm(
            f"Are its instances in {region} lost, too ({named(instances)})? Then their failover"
            " groups leave it; otherwise the run waits for them",
            default=False,
            err=True,
        )

    def incident_time(self, now_ms: int, hsm: str, state: str) -> str:
        """Show the diagnosis, and ask when the loss began; empty if unknown."""
        if not self.can_ask:
            return ""
        if output.is_news(hsm):
            output.say_wrapped([one_line(f"{hsm} {state}. Azure doesn't show when.")], err=True)
        return ask_incident(now_ms)

    def documents_path(self, hsm: str, domain_files: Sequence[str]) -> Path | None:
        """Ask for the HSM's security-domain file or its folder; None if unknown."""
        question = f"Which folder has the security-domain file of {hsm}, and its inventory if any?"
        if domain_files and self.can_ask:
            output.talk(f"These are security-domain files: {', '.join(domain_files)}")
            question = f"Which file is that of {hsm}?"
        while self.can_ask:
            typed: str = click.prompt(
                f"{question} Press Enter if unknown", default="", show_default=False, err=True
            )
            if not typed.strip():
                return None
            path = Path(unquoted(typed)).expanduser()
            if path.exists():
                return path
            output.talk(f"✗ There is no {path}")
        return None

    def input_value(self, name: str, description: str, check: CheckInputs) -> str:
        """Ask for an input until it is valid; empty if unknown."""
        while self.can_ask:
            question = f"{name}: {description}"
            typed: str = click.prompt(question, default="", show_default=False, err=True)
            answer = unquoted(typed)
            if not answer:
                break
            try:
                check({name: answer})
            except InputError as error:
                output.talk(f"✗ {error.message}")
            else:
                return answer
        return ""

    def accepts_shipped(self, why: str) -> bool:
        """Ask whether to use the shipped runbook."""
        if self.can_ask:
            output.talk(f"✗ {why}")
        question = (
            "Use the runbook that comes with drengine, without your steps, roles and defaults?"
        )
        return self.can_ask and click.confirm(question, default=False, err=True)

    def reject_domain_file(self, path: Path) -> None:
        """Report that a file is not a security-domain file."""
        output.talk(f"✗ {path} is not a security-domain file")

    def report_unusable(self, files: Sequence[str]) -> bool:
        """List damaged files unless the output is JSON, and return whether they were listed."""
        if self.is_text:
            output.talk(f"⚠ Not usable: {named(list(files))}")
        return self.is_text
