"""A protector with automatic rotation follows the newest version of its key.

At most once in `auto_rotation_check` an instance asks its HSM which version is the newest,
links that one and switches to it. In a failover group the secondary has to be first: the
primary finds the same URI linked there, or stays as it is and tries again.
"""

from __future__ import annotations

from drengine.lab.service import Lab
from drengine.lab.sql import keycalls, keys, protector, state
from drengine.lab.sql.faults import Refusal
from drengine.lab.sql.keycalls import KeyRefused
from drengine.lab.sql.names import parse_key_uri


def follow(lab: Lab, instance_key: str) -> None:
    """Switch an instance with auto-rotation to the newest version of its protector's key.

    The HSM is asked at most once in `auto_rotation_check`. In a failover group the secondary has
    to be first: unless it has linked the same URI, the primary keeps its protector and retries.
    """
    with lab.store.transaction() as tx:
        instance = state.instance(tx, instance_key)
        protector_key = state.protector_key(tx, instance_key, instance)
        caller = state.caller_of(tx, instance)
        if not instance["protector"].get("auto_rotation"):
            return
        if protector_key is None or not caller.principal_id:
            return
        is_due = tx.now_ms >= instance.get("rotation_check_ms", 0)
        if not is_due or instance.get("busy"):
            return
        instance["rotation_check_ms"] = tx.now_ms + int(lab.settings.auto_rotation_check * 1000)
        state.store(tx, instance_key, instance)
    try:
        newest = keycalls.newest_version(lab, caller, protector_key["resolved_uri"])
        if newest.lower() == protector_key["resolved_uri"].lower():
            return
        reason = _link_and_switch(
            lab, instance_key, keycalls.check_key(lab, caller, newest, is_new=False)
        )
    except KeyRefused as refused:
        reason = refused.refusal
    if reason is not None:
        _record_failed_rotation(lab, instance_key, reason)


def _link_and_switch(lab: Lab, instance_key: str, facts: keycalls.KeyFacts) -> Refusal | None:
    parsed = parse_key_uri(facts.resolved_uri)
    if parsed is None:
        raise ValueError(f"the HSM named no key: {facts.resolved_uri}")
    with lab.store.transaction() as tx:
        keys.store_key(tx, instance_key, parsed.server_key_name, facts)
    return protector.rotate(lab, instance_key, parsed.server_key_name)


def _record_failed_rotation(lab: Lab, instance_key: str, reason: Refusal) -> None:
    """Record why the protector stays, and try again at the next check."""
    with lab.store.transaction() as tx:
        instance = state.instance(tx, instance_key)
        instance["rotation_check_ms"] = 0
        state.store(tx, instance_key, instance)
        tx.log_effect("sql.protector.stays", instance["name"], {"code": reason.code})
