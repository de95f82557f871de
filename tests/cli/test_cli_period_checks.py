"""Without a kit, the report of a period reads the daily checks from the state directory."""

import json

import pytest

from drengine.common.times import DAY_MS, utc_text
from drengine.engine.state.records import RecordType as R

NO_LOCK = {"rule": "lock", "severity": "warn", "message": "the account has no lock", "advice": ""}


@pytest.fixture
def check(story):
    """Return a function that tells a check of some days ago, and returns its day."""

    def tell(days_ago, *findings, hsm="contoso-hsm", has_backup=True):
        steps = ("backup", "list")
        told = story(
            f"r-{days_ago:012}",
            run_class="routine",
            ago_ms=days_ago * DAY_MS,
            steps=steps,
            actions={"backup": "readiness.check", "list": "readiness.inventory"},
            runbook={"name": "mhsm-backup-readiness"},
            inputs={"source_hsm": hsm},
        )
        backup = {"folder": "mhsm-1", "taken_ms": told.now_ms} if has_backup else {}
        outputs = {"backup": backup, "list": {"sha256": told.store.put_object(b"{}\n")}}
        told.tell((R.RUN_OPENED, {"owner": "x", "token": 1}))
        for step in steps:
            told.tell(
                (R.STEP_BEGUN, {"step": step, "attempt": 1}),
                (R.GUARDS_HELD, {"step": step, "findings": []}),
                (R.ANSWER_DONE, {"step": step, "outputs": outputs[step]}),
                (R.STEP_SUCCEEDED, {"step": step, "outputs": outputs[step], "findings": findings}),
            )
        told.tell((R.RUN_FINISHED, {}))
        return utc_text(told.now_ms)[:10]

    return tell


def test_only_the_estates_backups_count_and_another_hsm_ends_no_finding(check, command):
    first = check(6, NO_LOCK)
    check(5, NO_LOCK, has_backup=False)
    check(4, hsm="another-hsm")
    last = check(3, NO_LOCK)
    ended = command("report", "--period", f"{first}..{last}", "-o", "json")
    checks = json.loads(ended.out)["checks"]
    assert checks["days"] == ["backup taken", "checked, no backup", "no record", "backup taken"]
    assert (checks["hsms"], checks["other_hsms"]) == (["contoso-hsm"], ["another-hsm"])
    assert [row["ended_ms"] for row in checks["findings"] if row["rule"] == "lock"] == [None]
