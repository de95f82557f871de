"""List each key of an inventory with its type, dates, rotation and consumers."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Final

from drengine.common.addresses import is_on_host
from drengine.common.times import utc_seconds
from drengine.estate.azure_resources import KeyVersion, RoleAssignment
from drengine.estate.consumers.key_users import key_and_version, key_of_role
from drengine.estate.consumers.kinds import kind_of
from drengine.estate.consumers.named_servers import listed_versions, title_of
from drengine.estate.inventory import Inventory, KeyEntry
from drengine.evidence.spreadsheet import escape_formula, escape_name, write_csv

NOT_RECORDED: Final = "not recorded"
NOTE: Final = (
    "Type, size and dates of validity are those of each key's newest version. The last"
    " rotation is when that version was created. Rotation policies and the sizes of AES keys are"
    " not in the inventory."
)

_NONE_FOUND: Final = "none found"
_INCOMPLETE: Final = "others may exist: the search was incomplete"
_EVERY_KEY: Final = ""
_LAST_SECOND: Final = 253_402_300_799
_NAME_COLUMNS: Final = ("key", "version", "consumers", "hsm")


@dataclass(frozen=True, slots=True)
class KeyRow:
    """One key, with each value as it is shown. The fields are the columns of the CSV file."""

    key: str
    type: str
    size: str
    operations: str
    state: str
    created: str
    not_before: str
    expires: str
    last_rotation: str
    versions: str
    version: str
    consumers: str
    hsm: str
    region: str
    as_of: str

    @property
    def is_used(self) -> bool:
        """Whether a consumer of the key is known."""
        return self.consumers not in (_NONE_FOUND, _INCOMPLETE)


def key_register(inventory: Inventory, named_consumers: Mapping[str, str]) -> list[KeyRow]:
    """Return one row for each key of the inventory, sorted by name.

    `named_consumers` maps the names of applications to their principal ids. A consumer whose key is
    unknown, or whose role covers all keys, appears in every row.
    """
    versions = defaultdict(list)
    consumers = defaultdict(set)
    for version in inventory["keys"]:
        versions[str(version["name"]).lower()].append(version)
    for key, consumer in (
        *_resource_consumers(inventory),
        *_application_consumers(inventory, named_consumers),
    ):
        consumers[key].add(consumer)
    # An inventory without `gaps` is from a release that searched only one subscription.
    caveat = [] if inventory.get("gaps") == [] else [_INCOMPLETE]
    return [
        _key_row(
            inventory, key_versions, [*sorted(consumers[key] | consumers[_EVERY_KEY]), *caveat]
        )
        for key, key_versions in sorted(versions.items())
    ]


def _key_row(
    inventory: Inventory, versions: Sequence[KeyEntry], consumers: Sequence[str]
) -> KeyRow:
    """Return the row for one key: `created` is of its oldest version, the rest of its newest."""
    ordered = sorted(versions, key=lambda version: version.get("created") or 0)
    newest, hsm = ordered[-1], inventory["hsm"]
    # A placeholder version, only to compute the size from the RSA modulus.
    bits = KeyVersion("", "", "", "", (), enabled=True, n=newest.get("n", "")).bits
    last_rotation = "never"
    if len(ordered) > 1:
        last_rotation = _format_day(newest.get("created"), NOT_RECORDED)
    return KeyRow(
        key=newest["name"],
        type=newest["kty"],
        size=str(bits or newest.get("crv") or NOT_RECORDED),
        operations=", ".join(newest.get("key_ops", [NOT_RECORDED])) or "none",
        state="enabled" if newest.get("enabled") else "disabled",
        created=_format_day(ordered[0].get("created"), NOT_RECORDED),
        not_before=_format_day(newest.get("nbf"), "not set"),
        expires=_format_day(newest.get("exp"), "never"),
        last_rotation=last_rotation,
        versions=str(len(ordered)),
        version=newest["version"],
        consumers="; ".join(consumers) or _NONE_FOUND,
        hsm=hsm["name"],
        region=hsm.get("location", NOT_RECORDED),
        as_of=str(inventory.get("taken_at", ""))[:10] or NOT_RECORDED,
    )


def _format_day(seconds: int | None, otherwise: str) -> str:
    """Return epoch seconds as `YYYY-MM-DD`, or `otherwise` if there is no time."""
    return utc_seconds(min(seconds, _LAST_SECOND) * 1000)[:10] if seconds else otherwise


def _resource_consumers(inventory: Inventory) -> Iterator[tuple[str, str]]:
    """Yield (key name, consumer) for each resource; the name is `_EVERY_KEY` if it is unknown."""
    host = str(inventory["hsm"].get("uri", "")).removeprefix("https://").rstrip("/").lower()

    def uses(
        name: str, uri: str, linked: Sequence[str], rotates: object
    ) -> Iterator[tuple[str, str]]:
        """Yield (key name, label) for the HSM's keys that the resource `name` uses.

        `uri` is its current key, `linked` are the keys that it has linked, and `rotates` is true if
        it follows new versions. Keys of other HSMs are ignored.
        """
        current = key_and_version(uri)[0] if is_on_host(uri, host) else None
        if current == _EVERY_KEY:
            yield current, f"{name} (its key is unknown)"
        elif current:
            yield current, f"{name} (follows rotation)" if rotates else name
        others = {key_and_version(link)[0] for link in linked if is_on_host(link, host)}
        yield from ((key, f"{name} (linked)") for key in others - {current, _EVERY_KEY})

    for instance in inventory.get("instances") or ():
        protector = instance.get("protector") or {}
        name = f"SQL managed instance {instance['name']}"
        linked = [key.get("uri") or "" for key in instance.get("keys", ())]
        yield from uses(name, protector.get("uri") or "", linked, protector.get("auto_rotation"))
    for consumer in inventory.get("consumers") or ():
        name = f"{kind_of(consumer['type']).singular} {consumer['name']}"
        uri = consumer["key_uri"]
        rotates = consumer.get("auto_rotation") or not key_and_version(uri)[1]
        yield from uses(name, uri, consumer.get("linked", []), rotates)
    for server in inventory.get("sql_servers") or ():
        yield from ((key, title_of(server)) for key, _ in listed_versions(server))


def _application_consumers(
    inventory: Inventory, principals: Mapping[str, str]
) -> Iterator[tuple[str, str]]:
    """Yield (key name, consumer) for each role of an application in `principals`.

    `principals` maps names to principal ids. The key name is empty if the role covers all keys.
    """
    for role in inventory.get("roles") or ():
        key = key_of_role(RoleAssignment("", role["scope"], role["role"], role["principal"]))
        for name, principal in principals.items():
            if principal.lower() == role["principal"].lower():
                yield key, f"application {name} (has a role)"


def register_csv(rows: Sequence[KeyRow]) -> bytes:
    """Return the register as CSV."""
    columns = [column.name for column in fields(KeyRow)]
    cells = ([_escape_cell(column, getattr(row, column)) for column in columns] for row in rows)
    return write_csv(columns, cells)


def _escape_cell(column: str, text: str) -> str:
    return escape_name(text) if column in _NAME_COLUMNS else escape_formula(text)
