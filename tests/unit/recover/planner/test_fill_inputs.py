"""The inputs of a recovery are found; a person's words win, and only what is left is asked for."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from drengine.cli.recover.questions import TerminalQuestions
from drengine.common.errors import InputError
from drengine.common.ids import RunId
from drengine.common.times import utc_ms
from drengine.estate.azure_resources import HsmDeletion
from drengine.estate.choose_backup import Backup
from drengine.estate.recovery.left_hsm import LeftHsm, Restore
from drengine.host.runbooks.library import Library, catalogue, find_document
from drengine.recover.planner.fill_inputs import (
    PlanProposal,
    fill_catch_up,
    fill_left_hsm,
    fill_rebuild,
    require_inputs,
)
from drengine.recover.planner.find_documents import Domain, RecoveryDocuments
from drengine.recover.planner.options import LostHsm
from drengine.recover.planner.restore_options import RestoreOptions
from drengine.runs.plans.choose_inventory import ChosenInventory

BEGAN = "2026-12-01T02:00:00Z"
BEGAN_MS = utc_ms("2026-12-01T02:00:00.000Z")
HOUR = 3_600_000
CONTAINER = "https://backups.blob.core.windows.net/hsm"
LOST = LostHsm(
    "prod", None, None, HsmDeletion("/subscriptions/s/resourceGroups/g/x/prod", BEGAN, "")
)
HSM = {"name": "prod", "location": "westeurope", "identities": ["/id/old"]}
NO_ONE = TerminalQuestions(can_ask=False)


def around(*backups, identity="/id/new"):
    """Return what Azure has; each backup took a minute and began so many hours before the loss."""
    found = [
        Backup(f"b{hours}", at := BEGAN_MS - hours * HOUR, at + 60_000, 9) for hours in backups
    ]
    return lambda _url, _identities: RestoreOptions(CONTAINER, found, identity, "prod2", ())


def documents(*domains):
    inventories = [
        ChosenInventory(f"i{hours}", BEGAN_MS - hours * HOUR, HSM, {}, []) for hours in (1, 5)
    ]
    return RecoveryDocuments("prod", inventories, [Domain(path, path, 2, ()) for path in domains])


def test_everything_is_found_and_later_backups_are_named():
    proposal = PlanProposal(LOST, {}, BEGAN, subscription="S")
    fill_rebuild(proposal, documents("sd.json"), NO_ONE, around(-2, 4, 28))
    assert proposal.found_inputs == {
        "source_hsm": "prod",
        "sd_file": "sd.json",
        "target_hsm": "prod2",
        "container_url": CONTAINER,
        "storage_identity": "/id/new",
        "backup": "b4",
        "inventory": "i5",
        "resource_group": "g",
        "location": "westeurope",
    }
    assert "Later backups are not used" in proposal.warnings[0]
    assert "b-2" in proposal.warnings[0]


@pytest.mark.parametrize(
    ("lost", "group"),
    [
        (LOST, "/subscriptions/s/resourceGroups/g"),
        (LostHsm("prod", None, None, None), "/subscriptions/t/resourceGroups/h"),
        (LostHsm("prod", None, None, None, why_unknown="403"), None),
    ],
    ids=["by the activity log", "by the inventory", "not where nothing can be read"],
)
def test_an_hsm_of_another_subscription_is_rebuilt_in_its_own_resource_group(lost, group):
    proposal = PlanProposal(lost, {}, BEGAN, "mine", "/subscriptions/t/resourceGroups/h/x/prod")
    fill_rebuild(proposal, documents("sd.json"), NO_ONE, around(4))
    assert proposal.found_inputs.get("resource_group") == group


@pytest.mark.parametrize(
    ("identities", "access"),
    [
        (("/id/other", "/ID/NEW"), {"storage_identity": "/ID/NEW"}),
        (("/id/own",), {"storage_identity": "/id/own"}),
        ((), {"storage_sas": "mint:user-delegation"}),
    ],
)
def test_a_catch_up_reads_the_backup_with_an_identity_that_the_standby_has(identities, access):
    typed = ["recover", "--way", "mhsm-standby-catch-up"]
    standby = SimpleNamespace(name="spare", resource_group="dr", identities=identities)
    proposal = PlanProposal(LOST, {}, BEGAN, command_line=typed)
    fill_catch_up(proposal, documents(), standby, around(4, 28))
    assert proposal.found_inputs == {
        "source_hsm": "prod",
        "standby_hsm": "spare",
        "resource_group": "dr",
        "container_url": CONTAINER,
        "backup": "b4",
        "inventory": "i5",
        **access,
    }
    assert proposal.warnings[-1].endswith(": drengine recover --hsm prod")


def test_what_a_person_named_is_not_replaced():
    given = {"target_hsm": "mine", "backup": "b28", "storage_sas": "env:SAS"}
    proposal = PlanProposal(LOST, given, BEGAN)
    fill_rebuild(proposal, documents("sd.json"), NO_ONE, around(-2, 4, 28))
    assert not proposal.found_inputs.keys() & {*given, "storage_identity"}
    assert proposal.text("backup") == "b28"


def test_without_an_identity_the_storage_is_reached_by_the_operators_sign_in():
    proposal = PlanProposal(LOST, {}, BEGAN)
    fill_rebuild(proposal, documents("sd.json"), NO_ONE, around(4, identity=""))
    assert proposal.found_inputs["storage_sas"] == "mint:user-delegation"


def test_a_plan_that_uses_the_hsm_of_a_cancelled_run_has_its_name_and_place():
    inputs = {"target_hsm": "prod7", "location": "northeurope", "storage_sas": None}
    proposal = PlanProposal(LOST, {}, BEGAN)
    fill_left_hsm(proposal, LeftHsm(RunId("r-1"), inputs), 0)
    fill_rebuild(proposal, documents("sd.json"), NO_ONE, around(4))
    assert proposal.found_inputs["adopt"] == "r-1"
    assert (proposal.found_inputs["target_hsm"], proposal.found_inputs["location"]) == (
        "prod7",
        "northeurope",
    )
    assert proposal.warnings == [], "the old name is for another HSM"


@pytest.mark.parametrize(("address", "commands"), [("203.0.113.7", 0), ("203.0.113.10", 1)])
def test_a_reused_hsm_needs_a_rule_for_a_corrected_address(address, commands):
    inputs = {"target_hsm": "prod7", "resource_group": "rg", "operator_addresses": ["203.0.113.7"]}
    proposal = PlanProposal(LOST, {"operator_addresses": address}, BEGAN)

    fill_left_hsm(proposal, LeftHsm(RunId("r-1"), inputs), 0)

    add = f"az keyvault network-rule add --hsm-name prod7 -g rg --ip-address {address}"
    assert [warning.endswith(add) for warning in proposal.warnings] == [True] * commands


@pytest.mark.parametrize(
    ("given", "hours_ago", "has_switched", "backup"),
    [
        ({}, 1, False, "restored"),
        ({"backup": "another"}, 1, False, "another"),
        ({}, 25, False, ""),
        ({}, 25, True, "restored"),
    ],
)
def test_the_backup_of_a_cancelled_run_stays_unless_it_may_be_for_another_loss(
    given, hours_ago, has_switched, backup
):
    inputs = {"source_hsm": "prod", "target_hsm": "prod7"}
    left = LeftHsm(RunId("r-1"), inputs, restore=Restore("restored", 0), has_switched=has_switched)
    proposal = PlanProposal(LOST, given, BEGAN)
    fill_left_hsm(proposal, left, hours_ago * 3_600_000)
    assert proposal.text("backup") == backup


def test_the_newest_backup_is_left_to_the_plan_if_no_one_knows_when_the_loss_began():
    proposal = PlanProposal(LOST, {})
    fill_rebuild(proposal, documents("sd.json"), NO_ONE, around(-2, 4))
    assert "backup" not in proposal.found_inputs
    assert "The time of the loss is unknown" in proposal.warnings[0]


@pytest.mark.parametrize(
    ("files", "for_script", "at_terminal"),
    [
        (["any.json"], "any.json", "any.json"),
        (["security-domain.json", "prod-dev-SD.json"], "", ""),
        (["dev-prod.json", "prod-2.json"], "", ""),
        (["PROD-SD.json", "prod-dev-SD.json"], "PROD-SD.json", ""),
        (["a/prod-SD.json", "b/prod-SD.json"], "", ""),
    ],
)
def test_among_unconfirmed_domains_only_a_script_takes_the_one_with_the_exact_name(
    files, for_script, at_terminal
):
    for can_ask, expected in ((False, for_script), (True, at_terminal)):
        proposal = PlanProposal(LOST, {}, BEGAN)
        fill_rebuild(proposal, documents(*files), TerminalQuestions(can_ask), around(4))
        assert proposal.text("sd_file") == expected


def test_everything_that_is_missing_is_told_at_once_with_the_command():
    runbook = Library(catalogue()).load(find_document("mhsm-full-recovery"))
    proposal = PlanProposal(LOST, {"location": "westeurope"})
    fill_rebuild(
        proposal, RecoveryDocuments("prod", domains=documents("a", "b").domains), NO_ONE, around()
    )
    with pytest.raises(InputError) as caught:
        require_inputs(proposal, runbook, can_ask=False)
    assert "not known whose they are: a, b" in caught.value.message
    assert caught.value.hint == (
        "drengine recover --hsm prod --files FOLDER --input incident_at=VALUE"
    )


def test_what_could_not_be_read_is_told_with_what_is_missing(tmp_path: Path):
    (tmp_path / "vault.ZIP").write_bytes(b"PK\x03\x04")
    runbook = Library(catalogue()).load(find_document("mhsm-full-recovery"))
    proposal, documents = PlanProposal(LOST, {}, BEGAN), RecoveryDocuments("prod")
    documents.add_folders([tmp_path])
    proposal.note_unread(["listing the containers: forbidden"])
    fill_rebuild(proposal, documents, NO_ONE, around())
    with pytest.raises(InputError) as caught:
        require_inputs(proposal, runbook, can_ask=False)
    assert f"unpack them first: {tmp_path / 'vault.ZIP'}" in caught.value.message
    assert "⚠ Not everything could be read: listing the containers: forbidden" in str(caught.value)


def test_the_inventory_nearest_to_a_backup_is_taken_though_its_name_ends_with_a_slash():
    proposal = PlanProposal(LOST, {"backup": "b4/"}, BEGAN)
    fill_rebuild(proposal, documents("sd.json"), NO_ONE, around(1, 4))
    assert proposal.found_inputs["inventory"] == "i5"
