"""Have Microsoft's tools judge each variant of the scripts for SQL Server: `make sql-scripts`.

sqlcmd sends each script to a stub on loopback, which only records it. The text must arrive
unchanged, except for the client secret. ScriptDom then parses that text, and the statements that
it builds in strings. Nothing is executed.
"""

import itertools
import os
import re
import socketserver
import struct
import subprocess
import sys
import tempfile
import threading
import zipfile
from collections.abc import Iterator
from pathlib import Path

from drengine.actions.sqlserver.scripts import render_scripts
from drengine.estate.consumers.sql_servers import KINDS, parse_servers

PARSER = "mssqlcli/mssqltoolsservice/bin/Microsoft.SqlServer.TransactSql.ScriptDom.dll"
PARSE = """
Add-Type -Path ./ScriptDom.dll
foreach ($file in Get-ChildItem *.sql) {
    foreach ($grammar in 110, 150) {  # SQL Server 2012, and 2019, the newest that it knows
        $parser = New-Object "Microsoft.SqlServer.TransactSql.ScriptDom.TSql${grammar}Parser" $true
        $errors = $null
        $null = $parser.Parse([IO.StringReader]::new((Get-Content -Raw $file)), [ref]$errors)
        $errors | ForEach-Object { "$($file.Name) line $($_.Line): $($_.Message)" }
    }
}
"""
CLIENT_ID, SECRET = "956f6b9d-1111-2222-3333-444455556666", "not~a.real_secret-0123456789"
HARD_NAMES = ["my [ekm]] cred", "O'Neill's \"key\"", "Schlüssel $(x) $(", "'; GO -- /* {x}"]
ROWS = [
    {"instance": "SQL01", "credential": "ekm", "key": "tde"},
    {"instance": r"SQLÄ\A$", "credential": HARD_NAMES, "key": ["tde", f"backup/{'2' * 32}"]},
    {"instance": "SQL01", "key": "tde", "sign_in": "managed-identity"},
    {
        "instance": r"SQLÄ\A$",
        "credential": "old.managedhsm.azure.net",
        "key": ["tde", f"backup/{'2' * 32}"],
        "sign_in": "managed-identity",
    },
]
STRING = r"N'((?:[^']|'')*)'"
TERM = rf"{STRING}|(QUOTENAME)\(@\w+\)|REPLACE\(@secret, N'+, N'+\)|@\w+"


class Recorder(socketserver.StreamRequestHandler):
    """Just enough of the protocol TDS to accept a login, and to record each batch."""

    BATCH, LOGIN, PRELOGIN = 1, 16, 18
    DONE = b"\xfd" + bytes(12)
    ANSWERS = {  # noqa: RUF012
        PRELOGIN: b"\x01\x00\x06\x00\x01\xff\x02",  # no encryption
        LOGIN: b"\xad\x0a\x00\x01\x74\x00\x00\x04" + bytes(5) + DONE,
    }

    def handle(self) -> None:
        message = b""
        while header := self.rfile.read(8):
            kind, status, length = struct.unpack(">BBH", header[:4])
            message += self.rfile.read(length - 8)
            if not status & 1:
                continue
            if kind == self.BATCH:
                text = message[int.from_bytes(message[:4], "little") :]
                self.server.batches.append(text.decode("utf-16-le"))
            answer = self.ANSWERS.get(kind, self.DONE)
            self.wfile.write(struct.pack(">BBHI", 4, 1, len(answer) + 8, 0) + answer)
            message = b""


def variants() -> Iterator[tuple[str, str]]:
    for (number, row), kind in itertools.product(enumerate(ROWS), KINDS):
        [instance], _ = parse_servers([{**row, "kind": kind}])
        scripts = render_scripts(
            instance,
            run=f"r-0123456789ab/others/{instance['name']}",
            step="scripts",
            identity="new.managedhsm.azure.net",
            client_id=CLIENT_ID,
            versions={"tde": ["1" * 32, "2" * 32]},
        )
        yield from ((f"{number}-{kind}-{name}", text) for name, text in scripts.items())


def send(tools: Path, server: socketserver.TCPServer, script: Path) -> str:
    """Return the batch that sqlcmd makes of a script."""
    server.batches = []
    address = f"tcp:127.0.0.1,{server.server_address[1]}"
    command = [tools / "bin/sqlcmd", "-S", address, "-U", "u", "-N", "disable", "-b", "-i", script]
    environment = {"EkmClientSecret": SECRET, "SQLCMDPASSWORD": "p", "HOME": str(script.parent)}
    subprocess.run(command, env=environment, check=True, timeout=60)
    return server.batches[-1]


def built_statements(script: str) -> Iterator[str]:
    """Yield the statements that a script builds in strings, with samples for its variables."""
    sums = rf"SET @(?:sql|create|clean) = ((?:{TERM})(?:\s+\+ (?:{TERM}))*);"
    found = [match[1] for match in re.finditer(sums, script)]
    assert len(found) == len(re.findall("SET @(?:sql|create|clean) =", script))
    for expression in found:
        yield "".join(map(value_of, re.finditer(TERM, expression)))


def value_of(term: re.Match[str]) -> str:
    if term[1] is not None:
        return term[1].replace("''", "'")
    return "[a ]] name]" if term[2] else "sample"


def main(tools: Path, wheel: Path) -> None:
    scripts = dict(variants())
    server = socketserver.TCPServer(("127.0.0.1", 0), Recorder)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory() as made, zipfile.ZipFile(wheel) as archive:
        folder = Path(made)
        (folder / "ScriptDom.dll").write_bytes(archive.read(PARSER))
        for name, text in scripts.items():
            (folder / name).write_text(text, encoding="ascii")
            batch = send(tools, server, folder / name)
            expected = text.replace(":on error exit\n", "").replace("$(EkmClientSecret)", SECRET)
            assert batch.strip() == expected.strip(), f"sqlcmd has changed {name}"
            (folder / name).write_text(batch)
        built = sorted({one for text in scripts.values() for one in built_statements(text)})
        for number, statement in enumerate(built):
            (folder / f"built-{number}.sql").write_text(statement)
        (folder / "wrong.sql").write_text("ALTER LOGIN [a] ADD CREDENTIAL 'b'")  # must be refused
        quiet = {"POWERSHELL_TELEMETRY_OPTOUT": "1", "POWERSHELL_UPDATECHECK": "Off"}
        errors = subprocess.check_output(
            [tools / "bin/pwsh", "-NoProfile", "-Command", PARSE],
            cwd=folder,
            env={**os.environ, **quiet},
            text=True,
        )
    refused = {line.partition(" ")[0] for line in errors.splitlines()}
    assert refused == {"wrong.sql"}, errors
    print(f"sqlcmd and ScriptDom accept {len(scripts)} scripts and {len(built)} built statements.")


if __name__ == "__main__":
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
