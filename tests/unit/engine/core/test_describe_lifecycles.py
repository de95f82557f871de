"""The lifecycles as JSON and as text."""

from drengine.engine.core.describe_lifecycles import lifecycle_lines, lifecycles
from drengine.engine.state.run import RunStatus, StepStatus


def test_every_status_is_described_and_only_those_of_an_ended_run_are_final():
    run, step = lifecycles()["run"], lifecycles()["step"]
    assert [each["name"] for each in run["statuses"]] == list(RunStatus)
    assert [each["name"] for each in step["statuses"]] == list(StepStatus)
    final = [each["name"] for each in run["statuses"] + step["statuses"] if each["final"]]
    assert final == ["cancelled", "finished", "rolled back"]
    assert (run["initial"], step["initial"]) == ("running", "pending")


def test_a_transition_names_its_record_and_its_condition():
    reopened = {"record": "run.opened", "from": "stopped", "to": "paused", "if": "paused"}
    assert reopened in lifecycles()["run"]["transitions"]
    sent = {"record": "intent", "from": "cleared", "to": "sending", "if": None}
    assert sent in lifecycles()["step"]["transitions"]


def test_the_text_lists_under_a_status_the_records_that_lead_out_of_it():
    lines = [" ".join(line.split()) for line in lifecycle_lines()]
    at = next(index for index, line in enumerate(lines) if line.startswith("sending:"))
    assert lines[at + 1 : at + 5] == [
        "-> running answer.operation",
        "-> verifying answer.done",
        "-> failed answer.refused",
        "-> in doubt answer.lost",
    ]
    assert lines[-2:] == ["from any status except sending", "-> pending generation.ended"]
