"""Decide which unsigned edits of `drengine.yaml` count before an owner signs them.

One rule covers every key: an edit may use a secret only as an owner signed it, that is, the same
reference for the same recipient. Otherwise, whoever can edit the file could have any private file
or variable of the machine sent to a server of their choice.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import fields, replace
from typing import Any, Final

from drengine.kit.config import SIGNED_ONLY, Config
from drengine.model.secret import USER_DELEGATION, SecretRef

_STORAGE_KEYS: Final = ("container_url", "storage_identity", "storage_sas")
"""Edits of these keys apply together or not at all: a partial edit could cut off the backups."""

_MESSAGE_SETTINGS: Final = ("mail", "from", "reminders", "reminder_minutes")
"""The members of a notification address that don't say where its secret goes."""


def effective_edits(signed: Config, edits: Mapping[str, Any]) -> dict[str, Any]:
    """Return the local edits of `drengine.yaml` that apply before an owner signs them.

    Edits of the keys in `SIGNED_ONLY` never apply. Any other edit may use a secret only as an owner
    signed it: the same reference for the same recipient. Otherwise, whoever can edit the file could
    have any private file or variable of the machine sent to a server of their choice.
    """
    ignored = {*SIGNED_ONLY, *keys_with_unsigned_secrets(signed, replace(signed, **edits))}
    return {key: value for key, value in edits.items() if key not in ignored}


def without_secrets(config: Config) -> Config:
    """Remove all references to secrets, for a file that no signed version can be compared with."""
    addresses = [address for address in config.notify if not names_secret(address)]
    return replace(
        config,
        notify=addresses,
        heartbeat="",
        storage_sas="" if names_secret(config.storage_sas) else config.storage_sas,
    )


def keys_with_unsigned_secrets(signed: Config, edited: Config) -> set[str]:
    """Return the keys whose edits use an unsigned secret, or send a signed secret elsewhere."""
    new_uses = set(_secret_uses(edited)) - set(_secret_uses(signed))
    return {key for keys, _ in new_uses for key in keys}


def names_secret(value: object) -> bool:
    """Return whether a value refers to a stored secret. A user delegation SAS is not stored."""
    if isinstance(value, Mapping):
        return any(map(names_secret, value.values()))
    if isinstance(value, (list, tuple)):
        return any(map(names_secret, value))
    if not isinstance(value, str) or value == USER_DELEGATION:
        return False
    return SecretRef.parse(value.strip()) is not None


def _secret_uses(config: Config) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each use of a secret: the keys that control it, and its reference and recipient."""
    for setting in fields(config):
        key = setting.name
        value = getattr(config, key)
        if not names_secret(value):
            continue
        if key == "storage_sas":
            yield _STORAGE_KEYS, _comparable_text([value, config.container_url])
        elif key == "notify":
            for address in filter(names_secret, value):
                route = {name: address[name] for name in address if name not in _MESSAGE_SETTINGS}
                yield (key,), _comparable_text(route)
        else:
            yield (key,), _comparable_text(value)


def _comparable_text(value: object) -> str:
    return json.dumps(value, sort_keys=True)
