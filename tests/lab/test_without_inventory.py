"""Security domain, quorum and backup are enough to recover an HSM, as in Azure's own procedure."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path

import pytest

from drengine.drills import drill
from drengine.drills.situations import FULL_RECOVERY, SITUATIONS, Situation
from drengine.evidence.report import pdf


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_an_hsm_is_recovered_without_an_inventory_and_people_are_told_what_is_not_compared(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pdf, "why_no_pdf", lambda: "nobody reads this one")

    def without(values):
        return {name: value for name, value in values.items() if name != "inventory"}

    monkeypatch.setitem(
        SITUATIONS, FULL_RECOVERY, Situation("", "purge", "is purged", inputs=without)
    )
    watching = drill.DrillDisplay(print, lambda *_: contextlib.nullcontext(lambda *_: None))
    ended = drill.run_drill(drill.DrillRequest(tmp_path / "evidence"), watching)
    assert (ended.exit_code, ended.verdict, ended.problems) == (0, "recovered", ())
    facts = json.loads((ended.evidence / "facts.json").read_bytes())
    assert {row["status"] for row in facts["databases"]} == {"Online"}
    gate = next(gate for gate in facts["gates"] if gate["step"] == "declare")
    (told,) = [found for found in gate["findings"] if found["rule"] == "compared"]
    assert "role assignments" in told["message"]
    steps = {step["id"]: step["status"] for step in facts["runs"][0]["steps"]}
    assert steps["closing-backup"] == steps["closing-inventory"] == "succeeded"
    assert not any("could not" in work for work in ended.work_left)
