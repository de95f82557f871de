"""`drill --all` plays every loss, agrees with the daily check, and leaves no lab behind."""

import json
import os
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import launcher
from support.checked_estate import checked_estate
from support.schemas import fully_described

from drengine.host.home import Home
from drengine.lab import commands, estatefile
from drengine.protect.period.drills import read_drills

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1500)]

MINUTE = 60_000
NOT_BACK = ("without_key", "unknown", "written_off", "replaced")
"""The states of a consumer that is down before any geo-restore."""
CENTRAL_HSM = Path(__file__).parents[1] / "campaigns/public_estates/estates/central-hsm.yaml"
LONE_INSTANCE = """\
keys: [{name: tde}]
groups: []
standalone: [{name: sqlmi-a, location: westeurope, databases: [orders], key: tde}]
"""


def start_drill(folder, *options, variables=(), **streams):
    (folder / "tmp").mkdir(exist_ok=True)
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "TMPDIR": str(folder / "tmp")}
    return subprocess.Popen(
        launcher.command("drill", "-o", "json", *options),
        cwd=folder,
        env=environment | {"DRENGINE_HOME": str(folder / "home"), **dict(variables)},
        stdout=subprocess.PIPE,
        text=True,
        **streams,
    )


def drill(folder, *options, variables=()):
    with start_drill(folder, *options, variables=variables) as process:
        result = json.loads(process.stdout.read())
    assert process.returncode == result["exit_code"]
    return result


def list_labs(folder):
    return list((folder / "tmp").glob("drengine-drill-*"))


def test_each_loss_is_played_with_the_option_of_recover_and_through_a_geo_restore(tmp_path):
    (tmp_path / "estate.yaml").write_text(LONE_INSTANCE)
    result = drill(tmp_path, "--all", "--estate", "estate.yaml", "--out", "out")

    fully_described("drill", result)
    assert {row["loss"]: (row["runbooks"], row["failures"]) for row in result["rows"]} == {
        "deleted": (["mhsm-recover-deleted"], []),
        "purged": (["mhsm-full-recovery"], []),
        "region lost": (["mhsm-region-failover", "sqlmi-geo-restore"], []),
        "role removed": (["tde-inaccessible-triage"], []),
    }
    assert {"name": "sqlmi-a", "state": "replaced"} in result["rows"][2]["consumers"]
    assert result["exit_code"] == 0
    assert all(Path(row["report"]).exists() for row in result["rows"])
    assert list_labs(tmp_path) == []
    stored, _ = read_drills(Home(tmp_path / "home"))
    assert {row.subject: (row.recovery_time.actual_ms, row.has_failed) for row in stored} == {
        row["loss"]: (row["recovered_after_ms"], False) for row in result["rows"]
    }


@pytest.mark.long
def test_ctrl_c_ends_every_row_and_removes_its_lab(tmp_path):
    with start_drill(tmp_path, "--all", stderr=subprocess.PIPE) as process:
        next(line for line in process.stderr if "comparing" in line)
        assert list_labs(tmp_path)
        process.send_signal(signal.SIGINT)
        process.communicate()
    assert (process.returncode, list_labs(tmp_path)) == (130, [])


@contextmanager
def real_estate(folder, file):
    """Yield a lab that stands for the company's Azure, with a kit and a whole team."""
    lab = folder / "azure"
    status = commands.up_from_file(lab, file, speed=300, ends_with_caller=True)
    try:
        with checked_estate(lab, status, folder / "kit") as estate:
            estate.enroll_custodians()
            estate.kit.sign_config(operator_id=status["object_id"])
            yield estate
    finally:
        commands.down(lab)


def drill_after_check(folder, estate, *options):
    """Drill by the clock of the lab in which the check ran. That lab has ended."""
    names = ("DRENGINE_CONFIG", "DRENGINE_HOME", "DRENGINE_LAB")
    return drill(folder, *options, variables={name: estate.environment[name] for name in names})


@pytest.mark.long
def test_on_the_landing_zone_each_row_agrees_with_the_daily_check(tmp_path):
    with real_estate(tmp_path, estatefile.find("landing-zone")) as estate:
        forecasts = estate.check()["what_if"]["losses"]
    result = drill_after_check(tmp_path, estate, "--all")
    print(json.dumps(result, indent=1))

    for forecast, row in zip(forecasts, result["rows"][:3], strict=True):
        assert (row["loss"], row["runbooks"][0]) == (forecast["loss"], forecast["way"])
        assert row["keys_back_ms"] == pytest.approx(
            forecast["keys_back_ms"], rel=0.1, abs=2 * MINUTE
        )
        states = {consumer["name"]: consumer["state"] for consumer in row["consumers"]}
        not_back = {name for name, state in states.items() if state in NOT_BACK}
        certain = (*forecast["left_behind"], *forecast["without_partner"])
        expected = {label.split()[0] for label in certain}
        possible = {label.split()[0] for label in forecast["may_be_left"]}
        assert expected <= not_back <= expected | possible


@pytest.mark.long
def test_a_drill_fails_if_the_operator_may_not_switch_the_consumers(tmp_path):
    with real_estate(tmp_path, CENTRAL_HSM) as estate:
        estate.check()
    result = drill_after_check(tmp_path, estate, "--recover-only")
    print(json.dumps(result["shortfalls"], indent=1))
    blockers = [row["text"] for row in result["shortfalls"] if row["kind"] == "blocker"]
    assert result["exit_code"] == 10
    assert "shop" in " ".join(blockers)
