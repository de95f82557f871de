"""An azure-cli-core that lacks what the sign-in uses is named as the cause."""

import sys
from functools import partial
from types import ModuleType

import pytest

from drengine.azure.auth import cli_subscriptions, open_session
from drengine.common.errors import NotAuthorized


@pytest.mark.parametrize("replacement", [None, ModuleType("emptied")])
@pytest.mark.parametrize("module", ["_profile", "_environment"])
@pytest.mark.parametrize("use", [cli_subscriptions, partial(open_session, "azure-cli", lab=False)])
def test_the_error_names_the_package_and_the_lock(monkeypatch, tmp_path, use, module, replacement):
    monkeypatch.setenv("AZURE_CONFIG_DIR", str(tmp_path))
    monkeypatch.setitem(sys.modules, f"azure.cli.core.{module}", replacement)
    with pytest.raises(NotAuthorized, match="azure-cli-core") as raised:
        use()
    assert "requirements.lock" in raised.value.hint
