"""What `plan` and `inventory` print stays readable, however large the estate is."""

import pytest

from drengine.cli.evidence.inventory import format_counts
from drengine.cli.evidence.verify import print_first_runs
from drengine.cli.runs.write_plan import format_fan_out, format_locks

NAMES = [f"sqlmi-{number:03}" for number in range(300)]


def test_a_plan_names_the_first_of_many_instances_that_it_locks() -> None:
    targets = [f"/subscriptions/s/resourcegroups/g/managedinstances/{name}" for name in NAMES]
    told = format_locks(["hsm:contoso-dr", *targets])
    assert told.startswith("contoso-dr, sqlmi-000, ")
    assert told.endswith("sqlmi-008 and 291 more: no other run can change them until this one ends")
    assert format_locks([]) == "nothing"


def test_a_plan_names_the_first_of_many_child_runs() -> None:
    facts = {"step": "groups", "runbook": "each", "parallel": 4, "stop_after_failures": 1}
    told = format_fan_out({**facts, "items": NAMES})
    assert "sqlmi-009 and 290 more; 4 at once" in told
    assert "for no item;" in format_fan_out({**facts, "items": []})


def test_an_inventory_tells_keys_from_their_versions() -> None:
    told = format_counts({"keys": 300, "key_versions": 440, "canaries": 1, "backups": 1})
    assert told == "300 keys, 440 key versions, 1 canary, 1 backup"


def test_verify_has_a_line_for_each_of_the_first_runs(capsys: pytest.CaptureFixture[str]) -> None:
    print_first_runs(NAMES, "the last records of", "facts.json has them")
    *first, last = capsys.readouterr().out.splitlines()
    assert first == [f"  {name}" for name in NAMES[:10]]
    assert last == "  the last records of 290 more runs: facts.json has them"
