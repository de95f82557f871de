"""The daily check and the forecast name the instances that depend on a geo-restore."""

import pytest

from drengine.actions.daily_check.geo_restores import geo_restore_findings
from drengine.recover.whatif.forecast import _describe_unpaired

MI = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/mi"


def findings_of(redundancy: str, *, has_partner: bool):
    instance = {"id": MI, "name": "mi", "location": "westeurope", "backup_redundancy": redundancy}
    groups = [{"primary": f"{MI}-2", "secondary": MI.upper()}] if has_partner else []
    return list(geo_restore_findings({"instances": [instance], "failover_groups": groups}))


@pytest.mark.parametrize(
    ("redundancy", "has_partner", "expected"),
    [
        ("Geo", True, []),
        ("Geo", False, [("no-partner", "info")]),
        ("", False, [("no-partner", "info")]),
        ("Local", False, [("local-backups", "warn")]),
        ("Zone", True, [("local-backups", "warn")]),
    ],
)
def test_only_backups_in_one_region_are_a_finding(redundancy, has_partner, expected):
    findings = findings_of(redundancy, has_partner=has_partner)
    assert [(finding.rule, finding.severity.value) for finding in findings] == expected


@pytest.mark.parametrize(("redundancy", "wanted"), [("Local", "Geo"), ("Zone", "GeoZone")])
def test_the_remedy_keeps_zone_redundancy(redundancy, wanted):
    (finding,) = findings_of(redundancy, has_partner=False)
    assert finding.advice.endswith(f"--subscription s -n mi --backup-storage-redundancy {wanted}")


def test_the_forecast_promises_no_geo_restore_without_a_geo_backup():
    restorable, lost = _describe_unpaired(["mi-geo", "MI-local"], {"mi-local"})
    assert "mi-geo would need a geo-restore" in restorable
    assert lost.endswith("nor a geo-backup: MI-local")
