"""Inventories and security domains are found by their content."""

import json
from pathlib import Path

import pytest

from drengine.cli.recover.questions import TerminalQuestions
from drengine.common.errors import InputError
from drengine.recover.planner import find_documents as documents_module
from drengine.recover.planner.fill_inputs import report_unusable
from drengine.recover.planner.find_documents import Domain, RecoveryDocuments, choose_domain
from drengine.runs.plans.choose_inventory import ChosenInventory

CONTAINER = "https://backups.blob.core.windows.net/hsm"
HSM = {"name": "prod", "location": "westeurope", "identities": ["/id/old"]}
NO_ONE = TerminalQuestions(can_ask=False)


def test_documents_are_known_by_their_content_whatever_their_names_and_encoding(tmp_path: Path):
    inventory = {"schema": "drengine/inventory/v1", "hsm": HSM, "keys": [], "roles": []}
    inventory |= {"taken_at": "2026-12-01T01:00:00.000Z", "backups": [{"container": CONTAINER}]}
    (tmp_path / "a" / "b").mkdir(parents=True)
    (tmp_path / "a" / "b" / "list").write_text(json.dumps(inventory), "utf-16")
    (tmp_path / "cut.json").write_text(json.dumps(inventory)[:-9])
    (tmp_path / "other.json").write_text(json.dumps({**inventory, "hsm": {"name": "prod-dr"}}))
    found = RecoveryDocuments("PROD")
    found.add_folders([tmp_path])
    assert [(Path(one.path).name, one.containers) for one in found.inventories] == [
        ("list", [CONTAINER])
    ]


def test_damaged_documents_are_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    inventory = {"canaries": [], "schema": "drengine/inventory/v1", "keys": [], "roles": []}
    files = {
        "cut.json": '{"canaries": [], "keys"',
        "lacks.json": json.dumps({**inventory, "roles": None}),
        "list.json": json.dumps({**inventory, "hsm": ["prod"]}),
        "sd.json": '{"EncData": {"data": [',
        "whole-blob.json": '{"EncData": {}, "WrappedKey": ""}',
        "wrong-sd.json": '{"SharedKeys": []}',
        "facts.json": '{"advice": "grep -rl drengine/inventory/v1 FOLDER"}',
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    found = RecoveryDocuments("prod")
    found.add_folders([tmp_path])
    assert [Path(one.split(": ")[0]).name for one in found.unusable] == [
        *("cut.json", "lacks.json", "list.json", "sd.json", "wrong-sd.json")
    ]
    report_unusable(found, NO_ONE)
    report_unusable(found, NO_ONE)
    assert capsys.readouterr().err.count("cut.json: it was cut off") == 1


def test_the_same_custodians_do_not_tell_whose_security_domain_a_file_is():
    recorded = {"sha256": "0", "required": 2, "custodians": ["a", "b"]}
    inventory = ChosenInventory("i", 0, HSM, recorded, [])
    files = [Domain(path, path, 2, ("a", "b")) for path in ("dev.json", "test.json")]
    assert choose_domain(files, inventory, "prod") is None
    later = Domain("prod-SD.json", "1", 2, ("a", "b"))
    assert choose_domain([*files, later], inventory, "prod") == later
    assert choose_domain([*files, Domain("x", "0", 2, ())], inventory, "prod").path == "x"
    assert choose_domain([*files, Domain("prod2.json", "2", 2, ())], None, "prod") is None


def test_where_too_many_files_end_the_search_is_told(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(documents_module, "_MAX_FILES", 2)
    for name in "abcd":
        (tmp_path / name).touch()
    found = RecoveryDocuments("prod")
    found.add_folders([tmp_path])
    assert found.unusable == [f"{tmp_path / 'c'} and what follows: only 2 files are looked at"]


@pytest.mark.parametrize(
    ("name", "text", "why"),
    [
        ("sd_file", "Dear custodians", "is not a security-domain file; nothing was changed"),
        ("sd_file", '{"EncData": {"data": [', "it was cut off"),
        ("inventory", '{"SharedKeys": []}', "is not an inventory of prod"),
    ],
)
def test_a_wrong_file_is_refused_before_anything_is_asked(tmp_path: Path, name, text, why):
    (tmp_path / "file").write_text(text)
    with pytest.raises(InputError) as caught:
        RecoveryDocuments("prod").add_named({name: str(tmp_path / "file")})
    assert why in caught.value.message


def test_only_the_kit_and_not_terraforms_state_chooses_a_domain_for_a_person():
    in_safe = Domain("sd.json", "1", 2, ())
    in_state = Domain("terraform.tfstate", "2", 2, (), "prod")
    in_kit = Domain("kit.json", "3", 2, (), "prod", is_signed=True)
    assert choose_domain([in_safe, in_state], None, "prod") == in_state
    assert choose_domain([in_safe, in_state], None, "prod", can_ask=True) is None
    assert choose_domain([in_safe, in_state, in_kit], None, "prod", can_ask=True) == in_kit


@pytest.mark.parametrize("can_ask", [False, True])
@pytest.mark.parametrize(
    ("copies", "confirmed_by", "is_chosen"),
    [
        (["sd.json"], "", True),
        (["security-domain.json"], "", True),
        (["Security_Domain (1).json"], "", True),
        (["from-the-safe.json"], "", True),
        (["PROD-SD.json"], "", True),
        (["prod-sd-2024.json"], "", True),
        (["predecessor.security-domain.json"], "", True),
        (["prod-2-SD.json"], "", False),
        (["prod-2-SD (1).json"], "", False),
        (["sd_test.json"], "", False),
        (["test.security-domain.json"], "", False),
        (["listed.json"], "", False),
        (["sd.json", "test-SD.json"], "", False),
        (["test-SD.json", "prod-SD.json"], "", True),
        (["test-SD.json"], "custodians", False),
        (["test-SD.json"], "inventory", True),
        (["test-SD.json"], "kit", True),
    ],
)
def test_the_only_domain_is_not_chosen_if_it_is_named_for_another_hsm(
    copies, confirmed_by, is_chosen, can_ask
):
    files = [
        Domain(f"/safe/{name}", "1", 2, (), is_signed=confirmed_by == "kit") for name in copies
    ]
    digest = {"inventory": "1", "custodians": "2"}.get(confirmed_by)
    recorded = {"sha256": digest, "required": 2, "custodians": []} if digest else {}
    chosen = choose_domain(
        files,
        ChosenInventory("i", 0, HSM, recorded, []),
        "prod",
        can_ask=can_ask,
        predecessors=["predecessor"],
        listed_hsms=["listed"],
    )
    assert (chosen is not None) == is_chosen
