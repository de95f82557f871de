"""The check reports lost redundancy, and a recovery names what older backups still need."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.compared_estate import NOW_MS, inventory
from support.fake_reads import closed_hsm, context, target

from drengine.actions.consumers.unlinked_keys import describe_unlinked_keys
from drengine.actions.daily_check.redundancy import backup_identity_findings, redundancy_findings
from drengine.actions.follow_up.compare_instances import _lost_instance
from drengine.estate.consumers.geo_restore import describe_lost_instances, without_geo_backups
from drengine.estate.recovery.loss_forecast import BLOCKED, REGION_LOST, LossForecast
from drengine.recover.whatif.forecast import _row_for_failed_region

OLD, NEW = (f"https://{name}.managedhsm.azure.net/keys" for name in ("source", "target"))
INSTANCE = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/mi"


def rules_of(estate: Any) -> list[str]:
    return [finding.rule for finding in redundancy_findings(estate, NOW_MS)]


@pytest.mark.parametrize(
    ("state", "rules"),
    [("CATCH_UP", []), ("PENDING", []), ("SEEDING", []), ("SUSPENDED", ["replication"])],
)
def test_only_stopped_replication_is_a_finding(state, rules):
    estate = inventory()
    for group in estate["failover_groups"]:
        group["state"] = state

    assert rules_of(estate) == rules
    assert rules_of({**estate, "instances": []}) == []  # another team's group


def test_a_failed_second_region_is_a_finding_and_does_not_survive():
    estate = inventory()
    estate["hsm"]["region_states"] = {"swedencentral": "Failed"}
    hsm = target(regions=("swedencentral",), region_states={"swedencentral": "Failed"})

    row = _row_for_failed_region(LossForecast(REGION_LOST), hsm)

    assert rules_of(estate) == ["second-region"]
    assert row.state == BLOCKED
    assert "az keyvault region remove" in row.best_change


@pytest.mark.parametrize(
    ("attached", "is_backed_up", "arguments"),
    [
        (["/BACKUP"], False, []),
        (["/other"], True, []),
        ([], False, ["/backup"]),
        (["/other"], False, ["/backup /other"]),
    ],
)
def test_a_lost_backup_identity_is_attached_beside_the_others(attached, is_backed_up, arguments):
    estate = inventory()
    estate["hsm"]["identities"] = attached

    findings = backup_identity_findings(estate, "/backup", is_backed_up=is_backed_up)

    assert [finding.advice.partition("--mi-user-assigned ")[2] for finding in findings] == arguments


def recorded(redundancy: str) -> Any:
    keys = [{"uri": f"{OLD}/old/1"}, {"uri": f"{OLD}/tde/2"}, {"uri": ""}]
    entry = {"id": INSTANCE, "name": "mi", "protector": keys[1], "keys": keys}
    return {**entry, "backup_redundancy": redundancy}


def task_for_lost_instance(redundancy: str) -> Any:
    ctx = context(SimpleNamespace(hsm=closed_hsm))
    return _lost_instance(ctx, recorded(redundancy))


@pytest.mark.parametrize("redundancy", ["Geo", "GeoZone", ""])
def test_a_lost_instance_gets_the_command_that_plans_its_geo_restore(redundancy):
    (command,) = task_for_lost_instance(redundancy).commands

    assert command.startswith("drengine plan sqlmi-geo-restore ")
    assert f"--input source_instance={INSTANCE} --input key_hsm=target" in command


@pytest.mark.parametrize("redundancy", ["Local", "Zone"])
def test_no_geo_restore_is_advised_where_backups_never_leave_the_region(redundancy):
    change = task_for_lost_instance(redundancy)
    local_only = without_geo_backups({"instances": [recorded(redundancy)]})

    (sentence,) = describe_lost_instances("westeurope", ["mi"], local_only)

    assert change.commands == ()
    assert "geo-restore" not in change.why + sentence


@pytest.mark.parametrize("earlier_links", [(), (f"{NEW}/old/1",)])
def test_a_version_that_the_target_lacks_is_named_with_the_cause(earlier_links):
    async def versions(_: str) -> list[Any]:
        return []

    ctx = context(SimpleNamespace(hsm=lambda _: SimpleNamespace(versions=versions)))
    uris = (f"{OLD}/old/1", f"{OLD}/tde/2", f"{NEW}/tde/2", *earlier_links)
    rows = [SimpleNamespace(uri=uri) for uri in uris]
    instance: Any = SimpleNamespace(
        instance=SimpleNamespace(name="mi"), rows=rows, protector=rows[2]
    )

    unlinked, _ = asyncio.run(describe_unlinked_keys(ctx, ctx.source, [instance], []))

    assert unlinked == ["old/1 on mi (it is not in target)"]
