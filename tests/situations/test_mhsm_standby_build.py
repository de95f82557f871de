"""A living HSM gets a standby that holds its keys; no protector changes, and no half one stays."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from support.lab_keys import stop_instance

from drengine.drills.situations import SITUATIONS
from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

RUNBOOK = "mhsm-standby-build"


def journals(result: Any) -> str:
    return "".join(path.read_text() for path in (result.evidence / "journals").iterdir())


def with_inputs(monkeypatch: Any, **changes: str) -> None:
    """Let the drill's plan have other inputs."""
    situation = SITUATIONS[RUNBOOK]

    def inputs(values: Any) -> dict[str, Any]:
        return {**situation.inputs(values), **changes}

    monkeypatch.setitem(SITUATIONS, RUNBOOK, replace(situation, inputs=inputs))


def test_the_standby_has_every_key_and_each_instance_has_them_linked(hold):
    result, sent = hold(RUNBOOK)
    assert (result.exit_code, result.verdict, result.problems) == (0, "finished", ())
    assert [sent.count(one) for one in ("hsm.create", "hsm.restore", "sql.key.link")] == [1, 1, 7]
    assert not {"sql.protector.set", "hsm.delete"} & set(sent)
    assert "has the keys of contoso--hsm as of 20" in journals(result)


@pytest.mark.long
def test_a_stopped_instance_is_named_and_the_standby_marked_all_the_same(hold):
    result, sent = hold(RUNBOOK, lambda lab: stop_instance(lab, "sqlmi-c"))
    assert (result.exit_code, result.verdict) == (0, "finished")
    assert sent.count("sql.key.link") == 6
    assert "contoso--hsm-standby is marked as ready" in journals(result)
    assert any("sqlmi-c is stopped, so no key was linked" in work for work in result.work_left)


def test_a_standby_against_the_loss_of_a_region_is_never_in_that_region(hold, monkeypatch):
    with_inputs(monkeypatch, location="westeurope")
    result, sent = hold(RUNBOOK)
    reasons = " ".join(result.reasons)
    assert "contoso--hsm and its standby are both in westeurope, and are lost with it" in reasons
    assert "hsm.create" not in sent


@pytest.mark.situations
def test_disks_that_take_only_an_hsm_of_their_region_are_named(hold, monkeypatch):
    estate = SITUATIONS["consumers-repoint"].estate
    monkeypatch.setitem(SITUATIONS, RUNBOOK, replace(SITUATIONS[RUNBOOK], estate=estate))
    with_inputs(monkeypatch, location="northeurope")
    result, _ = hold(RUNBOOK)
    assert "disks-apps (disk encryption sets), disks-domain-controllers" in journals(result)


@pytest.mark.situations
def test_a_lost_answer_to_the_restore_is_looked_after_and_the_request_not_repeated(hold):
    def lose_the_answer(lab: Path) -> None:
        commands.add_fault(lab, kind="reset-after", method="PUT", path="/restore.*")

    result, sent = hold(RUNBOOK, lose_the_answer)
    assert (result.exit_code, result.verdict, result.problems) == (0, "finished", ())
    assert sent.count("hsm.restore") == 1
