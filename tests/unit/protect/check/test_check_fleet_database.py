"""The check reports a fleet database that would be lost with the HSM. Nothing is contacted."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from drengine.estate.differences.check_snapshot import Protected, Resource
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.host.home import Home
from drengine.host.reporter import SILENT
from drengine.host.sign_in import SignIn
from drengine.protect.check import findings as fleet_database
from drengine.protect.check.drive_runbook import CheckJob

PROVIDERS = "/subscriptions/s/resourceGroups/g/providers"
SERVER = f"{PROVIDERS}/Microsoft.DBforPostgreSQL/flexibleServers/keyed"
DISKS = f"{PROVIDERS}/Microsoft.Compute/diskEncryptionSets/far"
AZURE = ".postgres.database.azure.com"
REGIONS = {"keyed": "northeurope", "far": "northeurope", "near": "westeurope"}
CASES = {
    "no fleet": ("", "", 0, ""),
    "a local store": ("postgresql://localhost/dr", "", 0, ""),
    "the job's own store": (f"postgresql://dr@far{AZURE},Keyed{AZURE}:5432/dr", "", 1, ""),
    "a private name": ("", f"keyed.privatelink{AZURE}", 1, ""),
    "the id behind an alias": ("postgresql://db.invalid/dr", SERVER, 1, ""),
    "a machine's disks": ("", DISKS, 1, ""),
    "a mistyped id": ("", f"{DISKS}x", 0, f"{DISKS}x"),
    "another kind's name": ("", f"far{AZURE}", 0, ""),
    "the same region": ("", f"near{AZURE}", 0, "westeurope"),
    "an unreadable server": ("", f"hidden{AZURE}", 0, "Reader"),
    "an alias": ("postgresql://keyed.invalid/dr", "", 0, "fleet_database"),
}


@pytest.mark.parametrize("case", CASES)
def test_its_key_is_a_finding_and_its_region_is_advice(tmp_path, monkeypatch, case):
    url, configured, findings, advice = CASES[case]
    session = AsyncMock()
    session.cloud.subscription.region_of.side_effect = lambda _, name: REGIONS.get(name, "")
    session.cloud.hsms.find.return_value = SimpleNamespace(name="hsm", location="West Europe")
    monkeypatch.setattr(fleet_database, "signed_in", lambda *_, **__: nullcontext(session))
    users = frozenset(Resource(one.lower(), "resource") for one in (SERVER, DISKS))
    found = fleet_database.with_fleet_database(
        CheckJob(Home(tmp_path, database=url), SignIn(), SILENT),
        configured,
        ReadinessCheck("", "hsm", False, 0, ()),
        Protected(users, {}, frozenset(), frozenset()),
    )
    assert [one.rule for one in found.todo] == ["fleet-database"] * findings
    assert [advice in one for one in found.known] == ([True] if advice else [])
