"""Find the secrets and programs that the commands of a plan need on this host.

A plan may come from another host, and its author chose the references. So the host that runs a
command decides which references it reads.
"""

import os
import re
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from drengine.common.errors import DrError, GuardError, Waiting
from drengine.common.secret import Secret
from drengine.host.secrets import SecretResolver
from drengine.runbook.types.findings import Findings, block, warn
from drengine.runbook.types.plan import Plan, PlanPart
from drengine.runbook.types.plan_summary import PlannedCommand
from drengine.runbook.types.runbook import Runbook, RunClass

_OWN_VARIABLES: Final = re.compile(
    r"DRENGINE_\w+|AZURE_(CLIENT_\w+|FEDERATED_\w+|PASSWORD)|ACTIONS_ID_TOKEN_\w+"
    r"|IDENTITY_HEADER|MSI_SECRET|PGPASSWORD|PGPASSFILE"
)
_OWN_FILES: Final = ("/proc", "~/.azure", "~/.pgpass")
_REPEATABLE: Final = ("env:", "file:")
"""The kinds of reference that can be read at any time, unlike prompts and file descriptors."""


class CommandSecrets:
    """The secrets that a plan gives to commands.

    Attributes:
        references: the references to these secrets, except the SAS of the backup container.
    """

    def __init__(
        self, plan: Plan, load: Callable[[PlanPart], Runbook], resolver: SecretResolver
    ) -> None:
        self._resolver = resolver
        parts = [plan.root]
        for part in parts:  # the list grows until it has all descendants
            parts += part.children.values()
        self._sas_references: set[str] = set()
        references: set[str] = set()
        for part in parts:
            if sas := part.inputs.get("storage_sas"):
                self._sas_references.add(str(sas))
            for step in load(part).steps:
                for input_name in step.secrets.values():
                    if reference := part.inputs.get(input_name):
                        references.add(str(reference))
        self.references = sorted(references - self._sas_references)

    def read(self, reference: str, *, may_ask: bool = False) -> Secret:
        """Return a secret for a command.

        Parameters:
            may_ask: also read prompts and file descriptors. This is done only before a run starts.

        Raises:
            GuardError: the secret is not in the plan, or is one of drengine's own credentials,
                which include the SAS of the backup container.
            DrError: the secret can't be read for another reason.
            Waiting: the secret is not set, or needs a prompt or file descriptor that can't be used
                now.
        """
        if reference not in self.references or is_own_credential(reference):
            raise _forbidden_secret_error(reference)
        if not (self._is_ready(reference) or (may_ask and _can_ask_for(reference))):
            raise Waiting(f"the secret {reference} was not given when this process started")
        if self._resolver(reference) in self._sas_values():  # the SAS under another name
            raise _forbidden_secret_error(reference)
        return self._resolver.read_untrimmed(reference)

    def available(self) -> Iterator[Secret]:
        """Yield every secret that can be read now.

        All of them are masked, because a command may print a secret that another one has stored.
        """
        for reference in self.references:
            with suppress(DrError):
                yield self.read(reference)

    def _is_ready(self, reference: str) -> bool:
        """Return whether a secret can be read without a prompt or a file descriptor."""
        return reference.startswith(_REPEATABLE) or self._resolver.has_read(reference)

    def _sas_values(self) -> Iterator[Secret]:
        """Yield the SAS tokens of the plan's backup containers that can be read without asking."""
        for reference in self._sas_references:
            if self._is_ready(reference):
                with suppress(DrError):
                    yield self._resolver(reference)


def _forbidden_secret_error(reference: str) -> GuardError:
    return GuardError(
        f"no command gets {reference}: it is one of drengine's own credentials, or it is not"
        " in the plan",
        hint="Give the command its own secret, such as env:DNS_TOKEN, and plan again.",
    )


def is_own_credential(reference: str) -> bool:
    """Return whether a reference names one of drengine's credentials, which no command gets."""
    scheme, _, name = reference.partition(":")
    own_settings = [text for key, text in os.environ.items() if _OWN_VARIABLES.fullmatch(key)]
    if scheme == "file":
        return _is_own_file(_real_path(name), own_settings)
    # `mint:` creates a SAS for the backup container with the session's own permissions.
    if scheme == "mint":
        return True
    if reference in own_settings:  # one of drengine's variables contains this reference
        return True
    return bool(_OWN_VARIABLES.fullmatch(name))


def _is_own_file(path: Path, own_settings: list[str]) -> bool:
    """Return whether a file may hold one of drengine's credentials.

    Parameters:
        own_settings: the values of drengine's own environment variables; some are paths.
    """
    if path in (_real_path(setting.removeprefix("file:")) for setting in own_settings):
        return True
    if path.match("job-*.key"):
        return True
    folders = filter(None, (*_OWN_FILES, os.environ.get("AZURE_CONFIG_DIR")))
    return any(path.is_relative_to(_real_path(folder)) for folder in folders)


def _real_path(path: str) -> Path:
    return Path(os.path.realpath(os.path.expanduser(path)))  # noqa: PTH111 - never raises


def _can_ask_for(reference: str) -> bool:
    """Return whether a reference is a prompt, or a file descriptor that the shell has passed.

    Descriptors 1 and 2 don't count. Nor does one that isn't inheritable: this process may have
    opened it itself, for example for the journal.
    """
    with suppress(OSError, ValueError, OverflowError):
        descriptor = int(reference.removeprefix("fd:"))
        return descriptor not in (1, 2) and os.get_inheritable(descriptor)
    return reference.startswith("prompt:")


def command_findings(plan: Plan, load: Callable[[PlanPart], Runbook]) -> dict[str, Findings]:
    """Return, by step, the programs and secrets that the commands of a new plan lack here.

    Each finding blocks the plan. It is only a warning if the step is optional or the run is a
    tabletop exercise.
    """
    findings: dict[str, Findings] = {}
    for planned in plan.summary.get("commands", ()):
        *path, step_id = planned["step"].split("/")
        is_optional = load(plan.part(path)).step(step_id).optional
        make_finding = warn if is_optional or plan.run_class is RunClass.TABLETOP else block
        consequence = "; the run would leave this step as a manual task" if is_optional else ""
        problems = _find_problems(planned, CommandSecrets(plan, load, SecretResolver()))
        findings[planned["step"]] = tuple(
            make_finding("command", problem + consequence, fix) for problem, fix in problems
        )
    return findings


def missing_programs(values: Mapping[str, Any], path: str | None) -> Iterator[str]:
    """Yield the programs of a command and its check that this host doesn't have.

    Parameters:
        values: has the argument lists `run` and `check`; either may be missing.
        path: the command's own `PATH`; None for that of this process.
    """
    programs = (str(values[key][0]) for key in ("run", "check") if key in values)
    for program in dict.fromkeys(programs):
        if "${" in f"{program}{path}":
            continue  # an expression, whose value isn't known yet
        if not shutil.which(program, path=path):
            yield program


def _find_problems(planned: PlannedCommand, secrets: CommandSecrets) -> Iterator[tuple[str, str]]:
    """Yield a message and a remedy for each program or secret that a command lacks."""
    variables = planned.get("environment", ())
    paths = (str(variable.get("value")) for variable in variables if variable["name"] == "PATH")
    for program in missing_programs(planned, next(paths, None)):
        fix = "Install it, make it executable, or give its full path."
        yield f"the program {program!r} was not found on this host", fix
    for variable in variables:
        if "secret" not in variable:
            continue
        reference = variable["secret"]
        if reference is None:
            fix = "Give its input a reference such as env:NAME or file:PATH."
            yield f"no secret is given for {variable['name']}", fix
            continue
        try:
            secrets.read(reference)
        except DrError as error:
            # Prompts and file descriptors are not read until the run starts.
            if isinstance(error, GuardError) or reference.startswith(_REPEATABLE):
                yield error.message, error.hint
