"""A kit fills the inputs that nobody gave, and only for its own estate."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from support.kits import CONFIG, GROUP, Site, first_content, signer

from drengine.actions.lookup.inventory import INVENTORY_SCHEMA, missing_members
from drengine.cli.recover.questions import TerminalQuestions
from drengine.common.errors import DrError
from drengine.common.times import instant_ms
from drengine.estate.azure_resources import DeletedHsm
from drengine.host.runbooks.library import Document, find_shipped
from drengine.host.sign_in import SignIn
from drengine.kit.format.records import sign_record
from drengine.kit.open import KitUse
from drengine.recover.planner.find_options import RecoverRequest, find_options
from drengine.recover.planner.options import REBUILD, TAKE_OVER, UNDELETE, AzureState
from drengine.recover.planner.plan_request import plan_request
from drengine.recover.planner.reader import AzureReader
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import Objectives, RunClass
from drengine.runs.plans.from_kit import with_kit
from drengine.runs.plans.make_plan import PlanRequest, list_default_objectives, load_runbook

pytestmark = pytest.mark.expensive

HSM, HOUR = "contoso-hsm", 3_600_000
ESTATE = replace(
    CONFIG, storage_sas="env:NO_SAS", standby="spare", objectives={"rto": "3h", "rpo": "2h"}
)
OWN = (
    find_shipped(UNDELETE)
    .text.decode()
    .replace("\ninputs:\n", "\ninputs:\n  ticket: {type: string}\n")
)


def site_with(folder, runbook=""):
    """Return a kit with the inventories of the first five days of March."""
    config = replace(ESTATE, runbooks={UNDELETE: "own.yaml"} if runbook else {})
    site = Site(folder, first_content(config=config, runbooks={f"{UNDELETE}.yaml": runbook}))
    with site.open() as kit:
        for day in range(1, 6):
            at = f"2025-03-0{day}T01:00:00Z"
            doc = {name: [] for name in missing_members({})} | {
                "schema": INVENTORY_SCHEMA,
                "taken_at": at,
                "hsm": {"name": HSM},
                "standbys": [{"name": "spare", "id": f"{GROUP}-dr/providers/x/y/spare"}],
            }
            body = {"sha256": kit.put_object(json.dumps(doc).encode())}
            record = sign_record(kit.id, f"inventories/{HSM}", body, instant_ms(at), signer("job"))
            kit.storage.create(*record)
        kit.flush()
    return site


def filled(site, runbook, *, use_shipped=False, **inputs):
    with site.open("empty", KitUse.READ, words=site.words) as kit:
        request = PlanRequest(runbook, RunClass.INCIDENT, inputs)
        return with_kit(kit, request, use_shipped=use_shipped)


def day_of(request):
    return int(json.loads(Path(request.inputs["inventory"]).read_bytes())["taken_at"][8:10])


def test_a_takeover_needs_no_input_and_gets_the_objectives(tmp_path):
    request = filled(site_with(tmp_path), TAKE_OVER)
    assert {**request.inputs, "inventory": day_of(request)} == {
        "source_hsm": HSM,
        "standby_hsm": "spare",
        "resource_group": f"{GROUP}-dr",
        "container_url": CONFIG.container_url,
        "storage_sas": "env:NO_SAS",
        "inventory": 5,
    }
    assert request.kit.objectives == Objectives(3 * HOUR, 2 * HOUR)


@pytest.mark.parametrize(
    ("objectives", "inputs", "defaults"),
    [
        ({}, {}, ["rto", "rpo"]),
        ({"rto": "4h"}, {}, ["rpo"]),
        ({"rto": "4h", "rpo": "24h"}, {}, []),
        ({}, {"rpo_ms": "24h"}, ["rto"]),
    ],
)
def test_a_chosen_objective_is_no_default_even_if_equal(tmp_path, objectives, inputs, defaults):
    site = Site(tmp_path, first_content(config=replace(CONFIG, objectives=objectives)))
    request = filled(site, REBUILD, **inputs)
    assert list_default_objectives(request, *load_runbook(REBUILD)) == defaults


@pytest.mark.parametrize(("rto", "defaults"), [(b"2h", ["rto"]), (b"1h", [])])
def test_a_copied_runbook_has_the_default_objective_until_it_is_edited(rto, defaults):
    copy = Document("own.yaml", find_shipped(UNDELETE).text.replace(b"rto: 2h", b"rto: " + rto))
    request = PlanRequest(copy, RunClass.DRILL)
    assert list_default_objectives(request, *load_runbook(copy)) == defaults


@pytest.mark.parametrize(
    ("given", "day"),
    [
        ({}, 5),
        ({"incident_at": "2025-03-04T12:00:00Z"}, 4),
        ({"backup": f"mhsm-{HSM}-2025030302000000"}, 3),
    ],
)
def test_inventories_are_read_only_back_to_the_one_that_fits(tmp_path, given, day):
    assert day_of(filled(site_with(tmp_path), REBUILD, **given)) == day
    assert len([*(tmp_path / "homes/empty").rglob("inventory.json")]) == 6 - day


@pytest.mark.parametrize(
    "given", [{"storage_identity": "/id"}, {"container_url": "https://x.blob.core.windows.net/y"}]
)
def test_the_sas_is_not_added_to_other_storage(tmp_path, given):
    inputs = filled(site_with(tmp_path), REBUILD, **given).inputs
    assert given.items() <= inputs.items()
    assert "storage_sas" not in inputs


@pytest.mark.parametrize(
    ("runbook", "given"), [("mhsm-practice", {}), (UNDELETE, {"hsm": "other"})]
)
def test_nothing_is_filled_for_a_practice_or_another_hsm(tmp_path, runbook, given):
    request = filled(site_with(tmp_path, OWN), runbook, **given)
    assert request == PlanRequest(runbook, RunClass.INCIDENT, given)


def test_a_signed_runbook_that_does_not_load_names_the_way_to_the_shipped_one(tmp_path):
    site = site_with(tmp_path, "steps: [")
    with pytest.raises(DrError) as refused:
        filled(site, UNDELETE)
    assert "--shipped-runbook" in refused.value.hint
    assert filled(site, UNDELETE, use_shipped=True).runbook == UNDELETE


def test_recover_takes_the_signed_runbook_and_an_inventory_from_before_the_loss(
    tmp_path, monkeypatch
):
    deleted = DeletedHsm(HSM, "westeurope", "2025-03-03T12:00:00Z", "2025-06-01", True, CONFIG.hsm)
    azure = AzureState(CloudIdentity("AzureCloud", "t", "s", "p"), deleted=[deleted])
    monkeypatch.setattr(AzureReader, "read", lambda *_: azure)
    nobody = (SignIn(), TerminalQuestions.for_format("json"))
    with site_with(tmp_path, OWN).open() as kit:
        situation = find_options(kit.home, RecoverRequest(inputs={"ticket": "7"}, kit=kit), *nobody)
        request = plan_request(kit.home, situation, *nobody).request
    assert (request.runbook.text.decode(), request.inputs["ticket"], day_of(request)) == (
        OWN,
        "7",
        3,
    )
    assert "storage_sas" not in request.inputs, "this machine doesn't have that secret"
