"""Word the repairs of a Key Vault vault."""

from collections.abc import Iterator
from typing import Final

from drengine.actions.gate_wording.consumers import list_repairs
from drengine.actions.gate_wording.phrases import format_time, list_regaining
from drengine.actions.gate_wording.principals import Principals
from drengine.actions.gate_wording.screen import ListedChange, abridge, as_caution, as_change
from drengine.actions.shapes.vault_repair import VaultRepairs
from drengine.estate.access.vault_reading import name_permissions

_REVIVES: Final = (
    "The undelete revives every secret, certificate and access policy of the vault. Its role"
    " assignments are lost, and those of other applications stay lost."
)


def describe_vault_repairs(fact: VaultRepairs, principals: Principals) -> Iterator[str]:
    """Yield what was found, each change, and who regains access."""
    changes = fact["changes"]
    yield abridge(f"Vault: {fact['vault']}.")
    yield from (abridge(f"Found: {cause}.") for cause in fact["causes"])
    if changes:
        yield abridge("The run will make these changes, where a new read shows the need:")
    condition = ""
    for change in changes:
        if "undelete" in change:
            condition = "If the vault uses Azure roles: "
            deleted_at = format_time(change["undelete"])
            yield as_change(f"- Undelete {fact['vault']}, deleted on {deleted_at}.", "+")
            yield as_caution(_REVIVES, None)
        elif "vault_policy" in change:
            permissions = name_permissions(change.get("permissions", ()))
            text = f"Add {permissions} on ALL keys to the access policy of"
            yield _list_grant(text, change["vault_policy"], principals)
        elif "vault_grant" in change:
            principal, scope = change["vault_grant"]
            key = scope.rpartition("/")[2]
            text = f"{condition}Grant Crypto Service Encryption User on the key {key} to"
            yield _list_grant(text, principal, principals)
    yield from list_repairs(changes, principals)
    if fact["consumers"]:
        # Any grant may have been revoked on purpose. After an undelete, a warning names them all.
        grants = {"vault_policy"} if condition else {"vault_policy", "vault_grant"}
        has_grants = any(change.keys() & grants for change in changes)
        yield list_regaining(fact["consumers"], names_all=has_grants)


def _list_grant(text: str, principal: str, principals: Principals) -> str:
    """Return a grant. Only a principal with a name shares a list that a full screen may count."""
    holder = principals.name(principal)
    if principals.has_name(principal):
        return abridge(f"- {text} {holder}.", ListedChange("+", text, (holder,)))
    return abridge(
        f"- {text} {holder}.", ListedChange("+", f"{text} the UNKNOWN principal {holder}")
    )
