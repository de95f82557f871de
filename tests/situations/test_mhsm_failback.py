"""Keys and databases return to the old region; a key that only one HSM has is never lost unseen."""

import json
import time
from dataclasses import replace
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
from support.lab_keys import make_key
from support.landing_zone import keep_only_instances

from drengine.drills.situations import SITUATIONS, Scene
from drengine.lab import commands, estatefile

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

RUNBOOK = "mhsm-failback"
ORIGINAL, PRESENT = "contoso--hsm", "contoso--hsm-dr"


def journals(result: Any) -> str:
    return "".join(path.read_text() for path in (result.evidence / "journals").iterdir())


def test_the_original_hsm_gets_the_keys_made_since_and_the_databases_return(hold):
    result, sent = hold(RUNBOOK)
    assert (result.exit_code, result.verdict, result.problems) == (0, "recovered", ())
    assert sent.count("hsm.restore") == 1
    assert sent.count("sql.group.failover") == 1
    assert not {"hsm.create", "hsm.delete"} & set(sent)
    facts = json.loads((result.evidence / "facts.json").read_bytes())
    assert {row["status"] for row in facts["databases"]} == {"Online"}
    assert "contoso--hsm has all 6 key versions of contoso--hsm-dr" in journals(result)
    assert "contoso-fog: the primary is in westeurope" in journals(result)
    assert any(f"az keyvault delete --hsm-name {PRESENT}" in work for work in result.work_left)


@pytest.mark.situations
@pytest.mark.parametrize("policy", [False, True], ids=["no policy", "purge protection is required"])
def test_where_the_original_is_gone_a_new_hsm_takes_its_place_and_name(hold, monkeypatch, policy):
    situation = SITUATIONS[RUNBOOK]

    def gone(scene: Scene) -> Any:
        assert situation.prepare
        values = situation.prepare(scene)
        commands.disaster(scene.home, "purge")
        return values

    monkeypatch.setitem(SITUATIONS, RUNBOOK, replace(situation, prepare=gone))
    result, sent = hold(RUNBOOK, policy_denies_purgeable_hsms=policy)
    assert (result.exit_code, result.verdict, result.problems) == (0, "recovered", ())
    assert [sent.count(one) for one in ("hsm.create", "hsm.restore")] == [1, 1]
    assert "contoso--hsm has all 6 key versions of contoso--hsm-dr" in journals(result)


@pytest.mark.situations
def test_a_new_hsm_in_a_landing_zone_is_private_from_the_start(hold, monkeypatch):
    situation, zone = SITUATIONS[RUNBOOK], estatefile.read(estatefile.find("landing-zone"))

    def gone(scene: Scene) -> Any:
        assert situation.prepare
        values = situation.prepare(scene)
        commands.disaster(scene.home, "purge")
        return values

    estate = keep_only_instances(zone.spec)
    monkeypatch.setitem(SITUATIONS, RUNBOOK, replace(situation, prepare=gone, estate=estate))
    result, sent = hold(RUNBOOK, **zone.settings)
    assert (result.exit_code, result.verdict, result.problems) == (0, "recovered", ())
    assert [sent.count(one) for one in ("hsm.create", "hsm.open-with-keys")] == [1, 0]
    assert not [work for work in result.work_left if "private-endpoint" in work]


def test_a_key_that_only_the_original_has_stops_the_run_before_anything_is_changed(hold):
    result, sent = hold(RUNBOOK, lambda lab: make_key(lab, ORIGINAL, "late"))
    reasons = " ".join(result.reasons)
    assert "the restore would destroy 1 key version that only contoso--hsm has: late/" in reasons
    assert "az keyvault key backup --hsm-name contoso--hsm -n late" in journals(result)
    assert not {"hsm.update", "hsm.restore"} & set(sent)


@pytest.mark.situations
def test_a_key_that_is_made_behind_the_backup_stops_the_run_before_an_instance_is_switched(hold):
    def watch(lab: Path) -> None:
        until = time.monotonic() + 200
        while not any(row["effect"] == "hsm.restore" for row in commands.log(lab)):
            assert time.monotonic() < until
            time.sleep(0.1)
        make_key(lab, PRESENT, "late")

    def meanwhile(lab: Path) -> None:
        Thread(target=watch, args=(lab,), daemon=True).start()

    result, sent = hold(RUNBOOK, meanwhile)
    assert "contoso--hsm lacks 1 key version that contoso--hsm-dr has: late/" in " ".join(
        result.reasons
    )
    assert "sql.protector.set" not in sent


@pytest.mark.situations
def test_a_lost_answer_to_the_restore_is_looked_after_and_the_request_not_repeated(hold):
    def lose_the_answer(lab: Path) -> None:
        commands.add_fault(lab, kind="reset-after", method="PUT", path="/restore.*")

    result, sent = hold(RUNBOOK, lose_the_answer)
    assert (result.exit_code, result.verdict, result.problems) == (0, "recovered", ())
    assert sent.count("hsm.restore") == 1
    assert "its keys were others before, and are those of the inventory now" in journals(result)
