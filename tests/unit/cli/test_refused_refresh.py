"""A refresh that a standing approval could not pass says what to do about it."""

from types import SimpleNamespace
from typing import Any

import pytest

from drengine.runs.status.next_commands import _commands_after_refusal


@pytest.mark.parametrize(
    ("severity", "told"),
    [
        ("block", "# not now, even with an approval. Plan again an hour later."),
        ("warn", "# then run it without --standing"),
        ("ok", "approval standing one two --until DATE --role security-officer"),
    ],
)
def test_the_next_command_fits_the_reason(severity, told):
    assert told in advice_after("mhsm-standby-refresh", "approve-refresh", severity)


def test_a_copy_of_the_refresh_is_named_in_the_next_command():
    assert "drengine plan ours.yaml --class" in advice_after("ours", "agree", "warn")
    assert "standing one two --runbook ours.yaml " in advice_after("ours", "agree", "ok")


def advice_after(runbook, gate, severity):
    asked, inputs = ("r-1", gate), {"source_hsm": "one", "target_hsm": "two"}
    actions = {"overwrite": "standby.refresh"}
    first_record = {"runbook": {"name": runbook}, "inputs": inputs, "actions": actions}
    findings = [{"severity": severity, "advice": "Plan again an hour later."}]
    view: Any = SimpleNamespace(
        root_run="r-1",
        root=SimpleNamespace(first_record=first_record, run_class="incident"),
        uncounted={asked: "it does not count"},
        requests={asked: {"findings": findings, "roles": ["security-officer"]}},
    )
    (line,) = _commands_after_refusal(view)
    return str(line)
