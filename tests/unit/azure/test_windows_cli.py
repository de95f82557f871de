"""Under WSL, `az` may be the Windows program, whose sign-in drengine can't read."""

import pytest

from drengine.azure.auth import _not_signed_in_error
from drengine.common.errors import SIGN_IN


@pytest.mark.parametrize("is_windows", [True, False])
def test_a_failed_sign_in_names_az_only_if_it_is_the_windows_program(
    tmp_path, monkeypatch, is_windows
):
    (tmp_path / "az").touch(0o700)
    if is_windows:
        (tmp_path / "az.cmd").touch()
    monkeypatch.setenv("PATH", str(tmp_path))

    hint = _not_signed_in_error(ValueError("no account")).hint

    assert (str(tmp_path / "az") in hint) is is_windows
    assert (hint == SIGN_IN) is not is_windows
