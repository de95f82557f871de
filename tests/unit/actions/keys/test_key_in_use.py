"""No key is disabled, deleted or restored over while a consumer or a backup needs it."""

import asyncio
import base64
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest
from support.fake_reads import context
from support.key_estate import NEW, OLD, Estate, Keys, consumer, kid, version

from drengine.actions.action import Absent
from drengine.actions.keys.database_backups import NEEDED_TAG, OF_TAG, OTHERS, UseRecord
from drengine.actions.keys.plan_retirement import discover_retiring, find_consumers_without_key
from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError, GuardError
from drengine.common.times import instant_ms, utc_ms
from drengine.engine.state.operations import OperationState, OperationStatus
from drengine.engine.state.run import WORK_LEFT, StepState
from drengine.estate.azure_resources import (
    Database,
    FailoverGroup,
    Instance,
    KeptBackup,
    Permission,
)
from drengine.estate.consumers.kinds import DISK_SET, SQL_SERVER, STORAGE_ACCOUNT
from drengine.estate.hsm.standby import Standby
from drengine.estate.signed_estate import SignedEstate
from drengine.runbook.types.findings import Findings, all_hold

FORBIDDEN = AzureError("forbidden", status=403, service_code="AuthorizationFailed")
TEN_YEARS = KeptBackup("sales", "2026-06-01T00:00:00Z", "2036-06-01T00:00:00Z")


def keys() -> Keys:
    return Keys(version(f"tde/{OLD}"), version(f"tde/{NEW}", "2026-10-01"), version("other/1"))


def planned(estate: Estate, *versions: str, day: str = "2026-11-10", **inputs: Any) -> Any:
    """Return the context of a step of a retirement that was planned now."""
    values = {"hsm": "target", "key": "tde", "versions": versions or ["all"]}
    values["replaced"] = inputs.get("compromised", False)
    ctx = context(estate, values=values, inputs=inputs, now_ms=instant_ms(f"{day}T00:00:00Z"))
    return replace(ctx, plan={"retiring": asyncio.run(discover_retiring(ctx))})


def fact(ctx: Any, name: str) -> Any:
    return asyncio.run(REGISTRY.observers[name](ctx))


def judged(ctx: Any, name: str) -> Findings:
    rule = REGISTRY.rules[name]
    return rule.check({need: fact(ctx, need) for need in rule.needs}, ctx)


def blocked(ctx: Any, name: str) -> str:
    return " ".join(one.message for one in judged(ctx, name) if not one.holds)


def perform(ctx: Any, name: str) -> Any:
    action = REGISTRY.actions[name]
    ctx = replace(ctx, before=asyncio.run(action.before(ctx)))
    asyncio.run(action.start(ctx))
    return asyncio.run(action.verify(ctx))


FOLLOWS = consumer(STORAGE_ACCOUNT, "user", kid("tde"), used_uri=kid(f"tde/{OLD}"))


@pytest.mark.parametrize(
    ("user", "retired", "blocks"),
    [
        (consumer(DISK_SET, "user", kid(f"tde/{OLD}")), OLD, True),
        (consumer(DISK_SET, "user", kid(f"tde/{NEW}")), OLD, False),
        (consumer(DISK_SET, "user", kid("other/1")), "all", False),
        (FOLLOWS, OLD, True),
        (FOLLOWS, NEW, True),
        (replace(FOLLOWS, used_uri=kid(f"tde/{NEW}")), OLD, False),
        (consumer(SQL_SERVER, "user", kid("other/1"), linked=(kid(f"tde/{OLD}"),)), OLD, True),
        (
            consumer(
                "microsoft.eventhub/namespaces", "user", "https://target.managedhsm.azure.net"
            ),
            OLD,
            True,
        ),
    ],
)
def test_a_consumer_that_needs_a_version_blocks_its_retirement_by_name(user, retired, blocks):
    estate = Estate(target=keys())
    estate.others = [user]
    assert ("user" in blocked(planned(estate, retired), "key-unused")) is blocks


def test_the_protector_of_an_instance_in_another_subscription_is_not_retired():
    estate = Estate(target=keys())
    estate.links["mi-far"] = [kid(f"tde/{OLD}")]
    assert "mi-far" in blocked(planned(estate, OLD), "key-unused")


def test_each_unknown_principal_of_the_key_is_a_fact_of_the_gate_and_a_warning():
    estate = Estate(target=keys())
    ctx, hsm = planned(estate), estate.data["target"]
    hsm.allow("of-another-key", "/keys/other")
    assert fact(ctx, "key-gaps") == {"gaps": []}
    hsm.allow("one")
    hsm.allow("two", "/keys/tde")
    assert len(fact(ctx, "key-gaps")["gaps"]) == 2
    assert [one.severity for one in judged(ctx, "other-users")] == ["warn", "warn"]


@pytest.mark.parametrize(
    ("scope", "blocks"), [("/keys", True), ("/keys/tde", True), ("/keys/other", False)]
)
def test_a_signed_application_is_no_gap_and_blocks_the_keys_that_it_may_use(scope, blocks):
    estate = Estate(target=keys())
    estate.data["target"].allow("abc", scope)
    ctx = replace(planned(estate, OLD), signed=SignedEstate("kit", 1, (), {"signer": "ABC"}))
    assert fact(ctx, "key-gaps") == {"gaps": []}
    assert ("signer" in blocked(ctx, "key-unused")) is blocks


@pytest.mark.parametrize(
    ("listed", "blocks"), [(f"tde/{OLD}", True), (f"tde/{NEW}", True), ("tde", True), ("b", False)]
)
def test_a_named_sql_server_blocks_its_listed_keys_and_is_a_gap_for_others_it_may_use(
    listed, blocks
):
    estate = Estate(target=keys())
    estate.data["target"].allow("abc", "/keys")
    server = {"instance": "SQL01", "keys": [listed], "principal": "abc"}
    ctx = replace(planned(estate, OLD), signed=SignedEstate("kit", 1, sql_servers=[server]))
    assert ("SQL Server SQL01" in blocked(ctx, "key-unused")) is blocks
    assert ["SQL01" in gap for gap in fact(ctx, "key-gaps")["gaps"]] == ([] if blocks else [True])


def test_an_instance_of_the_plan_that_cannot_be_read_is_no_gap_that_could_be_accepted():
    estate = Estate(target=keys())
    estate.links["mi"] = [kid(f"tde/{NEW}"), kid(f"tde/{OLD}")]
    ctx = planned(estate, OLD)
    estate.unreadable["mi"] = AzureError("forbidden", status=403)
    with pytest.raises(AzureError, match="forbidden"):
        judged(ctx, "key-unused")


def test_the_watch_notices_servers_and_users_that_the_plan_did_not_know():
    estate = Estate(target=keys())
    estate.others = [consumer(SQL_SERVER, "shop", kid("other/1"))]
    ctx = planned(estate)
    assert asyncio.run(find_consumers_without_key(ctx)).lost == []
    estate.links["mi-late"] = [kid(f"tde/{OLD}")]
    estate.others.append(consumer(DISK_SET, "late", kid(f"tde/{OLD}")))
    estate.sick = dict.fromkeys(("shop", "mi-late"), [Database("db", "Inaccessible")])  # noqa: RUF024
    lost = asyncio.run(find_consumers_without_key(ctx)).lost
    assert lost == ["mi-late/db", "shop/db", "disk encryption set late"]


@pytest.mark.parametrize(
    ("delete", "minutes", "is_over"), [(False, 1, True), (True, 19, False), (True, 20, True)]
)
def test_a_short_watch_before_a_deletion_lasts_until_the_activity_log_has_caught_up(
    delete: bool, minutes: int, is_over: bool
):
    estate = Estate(target=keys())
    estate.links["mi"] = [kid(f"tde/{OLD}")]
    ctx = planned(estate, delete=delete)
    outputs = {ctx.step: {"since": ctx.now_ms - minutes * 60_000}}
    watched = replace(ctx, values={"watch_ms": 60_000}, outputs=outputs)
    verified = asyncio.run(REGISTRY.actions["key.watch"].verify(watched))
    assert all_hold(verified.findings) is is_over


def test_a_server_whose_databases_cannot_be_listed_is_a_gap_and_is_not_reported_as_healthy():
    estate = Estate(target=keys())
    estate.others = [consumer(SQL_SERVER, "shop", kid("other/1"))]
    estate.consumers.databases = AsyncMock(side_effect=FORBIDDEN)
    ctx = planned(estate)
    gap = "forbidden; that needs the role Reader on /subscriptions/apps/shop"
    assert fact(ctx, "key-gaps") == {"gaps": [gap]}
    (finding,) = perform(replace(ctx, values={"watch_ms": 0}), "key.watch").findings
    assert (finding.severity, finding.message) == (
        "warn",
        f"no database that could be read missed the key; not checked: {gap}",
    )


def test_a_failover_partner_that_no_list_shows_is_a_gap_of_the_keys_that_its_member_links():
    estate = Estate(target=keys())
    estate.links["mi"] = [kid("other/1"), kid(f"tde/{OLD}")]
    member, partner = "/subscriptions/apps/resourceGroups/rg/mi/mi", "/subscriptions/far/mi/hidden"
    group = FailoverGroup("f", "f", "rg", "r", "Secondary", "", partner, member)
    with patch.object(estate, "failover_groups", AsyncMock(return_value=[group])):
        (gap,) = fact(planned(estate), "key-gaps")["gaps"]
        assert gap == (
            "mi may need the key tde for its failover partner, which can't be read; that needs"
            f" the role Reader on {partner}"
        )
        estate.links["mi"] = [kid("other/1")]
        assert fact(planned(estate), "key-gaps")["gaps"] == []


def after_first_run(*backups: KeptBackup) -> Estate:
    """Return an estate whose key `tde` was a protector, and was recorded and unlinked by a run."""
    estate = Estate(target=Keys(version(f"tde/{OLD}", tags={"team": "db"}), version("other/1")))
    estate.links["mi"], estate.kept = [kid("other/1"), kid(f"tde/{OLD}")], list(backups)
    ctx = planned(estate)
    assert all_hold(perform(ctx, "key.record_use").findings)
    assert type(asyncio.run(REGISTRY.actions["key.record_use"].probe(ctx))).__name__ == "Present"
    perform(ctx, "key.unlink")
    return estate


def test_the_key_says_whose_protector_it_was_and_until_when_and_keeps_its_other_tags():
    tags = after_first_run(TEN_YEARS).data["target"].there[0].tags
    assert (tags[OF_TAG], tags[NEEDED_TAG], tags["team"]) == ("mi", TEN_YEARS.until, "db")


def test_backups_protect_a_key_whose_instance_has_no_other_key_of_the_hsm_without_any_tag():
    estate = Estate(target=Keys(version(f"tde/{OLD}")))
    estate.links["mi"] = ["https://vault.vault.azure.net/keys/k/1", kid(f"tde/{OLD}")]
    estate.kept = [TEN_YEARS]
    ctx = planned(estate)
    perform(ctx, "key.unlink")
    assert TEN_YEARS.until in blocked(ctx, "backups-expired")


def test_a_second_plan_refuses_the_deletion_as_the_first_did_whatever_it_abandons():
    ctx = planned(after_first_run(TEN_YEARS), day="2026-11-11", abandon_backups=["mi"])
    assert "mi/sales" in blocked(ctx, "backups-expired")


def test_a_second_plan_deletes_the_key_once_its_backups_are_gone():
    estate = after_first_run(TEN_YEARS)
    estate.kept = [KeptBackup("sales", "2026-12-01T00:00:00Z", "2036-12-01T00:00:00Z")]
    assert not blocked(planned(estate, day="2026-12-10"), "backups-expired")


@pytest.mark.parametrize(
    ("day", "abandoned", "blocks"),
    [("2027-01-01", [], True), ("2027-01-01", ["MI"], False), ("2036-06-02", [], False)],
)
def test_the_recorded_date_protects_the_backups_of_a_deleted_instance(day, abandoned, blocks):
    estate = after_first_run(TEN_YEARS)
    estate.links.clear()
    ctx = planned(estate, day=day, abandon_backups=abandoned)
    assert (TEN_YEARS.until in blocked(ctx, "backups-expired")) is blocks


@pytest.mark.parametrize(
    ("kind", "abandoned", "blocks"),
    [
        ("RSA-HSM", [], True),
        ("RSA-HSM", ["mi/sales"], True),
        ("RSA-HSM", ["mi/sales", "mi/hr"], False),
        ("RSA-HSM", ["mi"], False),
        ("oct-HSM", [], False),
        ("EC-HSM", [], False),
    ],
)
def test_backups_of_the_time_of_an_unrecorded_key_block_unless_abandoned(kind, abandoned, blocks):
    estate = Estate(target=Keys(version(f"tde/{OLD}", kty=kind), version("other/1")))
    estate.links["mi"] = [kid("other/1")]
    estate.kept = [TEN_YEARS, replace(TEN_YEARS, database="hr")]
    assert bool(blocked(planned(estate, abandon_backups=abandoned), "backups-expired")) is blocks


@pytest.mark.parametrize(
    ("kind", "abandoned", "blocks"),
    [
        ("RSA-HSM", [], True),
        ("RSA-HSM", ["Shop"], False),
        ("oct-HSM", [], True),
        ("oct-HSM", ["shop"], False),
        ("EC-HSM", [], False),
    ],
)
def test_a_server_that_has_unlinked_the_key_blocks_unless_abandoned(kind, abandoned, blocks):
    estate = Estate(target=Keys(version(f"tde/{OLD}", kty=kind), version("other/1")))
    estate.others = [consumer(SQL_SERVER, "shop", kid("other/1"))]
    ctx = planned(estate, abandon_backups=abandoned)
    assert ("shop" in blocked(ctx, "backups-expired")) is blocks


@pytest.mark.parametrize(
    ("backup", "abandoned", "blocks"),
    [
        (TEN_YEARS, [], True),
        (TEN_YEARS, ["mi-gone"], False),
        (replace(TEN_YEARS, since="2020-01-01T00:00:00Z"), [], False),
    ],
)
def test_long_term_backups_of_an_instance_deleted_before_the_plan_block(backup, abandoned, blocks):
    estate = Estate(target=Keys(version(f"tde/{OLD}"), version("other/1")))
    estate.links["mi"] = [kid("other/1")]
    estate.long_term = {"mi-gone": [backup], "mi": [backup]}
    ctx = planned(estate, abandon_backups=abandoned)
    assert bool(blocked(ctx, "backups-expired")) is blocks


def test_long_term_backups_block_although_the_hsm_has_no_instance_left():
    estate = Estate(target=Keys(version(f"tde/{OLD}")))
    estate.long_term = {"mi-gone": [TEN_YEARS]}
    assert "mi-gone" in blocked(planned(estate), "backups-expired")


def test_an_empty_list_of_long_term_backups_proves_nothing_without_the_permission_to_list_them():
    estate = Estate(target=Keys(version(f"tde/{OLD}"), version("other/1")))
    estate.links["mi"] = [kid("other/1")]
    assert not blocked(planned(estate), "backups-expired")
    estate.allowed = [Permission(("Microsoft.Sql/managedInstances/*",))]
    assert blocked(planned(estate), "backups-expired").endswith(
        "Microsoft.Sql/locations/longTermRetentionManagedInstanceBackups/read is missing on the"
        " subscription apps"
    )


def with_two_instances() -> Estate:
    """Return an estate in which `mi` has the key `tde` linked, and `mi-tidy` has unlinked it."""
    estate = Estate(target=Keys(version(f"tde/{OLD}"), version("other/1")))
    estate.links = {"mi": [kid("other/1"), kid(f"tde/{OLD}")], "mi-tidy": [kid("other/1")]}
    return estate


def keep_backups(estate: Any, owner: str, *backups: KeptBackup) -> None:
    """Let only one instance have backups."""

    async def backups_of(instance: Instance) -> list[KeptBackup]:
        return list(backups) if instance.name == owner else []

    estate.backups = backups_of


def test_a_link_on_one_instance_does_not_end_the_check_of_another():
    estate = with_two_instances()
    keep_backups(estate, "mi-tidy", TEN_YEARS)
    assert "mi-tidy/sales" in blocked(planned(estate), "backups-expired")


def test_the_record_of_one_instance_does_not_end_the_check_of_another():
    estate = with_two_instances()
    keep_backups(estate, "mi-tidy", TEN_YEARS)
    for action in ("key.record_use", "key.unlink", "key.disable"):
        perform(planned(estate), action)
    assert "mi-tidy/sales" in blocked(planned(estate, day="2026-11-11"), "backups-expired")


def test_an_instance_that_left_the_hsm_is_checked_although_it_has_neither_link_nor_role():
    estate = with_two_instances()
    estate.links["mi-tidy"] = [kid("k/1", "elsewhere")]
    keep_backups(estate, "mi-tidy", TEN_YEARS)
    assert "mi-tidy/sales" in blocked(planned(estate), "backups-expired")


def test_the_backups_of_a_secondary_need_the_key_until_its_primary_has_switched(monkeypatch):
    estate = with_two_instances()
    primary, secondary = (instance.id for instance in asyncio.run(estate.instances("apps"))[::-1])
    group = FailoverGroup("f", "f", "rg", "r", "Primary", "", primary, secondary)
    changed = {secondary: "2026-09-01T00:00:00Z", primary: "2026-11-01T00:00:00Z"}
    monkeypatch.setattr(estate, "failover_groups", AsyncMock(return_value=[group]))
    monkeypatch.setattr(estate, "protector_set", AsyncMock(side_effect=lambda mi, _: changed[mi]))
    keep_backups(estate, "mi", replace(TEN_YEARS, since="2026-10-01T00:00:00Z"))
    assert "mi/sales" in blocked(planned(estate, abandon_backups=["mi"]), "backups-expired")


@pytest.mark.parametrize(("taken", "blocks"), [("2026-08-01", True), ("2026-09-15", False)])
def test_without_a_log_entry_the_protector_may_have_changed_89_days_ago(monkeypatch, taken, blocks):
    estate = with_two_instances()
    monkeypatch.setattr(estate, "protector_set", AsyncMock(return_value=""))
    keep_backups(estate, "mi", replace(TEN_YEARS, since=f"{taken}T00:00:00Z"))
    assert bool(blocked(planned(estate), "backups-expired")) is blocks


def test_a_change_of_the_protector_since_the_inventory_counts_without_a_log_entry(monkeypatch):
    estate = with_two_instances()
    monkeypatch.setattr(estate, "protector_set", AsyncMock(return_value=""))
    keep_backups(estate, "mi", replace(TEN_YEARS, since="2026-09-15T00:00:00Z"))
    (instance,) = (mi for mi in asyncio.run(estate.instances("apps")) if mi.name == "mi")
    entry = {"id": instance.id, "protector": {"key_name": kid(f"tde/{OLD}")}}
    recorded = context(estate, inventory={"taken_at": "2026-11-09T00:00:00Z", "instances": [entry]})
    ctx = replace(planned(estate), inputs=recorded.inputs, objects=recorded.objects)
    assert "mi/sales" in blocked(ctx, "backups-expired")


@pytest.mark.parametrize(
    ("logged", "shown"), [("2026-09-01T00:00:00Z", "2026-09-01T00:00:00Z"), ("", "none in 89 days")]
)
def test_approvers_of_a_deletion_confirm_the_last_known_switch(monkeypatch, logged, shown):
    estate = with_two_instances()
    monkeypatch.setattr(estate, "protector_set", AsyncMock(return_value=logged))
    keep_backups(estate, "mi", replace(TEN_YEARS, since="2026-10-15T00:00:00Z"))
    confirmation, _ = judged(planned(estate), "backups-expired")
    assert (confirmation.severity, f"(mi: {shown})" in confirmation.message) == ("warn", True)


def test_backups_that_cannot_be_listed_block_the_deletion_but_not_the_disabling(monkeypatch):
    estate = with_two_instances()
    monkeypatch.setattr(estate, "backups", AsyncMock(side_effect=FORBIDDEN))
    ctx = planned(estate)
    assert [unread["instance"] for unread in fact(ctx, "key-backups")["unread"]] == [
        "mi",
        "mi-tidy",
    ]
    assert blocked(ctx, "backups-expired")
    assert not blocked(ctx, "backups-known")


def test_a_failed_list_of_instances_does_not_hide_those_of_the_plan(monkeypatch):
    estate = with_two_instances()
    ctx = planned(estate)
    monkeypatch.setattr(estate, "instances", AsyncMock(side_effect=FORBIDDEN))
    with pytest.raises(AzureError, match="forbidden"):
        judged(ctx, "backups-expired")


def test_an_instance_that_is_deleted_after_the_plan_blocks_this_run_and_later_ones():
    estate = with_two_instances()
    ctx = planned(estate)
    del estate.links["mi"]
    assert blocked(ctx, "backups-expired")
    perform(ctx, "key.record_use")
    assert "2036-11-10" in blocked(planned(estate, day="2027-01-01"), "backups-expired")


def test_the_gate_names_the_instances_whose_backups_were_checked():
    (finding,) = judged(planned(with_two_instances()), "backups-expired")
    assert (finding.severity, "mi, mi-tidy" in finding.message) == ("warn", True)


@pytest.mark.parametrize(
    ("expires", "new_expires"),
    [
        ("2026-12-01", "2027-10-10"),
        ("2026-07-01", "2027-05-10"),  # it has expired
        ("2025-12-01", "2027-11-10"),  # it was never valid, so the new one gets a year
        (None, None),
    ],
)
def test_a_new_version_is_valid_for_as_long_as_the_old_one_was(expires, new_expires):
    def seconds(day: str | None) -> int | None:
        return utc_ms(f"{day}T00:00:00.000Z") // 1000 if day else None

    estate = Estate(target=Keys(version(f"tde/{OLD}", exp=seconds(expires))))
    ctx, action = planned(estate, compromised=True), REGISTRY.actions["key.new_version"]
    asyncio.run(action.start(ctx))
    assert estate.data["target"].there[-1].exp == seconds(new_expires)
    assert action.manual(ctx).partition("--expires ")[2][:10] == (new_expires or "")


def test_names_that_do_not_fit_into_a_tag_are_recorded_as_others():
    names = frozenset(f"payments-production-{number}" for number in range(50))
    tag = UseRecord(names, 1, "").tags[OF_TAG]
    assert len(tag) <= 256
    assert set(tag.split(",")) - names == {OTHERS}


def test_a_record_that_a_rotation_copied_says_nothing_of_the_new_version():
    tags = after_first_run().data["target"].there[0].tags
    assert UseRecord.of(version(f"tde/{OLD}", tags=tags)) is not None
    assert UseRecord.of(version(f"tde/{NEW}", "2026-12-01", tags=tags)) is None


def with_standby(state: str = "ready") -> Estate:
    """Return an estate whose instance has the new version, and the old one from both HSMs."""
    old = version(f"tde/{OLD}", n="AQAB")
    copies = Keys(old, version("tde/imported", n="AQAB"), version("tde/unrelated", n="AQAC"))
    estate = Estate(target=Keys(old, version(f"tde/{NEW}", "2026-10-01")), standby=copies)
    estate.resources[1] = replace(estate.resources[1], tags=Standby("target", "", state).tags)
    estate.links["mi"] = [kid(f"tde/{NEW}"), kid(f"tde/{OLD}"), kid(f"tde/{OLD}", "standby")]
    return estate


def work_left(ctx: Any) -> list[str]:
    perform(ctx, "key.unlink")
    perform(ctx, "key.disable")
    return perform(replace(ctx, values={"lost": ""}), "key.check_retired").outputs[WORK_LEFT]


def test_compromised_material_is_disabled_and_unlinked_on_the_standby_and_a_refresh_is_left():
    estate = with_standby()
    ctx = planned(estate, OLD, compromised=True)
    assert fact(ctx, "retiring")["standbys"] == ["standby"]
    assert not blocked(ctx, "standby-key-unused")
    perform(ctx, "key.disable_on_standbys")
    perform(ctx, "key.unlink_standbys")
    (refresh,) = work_left(ctx)
    assert [one.version for one in estate.data["standby"].there if one.enabled] == ["unrelated"]
    assert estate.links["mi"] == [kid(f"tde/{NEW}")]
    assert "plan mhsm-standby-refresh" in refresh


def test_a_key_that_is_in_use_on_the_standby_is_not_disabled_there():
    estate = with_standby()
    estate.links["mi-moved"] = [kid(f"tde/{OLD}", "standby")]
    ctx = planned(estate, OLD, compromised=True)
    assert "mi-moved" in blocked(ctx, "standby-key-unused")
    assert not blocked(ctx, "key-unused")


def test_a_standby_that_cannot_be_read_is_left_to_people_with_the_commands():
    estate = with_standby()
    estate.data["standby"].error = AzureError("no route", transient=True)
    ctx = planned(estate, OLD, compromised=True)
    assert all_hold(perform(ctx, "key.disable_on_standbys").findings)
    unlink, disable, _ = work_left(ctx)
    assert kid(f"tde/{OLD}", "standby") in unlink
    assert f"--hsm-name standby -n tde --version {OLD} --enabled false" in disable


def test_a_standby_that_azure_does_not_list_for_the_operator_is_left_as_a_task():
    estate = with_standby()
    estate.resources = [hsm for hsm in estate.resources if hsm.name != "standby"]
    assert "unknown_standbys" not in planned(estate, OLD, compromised=True).plan["retiring"]
    estate.hidden = {"standby"}
    (task,) = work_left(planned(estate, OLD, compromised=True))
    assert task == (
        "security officer: if standby is a standby of target, it still has the key tde enabled."
        " Retire it there, too. It could not be checked: standby is hidden"
    )


def test_a_failed_search_for_standbys_is_a_task_and_does_not_stop_a_retirement():
    estate = Estate(target=keys())
    outage = AzureError("listing: answered 500", status=500, transient=True)
    with patch.object(estate, "locate", AsyncMock(side_effect=outage)):
        ctx = planned(estate, OLD, compromised=True)
    unknown = ctx.plan["retiring"]["unknown_standbys"]
    assert unknown == {"an HSM in another subscription": "listing: answered 500"}


def test_a_standby_that_has_taken_over_is_named_and_not_changed():
    ctx = planned(with_standby("taken-over"), OLD, compromised=True)
    assert "standbys" not in fact(ctx, "retiring")
    (work,) = work_left(ctx)
    assert "plan key-retirement --class drill --input hsm=standby" in work


def rolling_back(estate: Estate) -> Any:
    """Return the context of a rollback to a backup from before the version `NEW`."""
    taken = {"folder": "f", "taken_at_ms": instant_ms("2026-06-01T00:00:00Z")}
    then = [version(f"tde/{OLD}").to_json(), version("other/1").to_json()]
    return context(estate, plan={"backup": taken}, inventory={"keys": then})


@pytest.mark.parametrize(("used", "blocks"), [(NEW, True), (OLD, False)])
def test_a_rollback_does_not_destroy_the_version_of_a_sql_server(used, blocks):
    estate = Estate(target=keys())
    estate.others = [consumer(SQL_SERVER, "shop", kid(f"tde/{used}"))]
    assert ("shop" in blocked(rolling_back(estate), "keys-lost")) is blocks


@pytest.mark.parametrize(
    ("user", "blocks"),
    [
        (consumer(DISK_SET, "user", kid(f"tde/{OLD}")), False),
        (consumer(DISK_SET, "user", kid(f"tde/{NEW}")), True),
        (FOLLOWS, False),
        (replace(FOLLOWS, used_uri=kid(f"tde/{NEW}")), True),
        (replace(FOLLOWS, used_uri=""), True),
    ],
)
def test_a_user_whose_version_a_rollback_brings_back_does_not_block_it(user, blocks):
    estate = Estate(target=Keys(version(f"tde/{NEW}", "2026-10-01")))
    estate.others = [user]
    estate.links["mi-waiting"] = [kid(f"tde/{OLD}")]
    users = fact(rolling_back(estate), "earlier-users")["users"]
    assert [one.split()[-2] for one in users] == (["user"] if blocks else [])


def test_a_retirement_ends_with_a_task_for_each_gap_that_was_accepted():
    estate = Estate(target=Keys(version("late/1")))
    estate.data["target"].allow("unknown", "/keys/late")
    ctx = context(
        estate, values={"hsm": "target", "key": "late", "versions": ["all"], "replaced": False}
    )
    ctx = replace(ctx, plan={"retiring": asyncio.run(discover_retiring(ctx))}, values={"lost": ""})
    perform(ctx, "key.disable")
    done = asyncio.run(REGISTRY.actions["key.check_retired"].verify(ctx))
    assert ["principal unknown" in task for task in done.outputs[WORK_LEFT]] == [True]


def test_a_rollback_offers_a_selective_restore_only_for_keys_that_are_lost_entirely():
    estate = Estate(target=Keys(*keys().there, version("late/1", "2026-10-01")))
    estate.data["target"].allow("unknown", "/keys/late")
    ctx = rolling_back(estate)
    before = asyncio.run(REGISTRY.actions["living.restore"].before(ctx))
    assert (before["lost"], before["partly_lost"]) == (["late"], ["tde"])
    assert len(fact(ctx, "earlier-users")["gaps"]) == len(before["gaps"]) == 1


@pytest.mark.parametrize(
    ("on_source", "blocks"),
    [([], True), ([version("late/1", enabled=False)], True), ([version("late/1")], False)],
)
def test_a_failback_takes_no_key_from_users_of_the_original_hsm(on_source, blocks):
    estate = Estate(
        source=Keys(*keys().there, *on_source), target=Keys(*keys().there, version("late/1"))
    )
    estate.others = [consumer(DISK_SET, "disks", kid("late/1"))]
    estate.links["mi-far"] = [kid("LATE")]
    text = blocked(context(estate, inputs={"give_up_keys": ["late"]}), "keys-kept")
    assert ("disks" in text, "mi-far" in text) == (blocks, blocks)


@pytest.mark.parametrize(
    ("server_on", "principal", "users", "deletes"),
    [("source", "mi", 1, False), ("target", "unknown", 0, False), ("target", "mi", 0, True)],
)
def test_a_failback_advises_deleting_an_hsm_only_if_nothing_may_use_it(
    server_on, principal, users, deletes
):
    estate = Estate(source=keys(), target=keys())
    estate.links["mi"] = [kid(f"tde/{NEW}"), kid(f"tde/{NEW}", "source")]
    linked = (kid("other/1", "source"),)
    estate.others = [consumer(SQL_SERVER, "shop", kid("other/1", server_on), linked=linked)]
    estate.data["source"].allow(principal)
    found = perform(context(estate), "hsm.check_left")
    assert len(found.evidence["users"]) == users
    assert ("az keyvault delete" in found.outputs[WORK_LEFT][0]) is deletes


def rsa(path: str, bits: int, day: str = "2026-01-01", **more: Any) -> Any:
    modulus = base64.urlsafe_b64encode(b"\xff" * (bits // 8)).decode()
    return version(path, day, **{"n": modulus, "key_ops": ("unwrapKey", "wrapKey"), **more})


def with_smaller_newest_version(**more: Any) -> Estate:
    versions = rsa(f"tde/{OLD}", 3072), rsa(f"tde/{NEW}", 2048, "2026-10-01", **more)
    estate = Estate(target=Keys(*versions))
    estate.links["mi"] = [kid(f"tde/{OLD}")]
    return estate


def test_a_new_version_is_no_smaller_than_the_protector_although_the_newest_version_is():
    estate = with_smaller_newest_version()
    ctx, action = planned(estate, compromised=True), REGISTRY.actions["key.new_version"]
    asyncio.run(action.start(ctx))
    assert estate.data["target"].min_bits == 3072
    assert action.manual(ctx).endswith("--kty RSA-HSM --size 3072 --ops unwrapKey wrapKey")
    assert [finding.severity for finding in judged(ctx, "new-version")] == ["ok"]


def test_a_weaker_version_that_exists_already_is_a_warning_at_the_gate_and_in_the_step():
    estate = with_smaller_newest_version(key_ops=("sign", "unwrapKey", "wrapKey"), exportable=True)
    ctx = planned(estate, OLD, compromised=True)
    *warnings, foreign = judged(ctx, "new-version")
    assert (foreign.severity, f"tde/{NEW}" in foreign.message) == ("warn", True)
    assert [(finding.severity, finding.message) for finding in warnings] == [
        ("warn", f"the new key has 2048 bits, and tde/{OLD} has 3072"),
        ("warn", f"the new key permits sign, and tde/{OLD} does not"),
        ("warn", f"the new key may be exportable, and tde/{OLD} is not"),
    ]
    assert asyncio.run(REGISTRY.actions["key.new_version"].verify(ctx)).findings[1:] == (*warnings,)


def test_a_version_that_someone_creates_after_the_plan_is_neither_used_nor_copied():
    hsm = Keys(rsa(f"tde/{OLD}", 3072))
    estate = Estate(target=hsm)
    estate.links["mi"] = [kid(f"tde/{OLD}")]
    ctx, action = planned(estate, compromised=True), REGISTRY.actions["key.new_version"]
    approved = fact(ctx, "new-version")
    hsm.there.append(rsa(f"tde/{NEW}", 2048, "2026-10-01", key_ops=("sign",)))
    assert isinstance(asyncio.run(action.probe(ctx)), Absent)
    assert not all_hold(asyncio.run(action.verify(ctx)).findings), "as after mark-done"
    ctx = replace(ctx, outputs={ctx.step: asyncio.run(action.start(ctx))})
    assert (hsm.min_bits, hsm.there[-1].key_ops) == (3072, ("unwrapKey", "wrapKey"))
    hsm.there.append(rsa("tde/imported", 3072, "2026-11-01"))
    assert asyncio.run(action.verify(ctx)).outputs == {"version": "new"}
    assert fact(ctx, "new-version") == approved

    def next_request(new_version: str) -> Any:
        group = {"name": "mi", "members": [{"id": "/mi", "name": "mi", "role": "Primary"}]}
        values = {"group": group, "retiring": {**ctx.plan["retiring"], "new_version": new_version}}
        switch = REGISTRY.actions["key.replace_protector"]
        return asyncio.run(switch.before(replace(ctx, values=values)))

    assert next_request("new")["link"] == kid("tde/new")
    with pytest.raises(GuardError):
        next_request("")  # the step was skipped


@pytest.mark.parametrize(
    ("kind", "bits", "new_bits"),
    [(SQL_SERVER, 3072, 3072), (STORAGE_ACCOUNT, 4096, 4096), (SQL_SERVER, 4096, 3072)],
)
def test_a_new_version_is_no_smaller_than_that_of_another_consumer(kind, bits, new_bits):
    estate = Estate(target=Keys(rsa(f"tde/{OLD}", bits), rsa(f"tde/{NEW}", 2048, "2026-10-01")))
    (finding,) = judged(planned(estate, compromised=True), "new-version")
    assert "compared with nothing" in finding.message
    estate.others = [consumer(kind, "user", kid(f"tde/{OLD}"))]
    assert fact(planned(estate, compromised=True), "new-version")["new"]["bits"] == new_bits


@pytest.mark.parametrize(
    "unfit", [{"key_ops": ("wrapKey",)}, {"kty": "EC-HSM", "crv": "P-256", "n": ""}]
)
def test_a_version_that_sql_cannot_use_is_neither_taken_nor_copied(unfit):
    estate = with_smaller_newest_version(**unfit)
    assert NEW in blocked(planned(estate, OLD, compromised=True), "new-version")
    ctx = planned(estate, compromised=True)
    asyncio.run(REGISTRY.actions["key.new_version"].start(ctx))
    created = estate.data["target"].there[-1]
    assert (created.kty, created.crv, created.key_ops) == ("RSA-HSM", "", ("unwrapKey", "wrapKey"))


def test_the_command_for_a_new_version_of_an_ec_key_keeps_its_curve():
    estate = Estate(
        target=Keys(version(f"tde/{OLD}", kty="EC-HSM", crv="P-521", key_ops=("deriveKey", "sign")))
    )
    manual = REGISTRY.actions["key.new_version"].manual(planned(estate, compromised=True))
    assert manual.endswith("--kty EC-HSM --curve P-521 --ops sign")


OTHER_KEY = kid(f"other/{'c' * 32}")


def lacking(uri: str, name: str = "db", kind: str = "TransparentDataEncryption") -> Database:
    return Database(name, "Inaccessible", reason_kind=kind, reason_key=uri)


def with_outage(*databases: Database) -> Estate:
    """Return an estate whose instance has another protector, and the old version still linked."""
    estate = Estate(target=keys())
    estate.links["mi"] = [OTHER_KEY, kid(f"tde/{OLD}")]
    estate.sick["mi"] = list(databases)
    return estate


def disable(ctx: Any) -> Any:
    """Unlink and disable the versions, and return the context of the steps that follow."""
    perform(ctx, "key.unlink")
    action = REGISTRY.actions["key.disable"]
    before = asyncio.run(action.before(ctx))
    asyncio.run(action.start(ctx))
    return replace(ctx, by_action={"key.disable": StepState("disable", before=before)})


def watch(ctx: Any) -> Any:
    return perform(replace(ctx, values={"watch_ms": 0}), "key.watch")


def test_an_earlier_outage_of_another_key_neither_blocks_nor_undoes_the_disabling():
    estate = with_outage()
    ctx = planned(estate, OLD, compromised=True)
    estate.sick["mi"] = [lacking(OTHER_KEY)]  # after the plan
    (warning,) = judged(ctx, "key-unused")
    assert (warning.severity, "mi/db" in warning.message) == ("warn", True)
    watched = watch(disable(ctx))
    assert watched.outputs == {"lost": ""}
    assert [(one.severity, "mi/db" in one.message) for one in watched.findings] == [("warn", True)]


@pytest.mark.parametrize(
    "database",
    [
        lacking(""),  # the instance's protector is another key, which proves nothing
        lacking(OTHER_KEY, kind="Unknown"),
        lacking(OTHER_KEY, kind="DatabaseReplication"),
        lacking("https://target.managedhsm.azure.net/"),
        lacking(kid(f"TDE/{OLD}")),
        lacking(kid(f"tde/{NEW}")),
        lacking(kid("tde", "standby")),
        lacking(kid(f"tde/{OLD}", "standby")),
        lacking(kid(f"imported/x{OLD}")),  # the same thumbprint
        lacking(kid("unlinked/1")),  # an unknown thumbprint
    ],
)
def test_an_outage_that_may_concern_the_compromised_key_blocks_and_enables_it_again(database):
    estate = with_outage(database)
    if "unlinked" not in database.reason_key and "/keys/" in database.reason_key:
        estate.links["mi"].append(database.reason_key)
    ctx = planned(estate, OLD, compromised=True)
    assert "mi/db" in blocked(ctx, "key-unused")
    assert watch(disable(ctx)).outputs == {"lost": "mi/db"}


def test_an_outage_of_another_key_still_blocks_a_key_that_is_not_compromised():
    ctx = planned(with_outage(lacking(OTHER_KEY)), OLD)
    assert "mi/db" in blocked(ctx, "key-unused")
    assert watch(disable(ctx)).outputs == {"lost": "mi/db"}


def test_an_outage_of_a_sql_server_counts_whatever_its_protector_is():
    estate = with_outage()
    estate.others = [consumer(SQL_SERVER, "shop", OTHER_KEY)]
    estate.sick["shop"] = [Database("db", "Inaccessible")]
    assert "shop/db" in blocked(planned(estate, OLD, compromised=True), "key-unused")


@pytest.mark.parametrize(
    ("later", "lost"),
    [
        ([lacking(OTHER_KEY), lacking(OTHER_KEY, "late")], "mi/late"),
        ([lacking(kid(f"tde/{OLD}"))], "mi/db"),
        ([lacking("")], "mi/db"),
    ],
)
def test_an_outage_that_begins_or_changes_its_cause_after_the_disabling_counts(later, lost):
    estate = with_outage(lacking(OTHER_KEY))
    ctx = disable(planned(estate, OLD, compromised=True))
    estate.sick["mi"] = later
    assert watch(ctx).outputs == {"lost": lost}
    assert watch(disable(ctx)).outputs == {"lost": lost}, "a repeated request records no new outage"


def test_after_a_manual_disabling_only_the_outages_that_the_plan_saw_are_ignored():
    estate = with_outage(lacking(OTHER_KEY))
    ctx = planned(estate, OLD, compromised=True)
    asyncio.run(estate.data["target"].enable_key("tde", OLD, enabled=False))
    estate.sick["mi"].append(lacking(OTHER_KEY, "late"))
    assert fact(ctx, "key-use")["inaccessible"] == ["mi/late"]
    assert watch(ctx).outputs == {"lost": "mi/late"}


def test_no_outage_is_ignored_if_a_version_was_disabled_before_the_plan():
    estate = with_outage(lacking(OTHER_KEY))
    asyncio.run(estate.data["target"].enable_key("tde", OLD, enabled=False))
    ctx = planned(estate, OLD, compromised=True)
    estate.sick["mi"].append(lacking(OTHER_KEY, "late"))
    assert fact(ctx, "key-use")["inaccessible"] == ["mi/db", "mi/late"]
    assert watch(ctx).outputs == {"lost": "mi/db, mi/late"}


NOT_ALLOWED = AzureError("no vault access", status=400, service_code="CMKOperationNotAllowed")


def test_a_link_that_an_instance_with_an_ignored_outage_keeps_is_a_manual_task():
    estate: Any = with_outage(lacking(OTHER_KEY))
    estate.links["mi-well"] = [OTHER_KEY, kid(f"tde/{OLD}")]
    ctx = planned(estate, OLD, compromised=True)
    assert perform(ctx, "key.unlink").more
    assert estate.links["mi-well"] == [OTHER_KEY]
    estate.delete_key = AsyncMock(side_effect=NOT_ALLOWED)
    refused = perform(ctx, "key.unlink")
    assert ([finding.severity for finding in refused.findings], refused.more) == (["warn"], False)
    ctx = replace(disable(ctx), values={"lost": ""})
    assert not all_hold(perform(ctx, "key.check_retired").findings), "no refusal is recorded"
    steps = {**ctx.by_action, "key.unlink": StepState("unlink", outputs=refused.outputs)}
    unlink, check = perform(replace(ctx, by_action=steps), "key.check_retired").outputs[WORK_LEFT]
    assert f"az sql mi key delete --mi mi -g rg -k {kid(f'tde/{OLD}')}" in unlink
    assert "mi/db" in check


def test_a_link_that_such_an_instance_does_not_take_back_is_a_manual_task():
    estate: Any = with_outage(lacking(OTHER_KEY))
    ctx = planned(estate, OLD, compromised=True)
    perform(ctx, "key.unlink")
    estate.put_key = AsyncMock(side_effect=NOT_ALLOWED)
    (task,) = perform(ctx, "key.link_again").outputs[WORK_LEFT]
    assert "az sql mi key create --mi mi " in task


@pytest.mark.parametrize(("compromised", "state"), [(True, "SUCCEEDED"), (False, "FAILED")])
def test_a_failed_unlinking_is_tolerated_only_for_an_ignored_outage(compromised, state):
    estate: Any = with_outage(lacking(OTHER_KEY))
    failed = OperationStatus(OperationState.FAILED)
    estate.operations = SimpleNamespace(poll=AsyncMock(return_value=failed))
    ctx, action = planned(estate, OLD, compromised=compromised), REGISTRY.actions["key.unlink"]
    ctx = replace(ctx, before=asyncio.run(action.before(ctx)))
    assert asyncio.run(action.poll(ctx, Mock())).state is OperationState[state]
