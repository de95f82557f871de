"""Read and write `drengine.yaml`, which says what is protected and how. It has no secrets."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, NoReturn

from drengine.ceremony.documents.spoken import compare_words
from drengine.errors import RunbookError
from drengine.model.addresses import hsm_name
from drengine.model.runbook import InputSpec, InputType
from drengine.runbook.input_types import MistypedInput, looks_secret, typed_value
from drengine.runbook.suggest import did_you_mean, shown
from drengine.runbook.yaml import Path, Tree

SIGNED_ONLY: Final = ("hsm", "standby", "consumers", "runbooks", "ceremony", "contacts")
"""The keys that count only as an owner signed them; a local file can't override them."""

OFFLINE: Final = "offline"
CONNECTED: Final = "connected"

_LOCATES_KIT: Final = ("kit", "fingerprint")
_REQUIRED: Final = (*_LOCATES_KIT, "hsm", "container_url")
_HINT: Final = "Correct that line; 'drengine explain kit' lists the keys."
_SECRET_HINT: Final = (
    "Remove it, and replace the secret if the file was shared. Refer to a secret as env:NAME or"  # noqa: S105 - advice
    " file:PATH."
)
_NUMBERED_ESCAPES: Final = {r"\t": r"\u0009", r"\n": r"\u000a", r"\r": r"\u000d"}
_FREE_TEXT: Final = ("kit", "runbooks", "notify", "heartbeat", "contacts", "storage_sas")
_PLAIN: Final = re.compile(r"(?!(?:true|false|null)$)[A-Za-z/](?:[\w./() -]|:(?! ))*\w")


@dataclass(frozen=True, slots=True)
class _Named:
    """A mapping whose keys the user chooses."""

    values: object


def _key(shape: object, comment: str) -> dict[str, object]:
    return {"shape": shape, "comment": comment}


@dataclass(frozen=True, slots=True)
class Config:
    """The content of `drengine.yaml`. Durations and paths are kept as they were written."""

    kit: str = field(
        default="", metadata=_key(InputType.STRING, "The kit: a blob container or a shared folder")
    )
    fingerprint: str = field(
        default="",
        metadata=_key(
            InputType.STRING, "The words of the kit's newest version; updated automatically"
        ),
    )
    hsm: str = field(default="", metadata=_key(InputType.RESOURCE_ID, "The protected Managed HSM"))
    container_url: str = field(
        default="", metadata=_key(InputType.URL, "The blob container of its backups")
    )
    storage_identity: str = field(
        default="", metadata=_key(InputType.RESOURCE_ID, "The identity that writes the backups")
    )
    storage_sas: str = field(
        default="", metadata=_key(InputType.SECRET, "Where the container's SAS comes from")
    )
    objectives: Mapping[str, str] = field(
        default_factory=dict,
        metadata=_key(
            {"rto": InputType.DURATION, "rpo": InputType.DURATION}, "The recovery objectives"
        ),
    )
    standby: str = field(default="", metadata=_key(InputType.HSM_NAME, "The standby HSM"))
    consumers: Mapping[str, str] = field(
        default_factory=dict,
        metadata=_key(_Named(InputType.GUID), "Applications that use keys: name and principal id"),
    )
    runbooks: Mapping[str, str] = field(
        default_factory=dict,
        metadata=_key(_Named(InputType.STRING), "Your own files in place of shipped runbooks"),
    )
    check: Mapping[str, Any] = field(
        default_factory=dict,
        metadata=_key(
            {
                "check_restore": InputType.BOOL,
                "warn_before": InputType.DURATION,
                "practise_every": InputType.DURATION,
                "expires": InputType.STRING_LIST,
            },
            "Inputs of the daily check",
        ),
    )
    notify: list[dict[str, Any]] = field(
        default_factory=list,
        metadata=_key(InputType.OBJECT_LIST, "Who is notified: drengine explain notifications"),
    )
    heartbeat: str = field(
        default="", metadata=_key(InputType.STRING, "Where the check's heartbeat URL comes from")
    )
    fleet_database: str = field(
        default="", metadata=_key(InputType.STRING, "The fleet's database: host or resource id")
    )
    contacts: Mapping[str, str] = field(
        default_factory=dict,
        metadata=_key(_Named(InputType.STRING), "For the recovery plan: name and phone number"),
    )
    operator_id: str = field(
        default="",
        metadata=_key(InputType.GUID, "Object id of the user or group that would run a recovery"),
    )
    ceremony: str = field(
        default="",
        metadata=_key(
            InputType.STRING,
            "offline: sealed shares are carried; connected: they pass through the kit",
        ),
    )

    @property
    def hsm_name(self) -> str:
        """The HSM's name."""
        return hsm_name(self.hsm)

    def signed_part(self) -> dict[str, Any]:
        """Return what a version of the kit contains. Its address may differ between machines."""
        names = (each.name for each in fields(self) if each.name not in _LOCATES_KIT)
        return {name: getattr(self, name) for name in names if getattr(self, name)}

    def changes_from(self, base: Config) -> dict[str, Any]:
        """Return the keys of the signed part that differ from `base`, with their values here."""
        own, other = self.signed_part(), base.signed_part()
        return {
            name: getattr(self, name)
            for name in {**own, **other}
            if own.get(name) != other.get(name)
        }


def read_config(tree: Tree) -> Config:
    """Return the configuration in a parsed file.

    Raises:
        RunbookError: an unknown key, a wrong type or a secret, with its line and the remedy.
    """
    for number, line in enumerate(tree.text.split("\n"), 1):  # comments go into git, too
        if looks_secret(line):
            message = "this line contains a secret (a SAS, an account key or a private key)"
            raise RunbookError(message, file=tree.file, line=number, column=1, hint=_SECRET_HINT)
    shapes = {each.name: each.metadata["shape"] for each in fields(Config)}
    config = Config(**_read(tree, (), tree.value, shapes))
    for name in _REQUIRED:
        if not getattr(config, name):
            refuse(tree, (name,), f"the key '{name}' is missing", "Restore the file from git.")
    if typo := compare_words(config.fingerprint, ()).typo:
        hint = f"{typo} Restore the line from git, or ask an owner for the kit's words."
        refuse(tree, ("fingerprint",), "fingerprint: expected the twelve words of a version", hint)
    if config.hsm_name == config.hsm:
        refuse(tree, ("hsm",), "hsm: expected the resource id of a Managed HSM")
    heartbeat, database = config.heartbeat.strip(), config.fleet_database.strip()
    if heartbeat and not re.fullmatch(r"env:\w+|file:.+", heartbeat):
        message = "heartbeat: expected env:NAME or file:PATH, because the URL is a secret"
        refuse(tree, ("heartbeat",), message, _SECRET_HINT)
    if not re.fullmatch(r"(?i)[\w.-]*|/subscriptions/\S+/providers/\S+\w", database):
        refuse(tree, ("fleet_database",), "fleet_database: expected a host name or a resource id")
    config = replace(config, heartbeat=heartbeat, fleet_database=database)
    config = replace(config, ceremony=config.ceremony.strip().lower())
    if config.ceremony not in ("", OFFLINE, CONNECTED):
        refuse(tree, ("ceremony",), f"ceremony: expected {OFFLINE} or {CONNECTED}")
    return replace(config, kit=config.kit.strip(), fingerprint=" ".join(config.fingerprint.split()))


def ambiguities_in(tree: Tree) -> list[RunbookError]:
    """Return the ambiguous values. After a duration or an id, `#4711` can only be a comment."""
    return [
        error
        for path, error in tree.ambiguous.items()
        if path[0] in _FREE_TEXT or path[:2] == ("check", "expires")
    ]


def refuse(tree: Tree, path: Path, message: str, hint: str = _HINT) -> NoReturn:
    """Raise an error that names the line of a key."""
    line, column = tree.place(path).key
    raise RunbookError(message, file=tree.file, line=line, column=column, hint=hint) from None


def _read(tree: Tree, path: Path, value: Any, shape: Any) -> Any:
    name = ".".join(map(str, path)) or "the file"
    if isinstance(shape, InputType):
        is_duration = shape is InputType.DURATION
        try:
            given = str(value) if is_duration else value  # a bare number has no unit
            typed = typed_value(InputSpec(name, shape), given, now="", allow_lab_names=True)
        except MistypedInput as error:
            refuse(tree, path, f"{name}: {error}")
        return value if is_duration else typed
    if not isinstance(value, dict):
        line = "mhsm-full-recovery: our-recovery.yaml" if name == "runbooks" else "key: value"
        refuse(tree, path, f"{name}: expected a mapping, with lines such as '{line}'")
    found = {}
    for key, item in value.items():
        inner = shape.values if isinstance(shape, _Named) else shape.get(key)
        if inner is None:
            refuse(
                tree, (*path, key), f"unknown key {shown(key)}{did_you_mean(key.lower(), shape)}"
            )
        if item is not None:
            found[key] = _read(tree, (*path, key), item, inner)
    return found


def config_text(config: Config, existing: Tree | None = None) -> str:
    """Return the file's text. In an existing file, only the keys that differ are rewritten."""
    header = "# Commit this file: it has no secrets. After you change it, run: drengine init"
    before = read_config(existing) if existing else Config()
    lines = existing.text.splitlines() if existing else [header]
    starts = {
        path[0]: place.key[0] - 1
        for path, place in (existing.places.items() if existing else ())
        if len(path) == 1
    }
    if existing and any(existing.place((name,)).key[1] != 1 for name in starts):
        return config_text(config)  # flow style or indented: a key has no lines of its own
    changed = [
        one for one in fields(config) if getattr(config, one.name) != getattr(before, one.name)
    ]
    end = len(lines)
    for name, start in reversed(starts.items()):
        if any(one.name == name for one in changed):
            while lines[end - 1].startswith("#") or not lines[end - 1].strip():
                end -= 1  # the comment above the next key
            lines[start:end] = _lines(str(name), getattr(config, str(name)))
        end = start
    for one in changed:
        if one.name not in starts:
            lines += [
                "",
                f"# {one.metadata['comment']}",
                *_lines(one.name, getattr(config, one.name)),
            ]
    return ("\r\n" if existing and "\r\n" in existing.text else "\n").join([*lines, ""])


def _lines(name: str, value: object) -> Iterator[str]:
    if isinstance(value, Mapping):
        yield f"{name}:"
        yield from (f"  {_flow(key)}: {_flow(item)}" for key, item in value.items())
    elif isinstance(value, list):
        yield f"{name}:"
        yield from (f"  - {_flow(item)}" for item in value)
    else:
        yield f"{name}: {_flow(value)}" if value else f"{name}:"


def _flow(value: object) -> str:
    if isinstance(value, str) and _PLAIN.fullmatch(value):
        return value
    # "K:\team" is reported as ambiguous, so a real tab or line break is written by its number.
    text = json.dumps(value, ensure_ascii=False)
    return re.sub(r"\\.", lambda escape: _NUMBERED_ESCAPES.get(escape[0], escape[0]), text)
