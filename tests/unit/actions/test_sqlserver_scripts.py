"""The scripts for SQL Servers, against reference files: no SQL Server has ever run them.

After a change that is meant: `WRITE_REFERENCES=1 pytest` this file, then read the difference.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import pytest

from drengine.actions.sqlserver.repoint import literal, render_scripts

REFERENCES = Path(__file__).parent / "sqlserver"
STANDALONE = {
    "name": "SQL01-PROD",
    "instance": r"SQL01\PROD",
    "kind": "standalone",
    "credentials": ["sysadmin_ekm_cred"],
    "keys": ["tde-key"],
}
HARD_NAMES = ["my [ekm] cred", "O'Neill's \"key\"", "Schlüssel $(x)"]


def scripts(**changes: Any) -> dict[str, str]:
    return render_scripts(
        {**STANDALONE, **changes},
        run="r-0123456789ab/others/SQL01-PROD",
        step="scripts",
        identity="contoso2.managedhsm.azure.net",
        client_id="956f6b9d-1111-2222-3333-444455556666",
        since="2026-12-23T06:00:00",
    )


@pytest.mark.parametrize("kind", ["standalone", "failover-cluster", "secondary", "primary"])
def test_each_kind_of_installation_has_the_scripts_of_its_reference(kind):
    change, check = scripts(kind=kind, credentials=HARD_NAMES).values()
    for name, text in ((f"{kind}.change.sql", change), ("check.sql", check)):
        reference = REFERENCES / name
        if os.environ.get("WRITE_REFERENCES"):
            reference.write_text(text, encoding="ascii")
        assert text == reference.read_text(encoding="ascii")


def test_only_the_change_script_has_a_variable_and_it_is_the_client_secret():
    change, check = scripts(credentials=HARD_NAMES).values()
    assert re.findall(r"\$\([^)]*\)", change) == ["$(EkmClientSecret)"]
    assert "$(" not in check


@pytest.mark.parametrize(
    ("name", "expression"),
    [
        ("plain", "N'plain'"),
        ("a [b] c", "N'a [b] c'"),
        ("O'Neill", "N'O''Neill'"),
        ("Schlüssel", "N'Schl' + NCHAR(252) + N'ssel'"),
        ("🔑", "N'' + NCHAR(55357) + NCHAR(56593) + N''"),
        ("a$(b)", "N'a$' + N'(b)'"),
    ],
)
def test_a_name_stands_in_a_script_as_ascii_text_that_sqlcmd_leaves_alone(name, expression):
    assert literal(name) == expression
