"""The daily job's key signs inventories, check results and its own evidence, and nothing else."""

import json
import re
from dataclasses import asdict, replace

import pytest
from support.kits import CONFIG, Site, public_key, signer, with_person

from drengine.common.errors import GuardError
from drengine.engine.trust.trust_folder import read_trust
from drengine.host.runbooks.library import find_shipped, shipped_runbook_names
from drengine.kit.format.members import change_roles
from drengine.kit.inventories import inventory_files, put_inventory
from drengine.kit.open_work import ACCEPTED, OpenWork
from drengine.kit.results import OUTCOMES, RunOutcome
from drengine.kit.unpack import trust_folder
from drengine.protect.init.roles import job_role
from drengine.recover.planner.options import REBUILD
from drengine.runs.plans.from_kit import kit_inputs
from drengine.runs.plans.make_plan import load_runbook

HSM = CONFIG.hsm_name


def test_it_signs_an_inventory_but_no_acceptance_and_no_result_of_a_run(tmp_path):
    with Site(tmp_path).open() as kit:
        put_inventory(kit, HSM, b"{}", signer("job"))
        kit.put_record(ACCEPTED, {"key": "lost disk"}, signer("job"))
        kit.put_record(OUTCOMES, asdict(RunOutcome("r-1", (HSM,), open_ms=1)), signer("job"))
        assert [file.read_bytes() for file in inventory_files(kit, HSM)] == [b"{}"]
        assert OpenWork.read(kit) == OpenWork([], [], {})
        assert set(kit.skipped.values()) == {"it isn't signed by an operator"}


@pytest.mark.parametrize("role", ["hsm-administrator", "incident-commander", "operator", "owner"])
def test_not_even_an_owner_can_give_it_a_role(tmp_path, role):
    with pytest.raises(GuardError, match="daily job's key can't belong to a person"):
        Site(tmp_path).change(lambda content: with_person(content, "job", role))


def test_it_cannot_seal_the_evidence_of_a_recovery(tmp_path):
    def as_sealer(content):
        return replace(content, people=replace(content.people, sealers=(public_key("job"),)))

    with pytest.raises(GuardError, match="or seal evidence"):
        Site(tmp_path).change(as_sealer)


def test_it_is_not_among_the_approvers_of_a_run(tmp_path):
    with Site(tmp_path).open() as kit:
        register = read_trust(trust_folder(kit)).register
    known = [name for name in ("job", "olga") if register.owner_of(public_key(name).keyid)]
    assert known == ["olga"]


def test_its_role_in_the_hsm_can_grant_delete_and_download_nothing(tmp_path):
    with Site(tmp_path).open() as kit:
        actions = job_role(kit)["dataActions"]
    assert any(action.endswith("backup/start/action") for action in actions)
    forbidden = "write|delete|purge|securitydomain|restore|decrypt|unwrap|sign/"
    assert not [each for each in actions if re.search(forbidden, each)]


def test_an_inventory_that_it_signed_names_no_administrator_of_a_new_hsm(tmp_path):
    hsm = {"name": HSM, "admins": ["the-job"]}
    with Site(tmp_path).open() as kit:
        put_inventory(kit, HSM, json.dumps({"hsm": hsm}).encode(), signer("job"))
        assert "the-job" not in str(kit_inputs(kit, load_runbook(REBUILD)[0], HSM, {}))
    texts = (find_shipped(name).text.decode() for name in shipped_runbook_names())
    values = {value for text in texts for value in re.findall(r"\badmins: *(\S.*)", text)}
    assert values == {'"${inputs.admins}"'}


def test_an_acceptance_counts_only_while_its_signer_is_an_operator(tmp_path):
    site = Site(tmp_path)
    site.change(lambda content: with_person(content, "otto", "operator", "database-owner"))
    with site.open() as kit:
        for name in ("olga", "otto"):
            kit.put_record(ACCEPTED, {"key": f"by {name}"}, signer(name))
        assert sorted(OpenWork.read(kit).accepted) == ["by olga", "by otto"]
    site.change(
        lambda old: replace(old, people=change_roles(old.people, "otto", 0, drop=["operator"]))
    )
    with site.open() as kit:
        assert [*OpenWork.read(kit).accepted] == ["by olga"]
        assert kit.skipped == {}
