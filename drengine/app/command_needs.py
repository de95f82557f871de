"""Find the secrets and programs that the commands of a plan need on this host.

A plan may come from another host, and its author chose the references. So the host that runs a
command decides which references it reads.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from drengine.app.secrets import SecretResolver
from drengine.errors import DrError, GuardError, Waiting
from drengine.model.findings import Findings, block, warn
from drengine.model.plan import Plan, PlanPart
from drengine.model.plan_summary import PlannedCommand
from drengine.model.runbook import Runbook, RunClass
from drengine.model.secret import Secret

_OWN_VARIABLES: Final = re.compile(
    r"DRENGINE_\w+|AZURE_(CLIENT_\w+|FEDERATED_\w+|PASSWORD)|ACTIONS_ID_TOKEN_\w+"
    r"|IDENTITY_HEADER|MSI_SECRET|PGPASSWORD|PGPASSFILE"
)
_OWN_FILES: Final = ("/proc", "~/.azure", "~/.pgpass")
_REPEATABLE: Final = ("env:", "file:")


class CommandSecrets:
    """The secrets that a plan gives to commands.

    Attributes:
        references: theirs, without the SAS of the backups.
    """

    def __init__(
        self, plan: Plan, load: Callable[[PlanPart], Runbook], resolver: SecretResolver
    ) -> None:
        self._resolver = resolver
        parts = [plan.root]
        for part in parts:
            parts += part.children.values()
        self._sas = {str(sas) for part in parts if (sas := part.inputs.get("storage_sas"))}
        steps = ((part, step) for part in parts for step in load(part).steps)
        given = (part.inputs.get(name) for part, step in steps for name in step.secrets.values())
        self.references = sorted({str(one) for one in given if one} - self._sas)

    def read(self, reference: str, *, may_ask: bool = False) -> Secret:
        """Return a secret. Prompts and descriptors are read only with `may_ask`, before a run.

        Raises:
            GuardError: no command may have it.
            DrError: it is not available.
        """
        if reference in self.references and not is_own_credential(reference):
            is_ready = reference.startswith(_REPEATABLE) or self._resolver.has_read(reference)
            if not (is_ready or (may_ask and _is_offered(reference))):
                raise Waiting(f"the secret {reference} was not given when this process started")
            if self._resolver(reference) not in self._own_values():
                return self._resolver.whole(reference)
        raise GuardError(
            f"no command gets {reference}: it is one of drengine's own credentials, or it is not"
            " in the plan",
            hint="Give the command its own secret, such as env:DNS_TOKEN, and plan again.",
        )

    def available(self) -> Iterator[Secret]:
        """Yield all that can be read: one command may print what another one has stored."""
        for reference in self.references:
            with suppress(DrError):
                yield self.read(reference)

    def _own_values(self) -> Iterator[Secret]:
        for reference in self._sas:
            if reference.startswith(_REPEATABLE) or self._resolver.has_read(reference):
                with suppress(DrError):
                    yield self._resolver(reference)


def is_own_credential(reference: str) -> bool:
    """Return whether a reference names one of drengine's credentials, which no command gets."""
    scheme, _, name = reference.partition(":")
    settings = [text for key, text in os.environ.items() if _OWN_VARIABLES.fullmatch(key)]
    if scheme == "file":
        path = _real(name)
        folders = filter(None, (*_OWN_FILES, os.environ.get("AZURE_CONFIG_DIR")))
        is_named = path in (_real(text.removeprefix("file:")) for text in settings)
        is_job_key = path.match("job-*.key")
        return is_named or is_job_key or any(path.is_relative_to(_real(one)) for one in folders)
    return scheme == "mint" or reference in settings or bool(_OWN_VARIABLES.fullmatch(name))


def _real(path: str) -> Path:
    return Path(os.path.realpath(os.path.expanduser(path)))  # noqa: PTH111 - never raises


def _is_offered(reference: str) -> bool:
    """Whether it is a prompt or a descriptor from the shell; any other may be the journal's."""
    with suppress(OSError, ValueError, OverflowError):
        number = int(reference.removeprefix("fd:"))
        return number not in (1, 2) and os.get_inheritable(number)
    return reference.startswith("prompt:")


def command_findings(plan: Plan, load: Callable[[PlanPart], Runbook]) -> dict[str, Findings]:
    """Return the missing programs and secrets of a new plan, by step."""
    found: dict[str, Findings] = {}
    commands = plan.summary.get("commands", ())
    for entry in commands:
        *path, name = entry["step"].split("/")
        is_optional = load(plan.part(path)).step(name).optional
        report = warn if is_optional or plan.run_class is RunClass.TABLETOP else block
        then = "; the run would leave this step as a manual task" if is_optional else ""
        lacks = _lacks(entry, CommandSecrets(plan, load, SecretResolver()))
        found[entry["step"]] = tuple(report("command", what + then, fix) for what, fix in lacks)
    return found


def missing_programs(values: Mapping[str, Any], path: str | None) -> Iterator[str]:
    """Yield the programs of a command and its check that this host doesn't have."""
    for program in dict.fromkeys(str(values[key][0]) for key in ("run", "check") if key in values):
        if "${" not in f"{program}{path}" and not shutil.which(program, path=path):
            yield program


def _lacks(entry: PlannedCommand, secrets: CommandSecrets) -> Iterator[tuple[str, str]]:
    variables = entry.get("environment", ())
    path = next((str(one.get("value")) for one in variables if one["name"] == "PATH"), None)
    for program in missing_programs(entry, path):
        fix = "Install it, make it executable, or give its full path."
        yield f"the program {program!r} was not found on this host", fix
    for one in (one for one in variables if "secret" in one):
        if one["secret"] is None:
            fix = "Give its input a reference such as env:NAME or file:PATH."
            yield f"no secret is given for {one['name']}", fix
            continue
        try:
            secrets.read(one["secret"])
        except DrError as error:
            if isinstance(error, GuardError) or one["secret"].startswith(_REPEATABLE):
                yield error.message, error.hint
