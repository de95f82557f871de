"""Describe the SQL Servers on machines that `drengine.yaml` names as consumers.

Azure doesn't list them, and no command connects to them. So only their keys and their role on
the HSM can be checked, and never whether a server has its key.

Source: "SQL Server Connector maintenance & troubleshooting" in SQL Server's documentation.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from drengine.common.text import format_names
from drengine.estate.consumers.sql_servers import parse_servers
from drengine.estate.document_shapes import SqlServerInstance
from drengine.estate.inventory import NamedServerEntry

NAMED_SERVER: Final = "SQL Server"
"""The kind of such a consumer, as messages have it."""

SERVER_KEY: Final = "sql-server-key"
"""The rule of the daily check's findings about a server that can't use a listed key."""

SQL_SERVER_SWITCH: Final = "sql-server"
"""The kind of a task that closes when a run has accepted the output of its server's script."""

SWITCH_TASK: Final = "switch-sql-server"
"""The name in the id of a task that asks to point a server at another HSM."""

PRINCIPAL: Final = "principal"
"""The field that a row has only in `drengine.yaml`: the object id that has the server's role."""


def list_named_servers(rows: Sequence[Mapping[str, Any]]) -> list[SqlServerInstance]:
    """Return the instances in the rows of `drengine.yaml`, each with its principal."""
    principals = {str(row["instance"]).strip().lower(): row[PRINCIPAL] for row in rows}
    servers, _ = parse_servers(rows)
    for server in servers:
        server["principal"] = str(principals[server["instance"].lower()]).lower()
    return servers


def server_entries(servers: Iterable[NamedServerEntry]) -> list[NamedServerEntry]:
    """Return what an inventory records of the servers."""
    return [
        {
            "instance": server["instance"],
            "keys": server["keys"],
            "principal": server_principal(server),
        }
        for server in servers
    ]


def server_principal(server: NamedServerEntry) -> str:
    """Return the object id that has a server's role on the HSM, in lower case."""
    return server.get("principal", "").lower()


def title_of(server: NamedServerEntry) -> str:
    """Return a server's kind and name."""
    return f"{NAMED_SERVER} {server['instance']}"


def listed_versions(server: NamedServerEntry) -> list[tuple[str, str]]:
    """Return (name, version) of a server's keys, in lower case.

    The version is empty if only the name is listed. The server then uses the version that was the
    newest when it opened the key, which can be any of them.
    """
    parts = (key.lower().partition("/") for key in server["keys"])
    return [(name, version) for name, _, version in parts]


def list_server_keys(servers: Iterable[NamedServerEntry]) -> list[tuple[str, str, str]]:
    """Return (a server's title, name, version) for each key that one of the servers lists."""
    return [(title_of(server), *key) for server in servers for key in listed_versions(server)]


def lists_key(server: NamedServerEntry, key: str) -> bool:
    """Whether a server lists any version of a key."""
    return any(name == key.lower() for name, _ in listed_versions(server))


def warn_against_restart(names: Sequence[str]) -> str:
    """Return the warning not to restart these instances while they may lack their keys."""
    servers = NAMED_SERVER if len(names) == 1 else f"{NAMED_SERVER}s"
    subject = "it" if len(names) == 1 else "they"
    return (
        f"Don't restart or fail over the {servers} on {format_names(names)}: {subject} may be"
        " unable to use a key, and encrypted databases would then stay offline"
    )
