"""A fact declares its shape, which its producer, its rules and its wording share."""

import ast
from pathlib import Path
from typing import get_args, get_type_hints, is_typeddict

import pytest

from drengine.actions import rules
from drengine.actions.gate_wording.describe_fact import shape_of
from drengine.actions.gate_wording.fact_wordings import FACT_WORDINGS
from drengine.actions.registry import OTHERS, REGISTRY

UNDECLARED = frozenset(
    """
    copy external-keys failover failover-rights geography group-history group-keys
    group-state hsm-answer inventory kept-values key-access key-backups key-difference key-losses
    key-use key-versions network-before old-logs old-name old-standby operator-groups
    operator-rights originals planned-diagnostics planned-endpoints policies practice refresh
    removal-rights roles source-regions source-unknown standby-answer standby-key-use stopped
    storage-access storage-container storage-role switch target-access target-backup target-name
    target-neighbours target-place unknown-roles
    """.split()  # noqa: SIM905 - a list would take 48 lines
)
"""The facts that are older than shapes, and that no shipped gate shows. Never add a name."""


def declared_shape(name):
    return get_type_hints(REGISTRY.observers[name])["return"]


def record_of(shape):
    """Return the TypedDict in a shape such as `list[Row]` or `Record | None`."""
    return next(iter(get_args(shape)), shape)


def test_every_new_fact_returns_a_typed_dict():
    shipped = REGISTRY.observers.keys() - OTHERS.facts.keys()
    untyped = [name for name in shipped if not is_typeddict(record_of(declared_shape(name)))]
    assert sorted(set(untyped) - UNDECLARED) == []


@pytest.mark.parametrize("name", FACT_WORDINGS)
def test_a_wording_takes_what_its_fact_returns(name):
    assert shape_of(FACT_WORDINGS[name]) == declared_shape(name)


def name_of_fact(node):
    """Return NAME if a node is `facts["NAME"]`; else None."""
    if isinstance(node, ast.Subscript) and ast.unparse(node.value) == "facts":
        return getattr(node.slice, "value", None)
    return None


def test_a_rule_assigns_a_gates_fact_to_a_variable_of_its_shape():
    untyped = []
    for path in Path(rules.__file__).parent.glob("*.py"):
        nodes = [*ast.walk(ast.parse(path.read_text(encoding="utf-8")))]
        assignments = (node for node in nodes if isinstance(node, ast.AnnAssign))
        annotations = {node.value: ast.unparse(node.annotation) for node in assignments}
        for node in nodes:
            name = name_of_fact(node)
            if name not in FACT_WORDINGS:
                continue
            if record_of(declared_shape(name)).__name__ not in annotations.get(node, ""):
                untyped.append(f"{path.name}:{node.lineno}")
    assert untyped == []


ONLY_IN_DETAILS = {
    "source-hsm": "bypass id provisioning run_tag soft_delete_days tenant uri",
    "target-hsm": "bypass id provisioning run_tag soft_delete_days tenant uri",
    "original-hsm": "id identities",
    "abandoned-hsm": "created_at id",
    "extension": "geographies private_endpoints sku",
    "standby": "inventory of_predecessor purge_protection",
    "catch-up": "backup_at",
    "restore-blob": "exchange size step",
    "backup-folder": "digest size",
    "target-keys": "active",
    "earlier": "keys_before_restore",
    "consumer-keys": "purge_protection",
    "vault-pair": "new_key",
}
"""The members that no wording reads. `--details` shows them, and rules warn of the wrong ones."""


def members_read_by(wording):
    """Return the texts in a wording's module, among which are the members that it reads."""
    source = Path(wording.__code__.co_filename).read_text(encoding="utf-8")
    return {node.value for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Constant)}


def test_a_new_member_is_worded_or_deliberately_left_to_the_details():
    left_out = {}
    for name, wording in FACT_WORDINGS.items():
        members = get_type_hints(record_of(shape_of(wording))).keys()
        if unread := members - members_read_by(wording):
            left_out[name] = " ".join(sorted(unread))
    assert left_out == ONLY_IN_DETAILS
