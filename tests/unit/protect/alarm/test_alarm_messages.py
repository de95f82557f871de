"""Which messages a series of scans sends."""

import json
import os
from dataclasses import replace

import pytest
from support.access_readings import with_resource
from support.alarm_job import SHOP, START_MS, VAULT, Job, tenant_with
from support.tenant_readings import renamed, tenant_of, with_version
from support.vault_readings import USE, healthy_vault, with_settings, with_unread_key, with_vault

from drengine.actions.access.read_vault import _without_resource
from drengine.common.errors import AzureError
from drengine.common.times import HOUR_MS, MINUTE_MS, utc_seconds
from drengine.estate.access.reading import Barrier, KeyRead, Unread
from drengine.estate.azure_resources import Database, FailoverGroup
from drengine.estate.consumers.kinds import STORAGE_ACCOUNT
from drengine.host.home import Home
from drengine.host.notifications.send import SendResult
from drengine.host.sign_in import SignIn
from drengine.present.read import ScanScope
from drengine.present.reading import SCOPES_PATH, KeyUser
from drengine.protect.alarm import run
from drengine.protect.alarm.metrics import format_metrics
from drengine.protect.alarm.state import parse_state
from drengine.protect.scan.result import judge_tenant

HEALTHY, EMPTY = tenant_with(), tenant_of()
DISABLED, REVOKED, SILENT = tenant_with("disabled"), tenant_with("revoked"), tenant_with("silent")
UNREAD = tenant_of(with_unread_key(VAULT, Barrier.ROLE))
TOO_MANY = AzureError("429", status=429, service_code="TooManyRequests", transient=True)
THROTTLED = tenant_of(replace(VAULT, keys=(KeyRead(VAULT.keys[0].uri, Unread.of(TOO_MANY)),)))
FORBIDDEN = AzureError("403", status=403, service_code="Forbidden")
REFUSED_KEY = KeyRead(VAULT.keys[0].uri, Unread.of(FORBIDDEN))
REFUSED = tenant_of(replace(VAULT, keys=(REFUSED_KEY,)))
ALARM, ALL_CLEAR = ("vault/kv/no-key", "unusable"), ("vault/kv/no-key", "usable")
SILENCE, RESPONDS = ("vault/kv/silent-store", "unusable"), ("vault/kv/silent-store", "usable")
BLIND, SEEING = ("unread", "unknown"), ("unread", "usable")


@pytest.mark.parametrize(
    "series",
    [
        [(HEALTHY, []), (DISABLED, [ALARM]), (DISABLED, []), (HEALTHY, [ALL_CLEAR]), (HEALTHY, [])],
        [(DISABLED, [ALARM]), (HEALTHY, [ALL_CLEAR]), (REVOKED, [ALARM])],
        [(HEALTHY, []), (EMPTY, [BLIND]), (EMPTY, []), (HEALTHY, [SEEING])],
        [(HEALTHY, []), (None, [BLIND]), (None, []), (HEALTHY, [SEEING])],
        [(EMPTY, [BLIND]), (EMPTY, []), (HEALTHY, [SEEING])],
        [(UNREAD, []), (UNREAD, []), (HEALTHY, []), (UNREAD, [BLIND])],
        [(DISABLED, [ALARM]), (UNREAD, [BLIND]), (DISABLED, [SEEING]), (HEALTHY, [ALL_CLEAR])],
        [(DISABLED, [ALARM]), (EMPTY, [BLIND])],
        [(HEALTHY, []), (SILENT, [SILENCE]), (DISABLED, [ALARM, RESPONDS]), (SILENT, [SILENCE])],
        [(SILENT, [SILENCE]), (THROTTLED, []), (HEALTHY, [RESPONDS])],
        [(SILENT, [SILENCE]), (REFUSED, [RESPONDS])],
        [(SILENT, [SILENCE]), (HEALTHY, [RESPONDS]), (SILENT, [SILENCE]), (HEALTHY, [])],
        [(DISABLED, [ALARM]), (HEALTHY, [ALL_CLEAR])] * 3,
        [(tenant_with("orders"), [ALARM]), (tenant_with("orders", "disabled"), [ALARM])],
        [(tenant_with("disabled", "orders"), [ALARM]), (tenant_with("orders", "stock"), [])],
        [(HEALTHY, []), (tenant_of(with_settings(VAULT, purge_protection=False)), [])],
    ],
)
def test_each_change_sends_one_message_and_unknown_ends_no_alarm(series):
    job = Job()
    assert [job.run(tenant) for tenant, _ in series] == [sent for _, sent in series]


@pytest.mark.parametrize("failed", [SILENT, UNREAD, EMPTY, None])
def test_a_failure_that_the_second_scan_does_not_confirm_sends_nothing(failed):
    job = Job()
    assert [job.run(HEALTHY), job.run(failed, HEALTHY), job.run(HEALTHY)] == [[], [], []]


def test_a_consumer_that_a_direct_read_shows_as_gone_ends_its_alarm():
    other = renamed(VAULT, "other", "crm")
    job = Job()
    job.run(tenant_of(with_version(VAULT, enabled=False), other))
    assert job.run(tenant_of(other, former=frozenset({SHOP}))) == [ALL_CLEAR]
    assert SHOP not in job.state.known


def test_the_all_clear_after_a_switch_to_another_store_does_not_say_that_the_old_one_is_back():
    job = Job()
    job.run(SILENT)
    assert job.run(tenant_of(renamed(VAULT, "other", "shop"))) == [RESPONDS]
    assert job.messages[0].headline == (
        "Resolved: the affected consumers no longer use kv; it may still not respond"
    )


@pytest.mark.parametrize(
    ("key", "has_ended"),
    [(KeyRead(VAULT.keys[0].uri), False), (VAULT.keys[0], True), (REFUSED_KEY, True)],
)
def test_a_404_that_may_be_about_the_vault_itself_does_not_end_its_silence(key, has_ended):
    not_found = with_vault(VAULT, live=None)
    keys, _ = _without_resource([key], not_found.vault)
    job = Job()
    job.run(SILENT)
    assert (RESPONDS in job.run(tenant_of(replace(not_found, keys=keys)))) == has_ended


def test_a_further_consumer_of_an_outage_is_news():
    revoked = with_settings(VAULT, policies={})
    other = with_resource(VAULT, id="/other", name="other", principals=("other",), identity=None)
    both = replace(revoked, consumers=(*revoked.consumers, *other.consumers))
    job = Job()
    assert [job.run(REVOKED), job.run(tenant_of(both))] == [[ALARM], [ALARM]]


def test_an_ignored_outage_is_silent_until_access_has_returned():
    job = Job()
    job.run(REVOKED)
    job.ignored = [finding.id for finding in job.result.of_level("broken")]
    assert (job.run(REVOKED), job.result.outages) == ([ALL_CLEAR], ())
    assert any("exclude_consumers" in line for line in job.messages[0].lines)
    assert [job.run(REVOKED), job.run(HEALTHY)] == [[], []]
    assert [job.run(REVOKED), job.run(REVOKED)] == [[ALARM], []]
    assert job.result.outages


def test_a_later_alarm_leaves_an_accepted_consumer_out_of_its_repair():
    job = Job()
    job.run(REVOKED)
    job.ignored = [finding.id for finding in job.result.of_level("broken")]
    job.run(REVOKED)
    revoked = with_settings(VAULT, policies={})
    other = with_resource(VAULT, id="/other", name="other", principals=("other",), identity=None)
    both = replace(revoked, consumers=(*revoked.consumers, *other.consumers))
    assert job.run(tenant_of(both)) == [ALARM]
    *findings, advice = job.messages[0].lines
    assert advice.endswith("recover --vault kv --input exclude_consumers=shop")
    assert [line for line in findings if "shop" in line] == []
    assert any(line.startswith("Cause: other") for line in findings)


def test_without_its_state_an_old_ignore_swallows_no_alarm():
    (finding,) = judge_tenant(REVOKED).of_level("broken")
    assert Job(finding.id).run(REVOKED) == [ALARM]


def test_an_all_clear_replaces_an_alarm_that_was_never_delivered_and_names_it():
    job = Job()
    job.run(DISABLED, is_delivered=False)
    assert job.run(DISABLED, is_delivered=False) == [ALARM]
    alarm = job.messages[0]
    assert job.run(HEALTHY) == [ALL_CLEAR]
    assert alarm.headline in job.messages[0].lines[-1]


def test_a_failover_ends_the_alarm_of_a_group_although_its_old_primary_is_silent():
    group = FailoverGroup("/fog", "fog", "rg", "ne", "Secondary", "CATCH_UP", "/lost", SHOP)
    lost = tenant_of(VAULT, groups=(group,), silent_primaries=frozenset({"/lost"}))
    swapped = replace(group, role="Primary", primary=SHOP, secondary="/lost")
    unlisted = tenant_of(VAULT, errors={f"{SHOP}/instanceFailoverGroups": AzureError("503")})
    job = Job()
    assert job.run(lost) == [("group/fog/no-primary", "unusable")]
    assert job.run(unlisted) == []
    assert job.run(tenant_of(VAULT, groups=(swapped,))) == [("group/fog/no-primary", "usable")]


def test_a_silence_ends_with_a_response_although_something_else_of_its_consumer_is_unread():
    group = FailoverGroup("/fog", "fog", "rg", "ne", "Secondary", "CATCH_UP", "/lost", SHOP)
    errors = {f"{SHOP}/databases": AzureError("403")}
    job = Job()
    job.run(HEALTHY)
    job.run(replace(SILENT, groups=(group,), silent_primaries=frozenset({"/lost"})))
    throttled = replace(THROTTLED, groups=(group,), errors={"/lost/keys": AzureError("429")})
    assert job.run(throttled) == [BLIND]
    back = replace(HEALTHY, groups=(group,), rows={"/lost": ()}, errors=errors)
    assert sorted(job.run(back)) == [("group/fog/no-primary", "usable"), RESPONDS]
    assert not any("online" in line for message in job.messages for line in message.lines)


def test_the_all_clear_of_a_group_does_not_take_the_secondary_s_databases_for_all():
    group = FailoverGroup("/fog", "fog", "rg", "ne", "Secondary", "CATCH_UP", "/lost", SHOP)
    job = Job()
    job.run(replace(HEALTHY, groups=(group,), silent_primaries=frozenset({"/lost"})))
    job.run(replace(HEALTHY, groups=(replace(group, primary=SHOP, secondary="/lost"),)))
    assert ("2 of 2" in job.text, "wasn't replicated" in job.text) == (False, True)


@pytest.mark.parametrize("policy", ["Automatic", "Manual"])
def test_the_alarm_of_a_group_warns_only_if_azure_may_force_the_failover(policy):
    group = FailoverGroup("/fog", "fog", "rg", "ne", "Secondary", "CATCH_UP", "/lost", SHOP)
    group = replace(group, policy={"readWriteEndpoint": {"failoverPolicy": policy}})
    job = Job()
    job.run(replace(HEALTHY, groups=(group,), silent_primaries=frozenset({"/lost"})))
    assert ("with data loss" in job.text) == (policy == "Automatic")
    job.run(replace(HEALTHY, groups=(group,)))
    assert "failed over" not in job.text


@pytest.mark.parametrize("was_reported", [True, False])
def test_a_silent_secondary_pages_unless_it_is_the_primary_that_an_alarm_has_named(was_reported):
    both = tenant_of(VAULT, renamed(VAULT, "other", "old"))
    old = both.users[1].consumer.id.lower()
    group = FailoverGroup("/fog", "fog", "rg", "ne", "Secondary", "CATCH_UP", old, SHOP)
    swapped = replace(group, primary=SHOP, secondary=old)
    after = replace(HEALTHY, groups=(swapped,), silent_secondaries=frozenset({old}))
    job = Job()
    job.run(both)
    if was_reported:
        job.run(replace(HEALTHY, groups=(group,), silent_primaries=frozenset({old})))
        assert job.text.count("doesn't respond") == 1
        assert [job.run(after), job.run(after)] == [[("group/fog/no-primary", "usable")], []]
        job.run(both)
    assert job.run(after) == [BLIND]


def test_the_alarm_begins_with_the_deadline_from_the_last_scan_that_proved_the_broken_link():
    job = Job()
    job.run(HEALTHY)
    deadline = utc_seconds(job.now_ms + 30 * MINUTE_MS)
    job.run(UNREAD)
    job.run(DISABLED)
    alarm = job.messages[0]
    assert alarm.headline.startswith(f"Act by {deadline[11:16]} UTC: 2 databases may go offline")
    order = ("orders, stock", "Subscription", "is disabled", deadline, "recover --vault kv")
    places = ["\n".join(alarm.lines).index(words) for words in order]
    assert places == sorted(places)
    assert job.run(tenant_with("disabled", "orders")) == [ALARM]
    assert job.text.startswith(f"Act by {deadline[11:16]} UTC: 1 of 2 databases is offline")
    assert job.messages[0].alerts == (2,)


def test_azures_later_estimate_does_not_move_the_deadline_of_a_loss():
    job = Job()
    job.run(HEALTHY)
    job.run(DISABLED)
    urgency, deadlines_ms = job.text.partition(" UTC")[0], job.state.deadlines_ms
    down = replace(tenant_with("disabled", "orders"), key_lost_ms={SHOP: job.now_ms + MINUTE_MS})
    assert (job.run(down, minutes=12), job.text.partition(" UTC")[0]) == ([ALARM], urgency)
    job.run(down, minutes=17)
    assert job.state.deadlines_ms == deadlines_ms


def test_the_alarm_and_the_all_clear_of_a_group_name_a_database_that_is_only_seeding():
    group = FailoverGroup("/fog", "fog", "rg", "ne", "Secondary", "CATCH_UP", "/lost", SHOP)
    seeding = tenant_of(VAULT, databases=[Database("crm", "Creating")])
    job = Job()
    job.run(replace(seeding, groups=(group,), silent_primaries=frozenset({"/lost"})))
    assert "Not online: shop/crm (Creating)" in job.text
    job.run(replace(seeding, groups=(replace(group, primary=SHOP, secondary="/lost"),)))
    assert "Not online: shop/crm (Creating)" in job.text


@pytest.mark.parametrize(("minutes", "is_late"), [(10, False), (40, True)])
def test_a_service_without_auto_heal_does_not_keep_the_deadline_of_sql_alive(minutes, is_late):
    account = with_resource(healthy_vault(STORAGE_ACCOUNT), principals=("other",), identity=None)
    both = replace(VAULT, consumers=(*VAULT.consumers, *account.consumers))
    intact = with_settings(both, policies={"own": USE, "other": USE})
    job = Job()
    job.run(tenant_of(intact))
    job.run(tenant_of(with_settings(both, policies={})))
    job.run(tenant_of(both), minutes=minutes)
    text = format_metrics("tenant", job.update, job.result, 0)
    assert "drengine_outage_deadline_timestamp_seconds{" not in text
    assert job.run(tenant_of(intact), minutes=60) == [ALL_CLEAR]
    assert ("restore history" in job.text) == is_late


def test_a_file_with_other_content_is_not_replaced_by_metrics(tmp_path, monkeypatch):
    monkeypatch.setattr(run, "scan_tenant", lambda *_, **__: judge_tenant(HEALTHY))
    (notes := tmp_path / "notes.txt").write_text("my notes")
    results = [
        run.run_alarm(Home(tmp_path), SignIn("environment"), ScanScope(), (), targets)
        for path in (notes, tmp_path / "no" / "a.prom", tmp_path / "a.prom", tmp_path / "a.prom")
        for targets in [run.AlarmTargets(metrics=path)]
    ]
    assert [result.lacks_metrics for result in results] == [True, True, False, False]
    assert notes.read_text() == "my notes"


def test_a_link_that_breaks_again_has_its_own_deadline_unless_a_database_stayed_down():
    for between, minutes in ((HEALTHY, 36), (tenant_with("orders"), 32)):
        job = Job()
        for tenant in (HEALTHY, tenant_with("disabled", "orders"), between):
            job.run(tenant)
        assert job.run(tenant_with("disabled", "orders")) == [ALARM]
        assert job.state.deadlines_ms == {ALARM[0]: START_MS + minutes * MINUTE_MS}


def test_a_database_that_was_lost_long_ago_hides_neither_a_new_cause_nor_its_deadline():
    old = {"key_lost_ms": {SHOP: START_MS - 24 * HOUR_MS}}
    job = Job()
    job.run(replace(tenant_with("orders"), **old))
    assert job.run(replace(tenant_with("orders", "disabled"), **old)) == [ALARM]
    assert job.state.deadlines_ms == {ALARM[0]: START_MS + 32 * MINUTE_MS}


@pytest.mark.parametrize("is_accepted", [False, True])
def test_a_database_that_goes_down_long_after_another_is_news_without_a_visible_cause(is_accepted):
    job = Job()
    job.run(tenant_with("orders"))
    job.ignored = ["inaccessible:shop"] if is_accepted else []
    assert job.run(tenant_with("orders")) == ([ALL_CLEAR] if is_accepted else [])
    both = tenant_with("orders", "stock")
    assert [job.run(both, minutes=60), job.run(both)] == [[ALARM], []]


@pytest.mark.parametrize(
    ("tenant", "start", "says_any_time"),
    [
        (DISABLED, "Act now", True),
        (SILENT, "Outage", False),
        (tenant_of(with_version(healthy_vault(STORAGE_ACCOUNT), enabled=False)), "Outage", False),
    ],
)
def test_no_deadline_is_given_without_a_bound_or_without_auto_heal(tenant, start, says_any_time):
    job = Job()
    job.run(tenant)
    assert (job.text.partition(":")[0], job.state.deadlines_ms) == (start, {})
    assert ("at any time" in job.text) == says_any_time


def test_the_all_clear_says_what_is_back_and_how_long_it_took():
    job = Job()
    for tenant in (HEALTHY, DISABLED, tenant_with("disabled", "orders")):
        job.run(tenant)
    job.run(HEALTHY, minutes=87)
    assert job.text.startswith("Resolved: shop can use its key again")
    for words in ("1h29m", "2 of 2 databases online", "restore history"):
        assert words in job.text
    assert job.text.endswith("drengine actions list")
    assert job.messages[0].alerts == (1, 2)


def test_an_acceptance_covers_its_cause_and_what_follows_from_it_but_no_other_cause():
    job = Job()
    job.run(REVOKED)
    job.ignored = [finding.id for finding in job.result.of_level("broken")]
    assert [job.run(REVOKED), job.run(tenant_with("revoked", "orders"))] == [[ALL_CLEAR], []]
    assert job.run(tenant_with("revoked", "orders", "disabled")) == [ALARM]
    assert job.result.outages
    assert job.run(tenant_with("revoked", "orders")) == [ALL_CLEAR]
    assert job.run(tenant_with("revoked", "orders", "silent")) == [SILENCE]


def test_a_removed_policy_that_a_group_may_replace_is_not_blamed_on_the_job():
    account = healthy_vault(STORAGE_ACCOUNT)
    job = Job()
    job.run(tenant_of(with_settings(account, policies={"own": USE, "deployer": USE})))
    assert job.run(tenant_of(with_settings(account, policies={"deployer": USE}))) == [BLIND]
    assert ("was removed" in job.text, "this job" in job.text) == (True, False)
    assert job.text.endswith("recover --vault kv")


@pytest.mark.parametrize("is_accepted", [False, True])
@pytest.mark.parametrize("old", ["orders", "revoked"])
def test_an_old_or_accepted_outage_does_not_hide_that_the_job_is_blind(old, is_accepted):
    job = Job()
    job.run(HEALTHY)
    job.run(tenant_with(old))
    if is_accepted:
        job.ignored = [finding.id for finding in job.result.of_level("broken")]
        assert job.run(tenant_with(old)) == [ALL_CLEAR]
        assert "no further sign" not in job.text
        assert 'verdict="revoked"' in format_metrics("tenant", job.update, job.result, 0)
    blind = tenant_with(old, reading=with_unread_key(VAULT, Barrier.ROLE))
    is_known_to_be_down = old == "revoked" and not is_accepted
    assert job.run(blind) == ([] if is_known_to_be_down else [BLIND])
    assert bool(job.update.unread) != is_known_to_be_down


def test_a_vault_that_was_not_read_is_not_taken_for_a_removed_permission():
    job = Job()
    job.run(HEALTHY)
    assert job.run(tenant_of(with_vault(VAULT, live=None))) == [BLIND]
    assert job.text.startswith("Can't tell")


def test_each_removal_of_a_policy_is_news_also_while_reads_flap():
    account = healthy_vault(STORAGE_ACCOUNT)
    intact = tenant_of(with_settings(account, policies={"own": USE, "deployer": USE}))
    removed = tenant_of(with_settings(account, policies={"deployer": USE}))
    job = Job()
    for tenant in (intact, None, intact, None, intact):
        job.run(tenant)
    for _ in range(2):
        assert (job.run(removed), "was removed" in job.text) == ([BLIND], True)
        assert [job.run(removed), job.run(intact)] == [[], []]


def test_a_throttled_list_of_encryption_scopes_does_not_make_its_account_unread():
    account = healthy_vault(STORAGE_ACCOUNT)
    path = f"{account.consumers[0].resource.id.lower()}{SCOPES_PATH}"
    job = Job()
    job.run(tenant_of(account))
    assert job.run(tenant_of(account, errors={path: AzureError("429", status=429)})) == []


def test_a_consumer_whose_store_azure_does_not_show_has_an_alarm_and_an_all_clear():
    shop = replace(VAULT.consumers[0].resource, name="server/shop", key_uri="")
    down = replace(EMPTY, users=(KeyUser(shop, (), (Database("orders", "Inaccessible"),)),))
    job = Job()
    sent = [job.run(down), job.run(HEALTHY)]
    assert sent == [[("hsm/unknown/no-key", status)] for status in ("unusable", "usable")]


def earlier_state(**members):
    """Return a state as 0.8.0 wrote it."""
    readable = ["hsm", "identity", "key", "role", "state"]
    shop = {"id": SHOP, "type": "t", "name": "shop", "key_uri": VAULT.keys[0].uri}
    document = {"known": {SHOP: {**shop, "readable": readable}}, "reported": {}, "accepted": []}
    document |= {"unknown": [], "spent": [], "unsent": [], "scopes_ms": 0, **members}
    return parse_state(json.loads(json.dumps(document)))


@pytest.mark.parametrize(
    ("members", "series"),
    [
        ({}, [(HEALTHY, []), (DISABLED, [ALARM])]),
        ({"reported": {"vault/kv": {SHOP: "no-key"}}}, [(DISABLED, []), (HEALTHY, [ALL_CLEAR])]),
        ({"reported": {"vault/kv": {SHOP: "no-key"}}}, [(HEALTHY, [ALL_CLEAR])]),
        ({"reported": {"vault/kv": {SHOP: "no-key"}}}, [(UNREAD, [BLIND]), (DISABLED, [SEEING])]),
        (
            {"reported": {"vault/kv": {SHOP: "no-key"}}},
            [(tenant_with("disabled", "orders"), [ALARM])],
        ),
        ({"reported": {"vault/kv": {SHOP: "silent-store"}}}, [(SILENT, []), (HEALTHY, [RESPONDS])]),
        ({"unknown": [SHOP]}, [(UNREAD, []), (HEALTHY, [SEEING])]),
    ],
)
def test_a_state_of_0_8_goes_on_without_a_lost_or_false_message(members, series):
    job = Job(state=earlier_state(**members))
    assert [job.run(tenant) for tenant, _ in series] == [sent for _, sent in series]


def test_the_acceptances_and_the_unsent_messages_of_0_8_still_count():
    (finding,) = judge_tenant(REVOKED).of_level("broken")
    assert Job(finding.id, state=earlier_state(accepted=[SHOP])).run(REVOKED) == []
    spent = Job(finding.id, state=earlier_state(spent=[finding.id]))
    assert [spent.run(REVOKED), spent.run(REVOKED)] == [[ALARM], []]
    unsent = {"subject": "vault/kv", "status": "unusable", "key": "k", "headline": "h", "lines": []}
    state = earlier_state(reported={"vault/kv": {SHOP: "no-key"}}, unsent=[unsent])
    assert Job(state=state).run(REVOKED) == [ALARM]


def test_on_a_read_only_disk_the_all_clear_waits_and_each_alarm_is_sent(tmp_path, monkeypatch):
    sent = []

    def deliver(_addresses, message, **_):
        sent.append(message["event"]["type"].rpartition(".")[2])
        return [SendResult()]

    def run_on(tenant):
        monkeypatch.setattr(run, "scan_tenant", lambda *_, **__: judge_tenant(tenant))
        targets = run.AlarmTargets([{"apprise": "env:CHAT"}])
        run.run_alarm(Home(tmp_path), SignIn("environment"), ScanScope(), (), targets)

    monkeypatch.setattr(run, "send_now", deliver)
    run_on(DISABLED)
    with monkeypatch.context() as patch:
        patch.setattr(os, "access", lambda *_: False)
        patch.setattr(run, "stamp_run", lambda _, stamp: stamp)
        patch.setattr(run, "write_whole", lambda *_, **__: None)
        for tenant in (HEALTHY, DISABLED, HEALTHY):
            run_on(tenant)
    assert sent == ["unusable", "unusable"]
    run_on(HEALTHY)
    assert sent[2:] == ["usable"]
