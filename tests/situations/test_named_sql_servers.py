"""SQL Servers that drengine.yaml names are part of the check, the recovery and its tasks.

No SQL Server is simulated, so the test writes what their scripts would print.
"""

import json
import re
import shlex
import subprocess

import pytest
from support import launcher
from support.ceremony_people import AtTerminal
from support.night import PASS, Night

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.situations, pytest.mark.timeout(900)]

WAITING = 5
NEW_HSM = "contoso--new"
WITH_SECRET, WITH_IDENTITY = r"SQL01\PROD", "SQL02"
SERVERS = """
sql_servers:
  - instance: SQL01\\PROD
    kind: standalone
    credential: sysadmin_ekm_cred
    key: tde/{version}
    sign_in: 956f6b9d-1111-2222-3333-444455556666
    principal: {principal}
  - instance: SQL02
    kind: standalone
    key: tde
    sign_in: managed-identity
    principal: {principal}
"""


class NightWithServers(Night):
    """Olga also switches the SQL Servers, and types only commands that drengine has printed."""

    def type(self, line, code=0):
        env, cwd = self.place("olga")
        words = launcher.command(*shlex.split(line)[1:])
        done = subprocess.run(words, env=env, cwd=cwd, capture_output=True, text=True, check=False)
        self.log("olga", f"{line}\n{done.stdout}{done.stderr}")
        assert code in (None, done.returncode)
        return done.stdout + done.stderr

    def operator(self):
        answers = {"Start option": "y", "Your passphrase": PASS}
        words = ("recover", "--input", f"target_hsm={NEW_HSM}")
        return self.open(AtTerminal, "olga", *words, answers=answers)

    def drive(self, line, code=0):
        return self.type(f"{line} --passphrase env:PASS", code)

    def name_servers(self, version=""):
        """Sign the two servers, which borrow the role of the lab's managed instance."""
        file, cwd = self.folder / "inventory.json", self.place("olga")[1]
        hsm = commands.status(self.lab)["source_hsm"]["name"]
        if not file.exists():
            self.do("olga", "inventory", "--hsm", hsm, "--out", file)
        inventory = json.loads(file.read_bytes())
        servers = SERVERS.format(
            version=version or inventory["keys"][0]["version"],
            principal=inventory["instances"][0]["principals"][0],
        )
        config = cwd / "drengine.yaml"
        config.write_text(config.read_text().partition("\nsql_servers:")[0] + servers)
        self.type("drengine init --yes --passphrase env:PASS")

    def server_tasks(self):
        recovery = self.views()[0]
        tasks = (task for task in recovery.checklist if "sql-server" in task.record.kinds)
        return {task.record.resource: task for task in tasks}

    def get_scripts(self, task):
        """Go from a task to its scripts; return the folder that has them."""
        shown = self.type(f"drengine actions show {task.id}")
        planned = self.type(printed(shown, "plan"))
        started = self.drive(printed(planned, "run"), WAITING)
        self.approve("sqlserver-ekm-repoint", None)
        resumed = self.drive(printed(started, "resume"), WAITING)
        self.type(printed(resumed, "request").replace("FOLDER", "scripts"))
        return self.place("olga")[1] / "scripts"


def printed(screen, subcommand):
    """Return the last command of a kind on a screen, without its comment."""
    return re.findall(rf"drengine {subcommand} [^#\n]*", screen)[-1].strip()


def test_a_rebuild_under_a_new_name_leads_to_the_scripts_of_each_server(tmp_path):
    with NightWithServers.in_lab(tmp_path) as night:
        night.protect("connected")
        night.name_servers()

        screen = " ".join(night.recover().said.split())
        assert "Don't restart or fail over the SQL Servers on SQL01\\PROD" in screen
        assert screen.index("SQL Server") < screen.index("Start option")
        assert night.views()[0].protection.is_protected
        host = f"{NEW_HSM}.managedhsm.azure.net"

        tasks = night.server_tasks()
        scripts = night.get_scripts(tasks[WITH_SECRET])
        assert host in (scripts / "SQL01-PROD.change.sql").read_text()
        assert not night.server_tasks()[WITH_SECRET].is_done

        check = (scripts / "SQL01-PROD.check.sql").read_text()
        run = re.findall(r"'check \| ([^']*)'", check)[0]
        rows = [
            f"check | {run}",
            f"server | {WITH_SECRET}",
            "started | 2999-01-01T00:20:00",
            f"credential | 1 | 2999-01-01T00:10:00 | {host} | sysadmin_ekm_cred",
            "database | ONLINE | ASYMMETRIC KEY | - | Sales",
        ]
        output = "\n".join(f"drengine: {row}" for row in (*rows, f"end | {len(rows)}"))
        (scripts.parent / "SQL01-PROD.txt").write_text(output)
        night.drive(printed(night.type(printed(check, "mark-done")), "resume"))
        states = {name: task.is_done for name, task in night.server_tasks().items()}
        assert states == {WITH_SECRET: True, WITH_IDENTITY: False}

        night.get_scripts(tasks[WITH_IDENTITY])
        change = (scripts / "SQL02.change.sql").read_text()
        assert host in change
        assert "Managed Identity" in change

        night.name_servers(version="0" * 32)
        checked = night.type("drengine check", None)
        assert f"{WITH_SECRET} can't use a key: in {NEW_HSM}, tde/000" in checked
        assert f"{WITH_IDENTITY} can't use a key" not in checked
