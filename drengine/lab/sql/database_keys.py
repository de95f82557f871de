"""Unwrap and rewrap the data-encryption keys (DEKs) of an instance's databases with the HSM.

A database records which key wrapped its DEK. That key may be gone while the same material
exists under another name. The candidates are tried in an order that the caller chooses, and an
unwrapped DEK is verified by decrypting the database's rows.

Rules:
- no transaction is open here: each attempt is an HTTPS call;
- a key that was refused once is not tried again in the same `InstanceKeys`, so that a lost HSM
  costs one failed call and not one for each database.
"""

import base64
from collections.abc import Iterable
from dataclasses import dataclass, field

from cryptography.exceptions import InvalidTag

from drengine.lab.service import Lab
from drengine.lab.sql import encrypted_rows, keycalls, state
from drengine.lab.sql.faults import refusal
from drengine.lab.sql.keycalls import Caller, SqlKeyError
from drengine.lab.store import Tx


@dataclass(slots=True)
class InstanceKeys:
    """The keys that an instance can try, and the keys that were refused.

    `caller` is the instance's identity. `service_key` protects its databases while the protector
    is service-managed. `linked` has the linked keys, the preferred key first.
    """

    lab: Lab
    caller: Caller
    service_key: str
    linked: tuple[state.Doc, ...]
    refused: dict[str, SqlKeyError] = field(default_factory=dict)

    def unwrap_dek(self, database: state.Doc, *, spares: bool) -> tuple[bytes, str]:
        """Return a database's data-encryption key (DEK) and the URI of the key that unwrapped it.

        The URI is empty for the service-managed key. With `spares`, other linked keys of the same
        material are tried after the database's own. A key that fails is added to `refused` and not
        tried again. If no key works, raise the first `SqlKeyError`.
        """
        wrapped = base64.b64decode(database["wrapped"])
        if not database["key_uri"]:
            return self._open_service_managed(wrapped), ""
        first_refusal: SqlKeyError | None = None
        for uri in self._candidates(database, spares=spares):
            try:
                return self._unwrap_and_verify(database, uri, wrapped), uri
            except SqlKeyError as refused:
                self.refused[uri] = refused
                first_refusal = first_refusal or refused
        raise first_refusal or self.refused[database["key_uri"]]

    def can_unwrap(self, database: state.Doc) -> bool:
        """Return whether a database's key, or a linked key of equal material, unwraps its DEK."""
        try:
            self.unwrap_dek(database, spares=True)
        except SqlKeyError:
            return False
        return True

    def read_backup(self, backup: state.Doc) -> list[str]:
        """Return the texts of a backup's rows; raise `SqlKeyError` if no linked key opens it."""
        uri = backup["key_uri"]
        missing = SqlKeyError(refusal("MissingThumbprint", name=backup["name"]))
        if all(linked_key["resolved_uri"] != uri for linked_key in self.linked):
            self.refused[uri] = missing
        self.lab.reached.add("backup_key_match")
        is_by_thumbprint = self.lab.settings.backup_key_match == "thumbprint"
        try:
            dek, _ = self.unwrap_dek(backup, spares=is_by_thumbprint)
        except SqlKeyError:
            raise missing from None
        rows = encrypted_rows.decrypt_rows(dek, backup["name"], backup["rows"])
        return [row["text"] for row in rows]

    def _candidates(self, database: state.Doc, *, spares: bool) -> Iterable[str]:
        """Yield the URIs of the keys to try for a database, except those that have already failed.

        Its own key comes first, then with `spares` the linked keys that have the same thumbprint.
        """
        own_uri = database["key_uri"]
        if own_uri not in self.refused:
            yield own_uri
        if not spares:
            return
        for linked_key in self.linked:
            uri = linked_key["resolved_uri"]
            is_spare = linked_key["thumbprint"] == database["thumbprint"] and uri != own_uri
            if is_spare and uri not in self.refused and self._may_open(database, linked_key):
                yield uri

    def _may_open(self, database: state.Doc, linked_key: state.Doc) -> bool:
        """Return whether SQL tries a spare key for a database.

        For a key that was linked after the database became inaccessible, the settings decide.
        """
        outage = database["inaccessible"]
        if outage is None or linked_key["created_ms"] <= outage["since_ms"]:
            return True
        self.lab.reached.add("key_linked_after_loss")
        return self.lab.settings.key_linked_after_loss == "accept"

    def _unwrap_and_verify(self, database: state.Doc, uri: str, wrapped: bytes) -> bytes:
        """Unwrap a DEK with the key `uri`; raise `SqlKeyError` unless it decrypts the rows."""
        dek = keycalls.use_key(self.lab, self.caller, uri, "unwrapkey", wrapped)
        try:
            encrypted_rows.decrypt_rows(dek, database["name"], database["rows"])
        except encrypted_rows.WrongKey:
            reason = refusal("AzureKeyVaultKeyThumbprintIsDifferent", uri=uri)
            raise SqlKeyError(reason) from None
        return dek

    def _open_service_managed(self, wrapped: bytes) -> bytes:
        """Unwrap a DEK with the instance's service-managed key, or raise `SqlKeyError`."""
        try:
            return encrypted_rows.unwrap_with_service_key(self.service_key, wrapped)
        except InvalidTag:
            reason = refusal("CMKOperationNotAllowed", server=self.caller.server)
            raise SqlKeyError(reason) from None


def ring_of(
    lab: Lab, tx: Tx, instance_key: str, instance: state.Doc, *, prefer: str = ""
) -> InstanceKeys:
    """Return the identity and the keys with which an instance unwraps its databases' DEKs.

    `prefer` is the URI of the linked key to try first if a database's own key fails; by default
    that is the protector.
    """
    protector_key = state.protector_key(tx, instance_key, instance)
    preferred_uri = prefer or (protector_key["resolved_uri"] if protector_key else "")
    candidates = [linked_key for _, linked_key in state.linked_keys(tx, instance_key)]
    candidates.sort(key=lambda candidate: candidate["resolved_uri"] != preferred_uri)
    caller = state.caller_of(tx, instance)
    return InstanceKeys(lab, caller, state.service_key(tx, instance_key), tuple(candidates))


def keep_key_for_backups(tx: Tx, database: state.Doc) -> None:
    """Note a database's key before it changes, because its backups until now stay under it."""
    key = {part: database[part] for part in ("wrapped", "key_uri", "thumbprint")}
    database["earlier_keys"] = [*database.get("earlier_keys", ()), {**key, "until_ms": tx.now_ms}]


def wrap_dek(ring: InstanceKeys, dek: bytes, uri: str) -> str:
    """Return a DEK in base64, wrapped by the key `uri`, or by the service key if it is empty."""
    if uri:
        wrapped = keycalls.use_key(ring.lab, ring.caller, uri, "wrapkey", dek)
    else:
        wrapped = encrypted_rows.wrap_with_service_key(ring.service_key, dek)
    return base64.b64encode(wrapped).decode()
