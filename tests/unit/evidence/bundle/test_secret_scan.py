"""Packaging learns which sealed journals appear to hold a secret."""

import json

import pytest

from drengine.evidence.bundle.secret_scan import describe_apparent_secrets


@pytest.mark.parametrize(
    "body",
    [
        {"error": {"message": "the command failed: exit code 1: Server=a;Password=hunter2"}},
        {"outputs": {"db_password": "hunter2"}},
    ],
)
def test_a_warning_names_the_line_and_not_the_secret(tmp_path, body):
    harmless = {"why": "Password=•••", "inputs": {"token": "env:TOKEN"}}
    harmless["hint"] = 'az sql mi create --admin-password "$SQL_ADMIN_PASSWORD" -n mi'
    (tmp_path / "journals").mkdir()
    for run, bodies in {"r-1": [harmless], "r-2": [harmless, body]}.items():
        lines = (json.dumps({"body": content}) + "\n" for content in bodies)
        (tmp_path / f"journals/{run}.jsonl").write_text("".join(lines))
    (warning,) = describe_apparent_secrets(tmp_path)
    assert "r-2.jsonl appears to hold a secret (line 2)" in warning
    assert "hunter2" not in warning
