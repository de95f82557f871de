"""The options, questions and result of `init`."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from drengine.engine.trust.signatures import Signer
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.host.sign_in import SignIn
from drengine.kit.identity import Identity
from drengine.kit.options import CONFIG_FILE, KitOptions


@dataclass(slots=True)
class InitRequest:
    """The command's options. Answers to questions are added to it."""

    kit: KitOptions
    hsm: str = ""
    container_url: str = ""
    storage_identity: str = ""
    sd_file: Path | None = None
    store_domain: bool | None = None
    ceremony: str | None = None
    notify: str | None = None
    runbook: tuple[str, ...] = ()
    name: str = ""
    contact: str | None = None
    key: Path | None = None
    trust: Path | None = None
    register: Path | None = None
    synced_folder: bool = False
    new_kit: bool = False
    is_new_domain: bool = False

    @property
    def path(self) -> Path:
        """The configuration file, which need not exist."""
        return self.kit.config_path or Path(CONFIG_FILE)


@dataclass(frozen=True, slots=True)
class InitQuestion:
    """A question for a setting that wasn't found.

    Attributes:
        flag: the option that gives the answer without a terminal.
        accept: stores an answer, or raises `DrError` if it is wrong.
    """

    flag: str
    text: str
    accept: Callable[[str], None]
    default: str = ""
    is_optional: bool = False


@dataclass(frozen=True, slots=True)
class InitDecision:
    """A setting that an owner sees before they sign, with what follows from its value."""

    name: str
    value: str
    effect: str
    is_default: bool


class User(Protocol):
    """The person who runs `init`."""

    @property
    def can_answer(self) -> bool:
        """Whether there is a terminal."""

    def answer(self, questions: Sequence[InitQuestion]) -> None:
        """Ask the questions, or raise one error that names them all."""

    def check(self, question: InitQuestion, given: str) -> None:
        """Accept an option's value as the answer. If it is wrong, ask the question or raise."""

    def show(self, decisions: Sequence[InitDecision]) -> None:
        """Show the decisions as numbered lines."""

    def change_one(self, questions: Sequence[InitQuestion]) -> bool:
        """Ask the question of the line that the person chooses; return False if they sign."""

    def confirm(self, changes: Sequence[str]) -> None:
        """Show changes, and raise an error unless the person agrees to sign them."""

    def with_key(self, name: str, key_file: Path | None = None) -> Identity:
        """Return an identity with `key_file`, or else with the state directory's own or new key."""

    def signer(self, identity: Identity) -> Signer:
        """Open a person's key."""


@dataclass(slots=True)
class InitOutcome:
    """The result of `init`.

    Attributes:
        result: created, signed, proposed or unchanged.
        inventory: the counts of the new inventory; None if the HSM wasn't read.
        missing: each permission or setting that is missing, as `what` and `command`.
    """

    result: str = "unchanged"
    kit: str = ""
    version: int = 0
    words: str = ""
    config: dict[str, Any] = field(default_factory=dict)
    inventory: dict[str, int] | None = None
    decisions: list[InitDecision] = field(default_factory=list)
    changes: list[str] = field(default_factory=list)
    written: list[str] = field(default_factory=list)
    job_key: str = ""
    missing: list[dict[str, Any]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    advice: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Setup:
    """The context of one run of `init`, and its result so far."""

    home: Home
    request: InitRequest
    sign_in: SignIn
    user: User
    reporter: Reporter
    outcome: InitOutcome = field(default_factory=InitOutcome)

    def warn(self, text: str) -> None:
        """Add a warning to the result, once."""
        if text not in self.outcome.warnings:
            self.outcome.warnings.append(text)
