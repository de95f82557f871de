"""Check, for the daily check, the keys and roles of the SQL Servers that `drengine.yaml` names."""

from collections.abc import Iterator

from drengine.actions.sqlserver.listed_keys import find_key_problem
from drengine.actions.sqlserver.listed_roles import find_missing_role
from drengine.common.text import format_names
from drengine.estate.azure_resources import KeyVersion
from drengine.estate.consumers.key_users import CONSUMER_KEY, SUBJECT
from drengine.estate.consumers.named_servers import SERVER_KEY, title_of
from drengine.estate.differences.roles import Role
from drengine.estate.inventory import Inventory, KeyEntry, NamedServerEntry
from drengine.runbook.types.findings import STOPS, Finding, Severity, warn


def named_server_findings(inventory: Inventory, now_ms: int) -> Iterator[Finding]:
    """Report each listed key version that a server can't use, and each role that it lacks.

    Without a finding, the HSM would serve the server. Whether the server uses that HSM isn't known.
    """
    for server in inventory.get("sql_servers") or ():
        for listed in server["keys"]:
            yield from _check_key(inventory, server, listed, now_ms)
        yield from _check_role(inventory, server)


def _check_key(
    inventory: Inventory, server: NamedServerEntry, listed: str, now_ms: int
) -> Iterator[Finding]:
    """Report a listed key that is missing or unusable. A doubt about it is only information."""
    hsm = inventory["hsm"]["name"]
    name = listed.partition("/")[0]
    versions = [
        _as_version(key) for key in inventory["keys"] if key["name"].lower() == name.lower()
    ]
    problem = find_key_problem(listed, versions, now_ms)
    if problem is None:
        return
    if not problem.is_certain:
        text = f"the {title_of(server)} may be unable to use a key: {problem.text}"
        advice = "If it doesn't need that version, list the versions that it uses in drengine.yaml."
        yield Finding(CONSUMER_KEY, Severity.INFO, text, advice)
        return
    advice = (
        "If the key was deleted or disabled, undo that. If drengine.yaml is wrong, an owner"
        " corrects it and runs: drengine init"
    )
    yield _report(server, f"in {hsm}, {problem.text}", advice)


def _as_version(key: KeyEntry) -> KeyVersion:
    is_enabled = key.get("enabled", True)
    return KeyVersion(
        key["name"], key["version"], "", "", (), is_enabled, nbf=key.get("nbf"), exp=key.get("exp")
    )


def _check_role(inventory: Inventory, server: NamedServerEntry) -> Iterator[Finding]:
    """Report the keys on which a server's principal has no role that allows their use."""
    roles = (Role(role["scope"], role["role"], role["principal"]) for role in inventory["roles"])
    missing = find_missing_role(server, roles, inventory.get("roles_without_key_use", ()))
    if missing is None:
        return
    if not inventory.get("key_roles_known"):
        text = (
            f"whether the {title_of(server)} has a role on {format_names(missing.keys)} is not"
            " known: the role assignments of single keys could not be read"
        )
        yield Finding(CONSUMER_KEY, Severity.INFO, text, "Make them readable.")
        return
    yield _report(server, missing.reason, missing.advise(inventory["hsm"]["name"]))


def _report(server: NamedServerEntry, reason: str, advice: str) -> Finding:
    subject = f"the {title_of(server)}"
    text = f"{subject} can't use a key: {reason}"
    advice = f"Don't restart it until this is corrected. {advice}"
    return warn(SERVER_KEY, text, advice, **{STOPS: True, SUBJECT: subject})
