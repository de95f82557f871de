"""A key that ends soon is told with what its end means for whoever uses it."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context

from drengine.actions.daily_check import readiness

NOW_MS = 1_795_000_000_000
SOON = {"exp": NOW_MS // 1000 + 3600, "enabled": True, "created": 1}
KEYS = [{"name": name, "version": "1", **SOON} for name in ("protector", "archive")]
PROTECTOR = {
    "id": "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/mi",
    "name": "mi",
    "protector": {"uri": "https://source.managedhsm.azure.net/keys/protector/1"},
}


@pytest.mark.parametrize("version", ["/1", ""])
def test_only_a_protector_takes_databases_down_with_it(version):
    uri = PROTECTOR["protector"]["uri"].removesuffix("/1") + version
    instance = PROTECTOR | {"protector": {"uri": uri}}
    disabled = {"name": "protector", "version": "2", "enabled": False, "created": 2}
    found = readiness.expiry_findings(
        context(
            None,
            inventory={"keys": [*KEYS, disabled], "instances": [instance]},
            inputs={"warn_before": 86_400_000, "expires": []},
            now_ms=NOW_MS,
        )
    )
    advice = {one.message.split()[1]: one.advice for one in found}
    assert "The databases of mi need the version protector/1" in advice["protector"]
    assert "then it still decrypts and verifies" in advice["archive"]


def test_only_a_gap_from_a_passing_fault_says_to_repeat_the_check():
    inventory = {"gaps": ["a: 500", "b: 404"], "principal_gaps": [], "passing_gaps": ["a: 500"]}
    findings = readiness._gap_findings(context(None, inventory=inventory))
    assert ["repeat the check" in finding.advice for finding in findings] == [True, False]


def test_thousands_of_keys_that_end_together_fit_into_one_record():
    many = [{"name": f"key-{n}", "version": "1", **SOON} for n in range(5_000)]
    found = list(
        readiness.expiry_findings(
            context(
                None,
                inventory={"keys": [*many, *KEYS], "instances": [PROTECTOR]},
                inputs={"warn_before": 86_400_000, "expires": ["client secret=2026-11-19"]},
                now_ms=NOW_MS,
            )
        )
    )
    assert {"secret", "protector"} <= {one.message.split()[1] for one in found[:-1]}
    assert found[-1].message.startswith("4953 more have expired or expire soon: key-48, ")
    assert len(found) == 51


def test_gaps_are_information_and_hundreds_of_them_fit_into_one_record():
    gaps = [f"principal {number} may use all keys" for number in range(300)]
    found = list(readiness._gap_findings(context(None, inventory={"gaps": gaps})))
    assert {str(one.severity) for one in found} == {"info"}
    assert [one.message for one in found[:-1]] == gaps[:50]
    assert "250" in found[-1].message


def test_gaps_that_are_only_counted_are_another_finding_if_they_are_other_gaps():
    def last_finding(hidden: str) -> str:
        gaps = [*(f"listing {number} failed" for number in range(50)), hidden]
        return list(readiness._gap_findings(context(None, inventory={"gaps": gaps})))[-1].message

    assert last_finding("listing a failed") == last_finding("listing a failed")
    assert last_finding("listing a failed") != last_finding("listing b failed")


def test_the_check_can_read_every_fact_of_the_rules_that_it_borrows():
    rules = (*readiness._STORAGE_RULES, *readiness._INSTANCE_RULES, "LOCKOUT")
    needs = {need for rule in rules for need in readiness.RULES[rule].needs}
    assert needs - readiness._FACTS.keys() == set()


OLD_URI = "https://source.managedhsm.azure.net/keys/Archive/1"


@pytest.mark.parametrize(
    ("users", "is_linked"),
    [
        ({"instances": [{**PROTECTOR, "keys": [{"uri": OLD_URI}]}]}, True),
        ({"consumers": [{"key_uri": OLD_URI}]}, True),
        ({"consumers": [{"key_uri": "", "linked": [OLD_URI]}]}, True),
        ({"sql_servers": [{"keys": ["archive/1"]}]}, True),
        ({}, False),
    ],
)
def test_a_rotated_version_gets_a_warning_while_a_consumer_links_it(users, is_linked):
    newest = {"name": "archive", "version": "2", "enabled": True, "created": 2}
    ctx = context(
        None,
        inventory={"keys": [KEYS[1], newest], "instances": [], **users},
        inputs={"warn_before": 86_400_000, "expires": []},
        now_ms=NOW_MS,
    )
    expected = ["the linked key version archive/1 expires on 2026-11-18"] if is_linked else []
    assert [finding.message for finding in readiness.expiry_findings(ctx)] == expected


@pytest.mark.parametrize(("taken_ms", "warnings"), [(0, 1), (NOW_MS, 0)])
async def test_a_condition_on_the_backup_role_is_reported_unless_a_backup_has_passed_it(
    taken_ms, warnings
):
    subscription = SimpleNamespace(
        storage_account=AsyncMock(return_value=None),
        principal_of=AsyncMock(return_value="p"),
        may_write_blobs=AsyncMock(return_value=None),
    )
    group = "/subscriptions/22222222-2222-4222-8222-222222222222/resourceGroups/rg"
    identity = f"{group}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/backup"
    ctx = context(
        SimpleNamespace(subscription=subscription),
        inputs={"storage_identity": identity},
        outputs={"backup": {"taken_ms": taken_ms}},
    )
    found = await readiness._check_rule(ctx, readiness.RULES["storage-identity"], may_be_lost=False)
    assert [one.message.endswith("has a condition") for one in found] == [True] * warnings
