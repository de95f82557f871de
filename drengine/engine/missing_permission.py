"""Say what to do when Resource Manager refuses a step's request for a missing permission."""

from __future__ import annotations

import re
from typing import Final

from drengine.actions.action import Action, StepContext
from drengine.errors import AzureError, DrError
from drengine.model.recorded_text import FOR_SOMEONE_WITH
from drengine.rules.placing import role_allowing
from drengine.shell import recorded_command

_REFUSED: Final = re.compile(
    r"does not have (?:authorization|permission) to perform action(?:\(s\))? '([\w./]+)'"
)


def advise_on_permission(action: Action, ctx: StepContext, error: DrError) -> str:
    """Return the hint for a refused request, with the missing permission if that is the cause.

    The command is only that of the refused step, so people can't get ahead of the runbook's order.
    """
    refused = _REFUSED.search(error.message) if isinstance(error, AzureError) else None
    if refused is None or refused[1].endswith("/read"):
        return error.hint  # no one else can read in the run's place
    role = role_allowing(refused[1])
    permission = f"{refused[1]} (role {role})" if role else refused[1]
    lines = [f"The operator lacks the permission {permission}.", error.hint]
    if action.spec.may_be_delegated:
        lines.append(str(recorded_command(action.manual(ctx), f"{FOR_SOMEONE_WITH} {permission}")))
    return "\n".join(filter(None, lines))
