"""`init` prints role commands only if a missing role is why the HSM refuses the operator."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from drengine.common.errors import AzureError, NotAuthorized
from drengine.protect.init.roles import PermissionCheck


def check_with(refusal: AzureError) -> tuple[list[str], str]:
    """Return the commands and the warnings, if the HSM refuses to list its roles."""
    setup, hsm, session = Mock(), Mock(), Mock()
    hsm.name, session.identity.principal = "prod", "me"
    session.cloud.identity.groups = AsyncMock(return_value=())
    session.cloud.storage.list_folders = AsyncMock()
    session.cloud.hsm.return_value.role_assignments = AsyncMock(side_effect=refusal)
    config = Mock(container_url="https://a.blob.core.windows.net/b", storage_identity="")
    missing = asyncio.run(PermissionCheck(setup, config, hsm, {}, "r", Path()).missing(session))
    commands = [command for item in missing for command in item["command"]]
    return commands, " ".join(call.args[0] for call in setup.warn.call_args_list)


@pytest.mark.parametrize(
    ("refusal", "advice"),
    [
        (NotAuthorized("Client address is not authorized", status=403), "firewall"),
        (NotAuthorized("expired", status=401), "az login"),
        (AzureError("down", status=503, transient=True), "try again"),
    ],
)
def test_another_cause_is_named_and_no_role_is_assigned(refusal, advice):
    commands, warnings = check_with(refusal)
    assert commands == []
    assert advice in warnings


def test_a_missing_role_gets_the_commands_for_both_roles():
    commands, warnings = check_with(NotAuthorized("no", status=403, service_code="AccessDenied"))
    assert (len(commands), warnings) == (2, "")
