"""Write the T-SQL that people run on a SQL Server with an EKM provider. Pure but for its templates.

Names are in the scripts as ASCII text in quotes: neither the encoding of a file nor sqlcmd, which
replaces what looks like a variable, changes them. SQL Server itself puts them into brackets.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from drengine.actions.sqlserver.estate import CLUSTER, PRIMARY, SECONDARY
from drengine.installation import template_folder
from drengine.shell import command

_NOT_ASCII: Final = re.compile(r"[^ -~]")

_REGISTRY: Final = r"SOFTWARE\Microsoft\SQL Server Cryptographic Provider"
_RESTART: Final = {
    "standalone": "Restart the service of SQL Server",
    CLUSTER: "In Failover Cluster Manager, take the resource SQL Server offline and online again",
    SECONDARY: "Restart the service of SQL Server, one replica at a time",
    PRIMARY: "Fail the availability group over to a replica that is done, then restart this one",
}
_ROLE_CHECK: Final = """\
    WHEN EXISTS (SELECT 1 FROM sys.dm_hadr_availability_replica_states
            WHERE is_local = 1 AND role = 1)
        THEN N'this replica is the primary now; secondaries come first: fail over or plan again'
"""
_CHECKPOINT: Final = f"""
--    The other nodes need the provider's part of the registry. Once, in PowerShell on a node:
--      Get-ClusterCheckpoint -ResourceName "SQL Server"
--      Add-ClusterCheckpoint -ResourceName "SQL Server" -RegistryCheckpoint "{_REGISTRY}"
--    Then move the role to each node in turn, and run the check there, too."""


def literal(text: str) -> str:
    """Return a T-SQL expression in ASCII whose value is `text`.

    Neither a file's encoding nor sqlcmd, which replaces anything that looks like a variable, can
    change such an expression. SQL Server itself puts the names into brackets.
    """
    quoted = text.replace("'", "''")
    escaped = _NOT_ASCII.sub(lambda match: f"' + {_format_nchar(match[0])} + N'", quoted)
    return f"N'{escaped.replace('$(', _ESCAPED_VARIABLE)}'"


_ESCAPED_VARIABLE: Final = "$' + N'("


def _format_nchar(character: str) -> str:
    data = character.encode("utf-16-be")
    units = (int.from_bytes(data[offset : offset + 2]) for offset in range(0, len(data), 2))
    return " + ".join(f"NCHAR({unit})" for unit in units)


def scripts_of(
    instance: Mapping[str, Any], *, run: str, step: str, identity: str, client_id: str, since: str
) -> dict[str, str]:
    """Return the script that changes an instance and the script that checks it, by file name.

    Parameters:
        identity: the HSM's host, as credentials name it.
        since: UTC text; a credential that was last changed before this time is changed again.
    """
    name, kind = str(instance["name"]), str(instance["kind"])
    output = f"{name}.txt"
    credentials: Sequence[str] = instance["credentials"]
    values = {
        "run": run,
        "instance": literal(str(instance["instance"])),
        "instance_ascii": _NOT_ASCII.sub("?", str(instance["instance"])),
        "identity": identity,
        "key": instance["keys"][0],
        "client_id": client_id.replace("-", ""),
        "since": since,
        "role_check": _ROLE_CHECK if kind == SECONDARY else "",
        "restart": _RESTART[kind] + "." + (_CHECKPOINT if kind == CLUSTER else ""),
        "restart_line": _RESTART[kind],
        "change_file": f"{name}.change.sql",
        "check_file": f"{name}.check.sql",
        "output_file": output,
        "mark_done": command("drengine mark-done {} {} --evidence {}", run, step, output),
    }
    rows = {
        "change": [
            f"    ({number}, {literal(credential)}, 0)"
            for number, credential in enumerate(credentials, 1)
        ],
        "check": [
            f"    ({number}, {literal(credential)})"
            for number, credential in enumerate(credentials, 1)
        ],
    }
    return {
        f"{name}.{part}.sql": _read_template(part).format(
            **values, credentials=",\n".join(credential_rows)
        )
        for part, credential_rows in rows.items()
    }


def _read_template(part: str) -> str:
    return (template_folder() / f"sqlserver-ekm-{part}.sql").read_text(encoding="utf-8")
