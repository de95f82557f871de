"""The prose of a gate is short, and hides nothing that it doesn't know."""

import asyncio
import gzip
import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.gate_facts import first_screen

from drengine.actions.gate_wording import describe_request
from drengine.actions.registry import REGISTRY
from drengine.common.canonical_json import sha256_hex
from drengine.engine.state.records import with_excerpts
from drengine.engine.trust.approval import Asked
from drengine.estate.hsm.roles import CRYPTO_USER
from drengine.runs.decisions.offline import RequestFile

RECORDED = Path(__file__).parents[3] / "replay" / "7725837a"
INSTANCE = {"name": "sqlmi-a", "databases": ["orders"]}


def prose(facts=None, **shown):
    return describe_request(
        shown, Asked("r-1", "", "incident", False, "go", 1, "", "", facts or {})
    )


def text(facts=None, **shown):
    return "\n".join(prose(facts, **shown).lines_with_symbols())


def groups(*instances):
    return {"planned-groups": {"target": "new", "groups": [{"instances": [*instances]}]}}


def test_each_gate_of_a_recorded_rebuild_takes_at_most_five_lines_and_no_json():
    journals = (gzip.decompress(path.read_bytes()) for path in RECORDED.glob("*.jsonl.gz"))
    records = [json.loads(line) for journal in journals for line in journal.splitlines()]
    found = [text(one["body"]["facts"]) for one in records if one["type"] == "gate.requested"]
    assert len(found) == 4
    assert all("contoso--new" in one and '"' not in one and one.count("\n") < 5 for one in found)


@pytest.mark.parametrize(
    "given",
    [
        {"facts": {"later": {"deep": [{"owner": "mallory"}]}}},
        {"facts": groups({**INSTANCE, "owner": "mallory"})},
        {"facts": groups({**INSTANCE, "keys": [{"owner": "mallory"}]})},
        {"facts": {"planned-groups": ["mallory"]}},
        {"facts": {"standby-users": {"users": ["mallory"], "unread": []}}},
        {"context": {"effects": [{"action": "x", "owner": "mallory"}]}},
        {"context": {"unsigned": [{"kind": "later", "name": "owner", "value": "mallory"}]}},
        {"context": {"overview": {"number": "mallory"}}},
        {"later": "mallory"},
    ],
)
def test_what_the_table_does_not_know_is_shown_in_full(given):
    assert "mallory" in text(**given)
    assert "mallory" in first_screen(**{"facts": {}, **given})


def test_every_destroyed_key_administrator_and_command_is_named():
    keys, admins = ([f"{kind}-{n:03}" for n in range(200)] for kind in ("key", "admin"))
    effects = [{"action": "hsm.create", "admins": admins}, {"action": "x", "run": ["sh", "a\nb"]}]
    shown = first_screen(
        {"target-keys": {"names": keys}}, context={"effects": effects, "principal": "p-1"}
    )
    assert all(name in shown for name in (*keys, *admins, "p-1", 'sh "a\\nb"'))


def test_a_list_that_the_request_has_only_in_part_is_a_warning():
    facts = with_excerpts({"target-keys": {"names": ["k" * 100] * 400}}, sha256_hex)
    (warning,) = prose(facts).warnings
    assert facts["target-keys"]["names"]["sha256"] in warning


def test_what_the_run_cannot_restore_is_named_once_with_or_without_its_warning():
    left = "the TDE protector of sqlmi-dev: it is stopped"
    facts = {"planned-changes": {"hsm": "new", "changes": [], "left_to_people": [left]}}
    message = f"left as a manual task: {left}"
    warning = {"rule": "left-to-people", "severity": "warn", "message": message}
    assert first_screen(facts, findings=[warning]).count("sqlmi-dev") == 1
    assert first_screen(facts).count("sqlmi-dev") == 1


@pytest.mark.parametrize("in_time", [True, False, None])
def test_another_way_is_a_warning_only_if_it_would_be_in_time(in_time):
    own = {"title": "Rebuild", "chosen": True, "keys_back_ms": 3_600_000, "in_time": False}
    other = {"title": "Standby", "chosen": False, "keys_back_ms": 360_000, "in_time": in_time}
    found = prose(context={"ways": [own, other]})
    assert ["Standby" in one for one in found.warnings] == [True] * bool(in_time)
    assert "about 1h," in found.lines[0]


def test_no_text_of_a_request_can_move_the_cursor_or_begin_a_line():
    bad = "a\x1b[2J\n\u202eb"
    finding = {"rule": "r", "severity": "unknown", "message": bad}
    found = prose({bad: bad, **groups({**INSTANCE, "name": bad})}, ask=bad, findings=[finding])
    assert all(line.isprintable() for line in (*found.lines_with_symbols(), found.question))
    assert len(found.failed_checks) == 1


def test_a_long_list_is_named_in_full_only_from_the_document_that_the_excerpt_signs():
    names, kept = [f"{n:0100}" for n in range(400)], []
    facts = with_excerpts(
        {"target-keys": {"names": names}}, lambda d: kept.append(d) or sha256_hex(d)
    )
    asked, document = Asked("r-1", "", "incident", False, "go", 1, "", "", facts), kept[0].decode()
    assert names[-1] in RequestFile(asked, {}, [document]).screen.lines[0]
    assert RequestFile(asked, {}, [document.replace(names[-1], "other")]).screen.warnings


def observed(fact, roles):
    data = json.dumps({"schema": "drengine/inventory/v1", "keys": [], "roles": roles}).encode()
    member = {"name": "sqlmi-a", "principals": ["p-1"], "keys": []}
    ctx = SimpleNamespace(
        inputs={"inventory": roles and {"sha256": sha256_hex(data), "path": "file"}},
        objects=SimpleNamespace(get_object=lambda _: data),
        plan={"groups": [{"members": [member]}], "changes": {"kinds": {"standby": True}}},
        by_action={},
    )
    return text({fact: asyncio.run(REGISTRY.observers[fact](ctx))})


@pytest.mark.parametrize("fact", ["restored-roles", "standby-roles"])
def test_a_restore_names_each_principal_role_and_scope_or_says_that_they_are_unknown(fact):
    roles = [
        {"principal": "p-1", "role": CRYPTO_USER, "scope": "/keys"},
        {"principal": "mallory", "role": "custom", "scope": "/keys/tde"},
    ]
    assert observed(fact, roles).splitlines()[1:] == [
        "  - Crypto User on /keys: p-1 (identity of sqlmi-a)",
        "  - Role custom on /keys/tde: mallory",
    ]
    assert "unknown" in observed(fact, None)


def test_a_switch_names_the_identities_that_can_get_a_role():
    assert observed("planned-grants", None).endswith(
        "Encryption User on /keys: p-1 (identity of sqlmi-a)"
    )


def test_a_warning_is_a_sentence_but_names_and_commands_stay_as_they_are():
    given = [("the key is old", "Rotate it."), ("prod is private", "Run: az login")]
    findings = [{"severity": "warn", "message": one, "advice": then} for one, then in given]
    found = prose(findings=findings, context={"source": "prod"})
    assert found.warnings == ("The key is old. Rotate it.", "prod is private. Run: az login")


def test_an_hsm_that_the_run_has_recovered_is_no_longer_shown_as_deleted():
    fact = {"name": "old", "soft_deleted": None, "state": "Succeeded", "activation": "Active"}
    assert prose({"deleted-hsm": fact}).lines[0] == "old is no longer deleted."
