"""SQL Servers get a new credential by scripts that people run; here the test writes their output.

No SQL Server has ever run the scripts, and none is simulated: only what the run does with an output.
"""

import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from drengine.drills.processes import Engine
from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

DONE, WAITING, REFUSED = 0, 5, 8
HOST = "contoso--hsm.managedhsm.azure.net"
INSTANCES = (
    "instance;kind;credential;key;sign_in\n"
    "SQL01\\PROD;primary;old.managedhsm.azure.net;sqlmi-tde;managed-identity\n"
    "SQL02\\PROD;secondary;my [ekm] cred;sqlmi-tde;\n"
)


class Operator:
    """A person at the command line, with a lab in place of Azure."""

    def __init__(self, engine: Engine, folder: Path) -> None:
        self.engine, self.folder = engine, folder

    def do(self, *arguments: object) -> int | None:
        self.engine.begin(*map(str, arguments))
        return self.engine.code(60)

    def said(self) -> str:
        return (self.folder / "engine.log").read_text()

    def hands_in(self, step: str, server: str, *, restarted: bool = True) -> int | None:
        """Hand in what the check script would print on a server."""
        name = server.replace("\\", "-")
        script = (self.folder / "scripts" / f"{name}.check.sql").read_text()
        run = re.findall(r"'check \| ([^']*)'", script)[0]
        has_managed_identity = f"(1, N'{HOST}')" in script
        credential = f"Managed Identity | {HOST}" if has_managed_identity else f"{HOST} | its name"
        rows = [
            f"check | {run}",
            f"server | {server}",
            f"started | {'2999' if restarted else '2001'}-01-01T00:20:00",
            f"credential | 1 | 2999-01-01T00:10:00 | {credential}",
            "login | 1 | K | TDE_Login",
            "database | ONLINE | ASYMMETRIC KEY | HEALTHY | Sales",
        ]
        text = "\r\n".join(f"drengine: {row}" for row in (*rows, f"end | {len(rows)}"))
        output = self.folder / f"{name}.txt"
        output.write_bytes(text.encode("utf-16"))
        return self.do("mark-done", f"@latest/{step}/{name}", "scripts", "--evidence", output)


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    home = tmp_path / "lab"
    commands.up(home, speed=60.0, ends_with_caller=True)
    try:
        engine = Engine(commands.env(home), tmp_path / "engine.log")
        with closing(engine):
            (tmp_path / "instances.csv").write_text(INSTANCES)
            yield Operator(engine, tmp_path)
    finally:
        commands.down(home)


def planned(operator: Operator, run_class: str = "drill") -> Path:
    plan = operator.folder / "plan.json"
    given = {
        "hsm": "contoso--hsm",
        "instances": operator.folder / "instances.csv",
        "client_id": "956f6b9d-1111-2222-3333-444455556666",
    }
    inputs = [word for name, value in given.items() for word in ("--input", f"{name}={value}")]
    arguments = ("plan", "sqlserver-ekm-repoint", "--class", run_class, *inputs, "--out", plan)
    assert operator.do(*arguments) == DONE, operator.said()
    return plan


def test_secondaries_come_first_and_each_output_is_checked_before_the_run_goes_on(operator):
    assert operator.do("run", planned(operator)) == WAITING
    assert "Locks     nothing" in operator.said()  # people take days: a recovery must not wait
    approve = ("approve", "@latest", "approve-change", "--as", "ada", "--role", "database-owner")
    assert operator.do(*approve, "--yes") == DONE
    assert operator.do("resume", "@latest") == WAITING
    before = len(operator.said())
    operator.do("status", "-o", "json")
    [wait] = json.loads(operator.said()[before:])["waits"]
    assert (wait["kind"], wait["run"].partition("/")[2]) == ("scripts", "secondaries/SQL02-PROD")
    assert wait["argv"][1:] == ["mark-done", wait["run"], "scripts", "--evidence", "FILE"]
    assert operator.do(*wait["request_argv"][1:-1], operator.folder / "one") == DONE
    scripts = operator.folder / "scripts"
    assert operator.do("request", "@latest", "secondaries", "--out", scripts) == DONE
    assert {path.name for path in scripts.iterdir()} == {
        "SQL02-PROD.change.sql",
        "SQL02-PROD.check.sql",
    }
    assert operator.hands_in("secondaries", r"SQL02\PROD", restarted=False) == REFUSED
    assert "SQL Server was not restarted after credential my [ekm] cred" in operator.said()
    assert operator.do("resume", "@latest") == WAITING  # what was refused did not count
    assert operator.hands_in("secondaries", r"SQL02\PROD") == DONE
    assert operator.do("resume", "@latest") == WAITING
    assert operator.do("request", "@latest", "others", "--script", scripts) == DONE
    change = (scripts / "SQL01-PROD.change.sql").read_text()
    assert "EkmClientSecret" not in change
    assert re.search("'sqlmi-tde/[0-9a-f]{32}'", change)  # the versions were read from the HSM
    assert operator.hands_in("others", r"SQL01\PROD") == DONE
    assert operator.do("resume", "@latest") == DONE, operator.said()
    evidence = operator.folder / "evidence"
    assert operator.do("report", "@latest", "--out", evidence) == DONE
    assert operator.do("verify", evidence) == DONE
    assert "the script was never run by a SQL Server" in (evidence / "report.html").read_text()


def test_a_tabletop_goes_through_without_any_script(operator):
    assert operator.do("run", planned(operator, "tabletop")) == WAITING
    approve = ("approve", "@latest", "approve-change", "--as", "ada", "--role", "database-owner")
    assert operator.do(*approve, "--yes") == DONE
    assert operator.do("resume", "@latest") == DONE, operator.said()
