"""What the alarm's job remembers from one run to the next, in its real files."""

import json
from dataclasses import replace

import pytest
from support.alarm_job import SHOP, START_MS, Job, tenant_with
from support.tenant_readings import tenant_of

from drengine.common.times import HOUR_MS, MINUTE_MS
from drengine.host.home import Home
from drengine.host.notifications.send import SendResult
from drengine.host.sign_in import SignIn
from drengine.present.read import ScanScope
from drengine.protect.alarm import run
from drengine.protect.scan.result import judge_tenant

HEALTHY, DISABLED, EMPTY = tenant_with(), tenant_with("disabled"), tenant_of()
KEY = f"drengine-scan-tenant-{HEALTHY.where.tenant}"
ALARM, ALL_CLEAR = ("unusable", f"{KEY}/vault/kv/no-key"), ("usable", f"{KEY}/vault/kv/no-key")
BLIND = ("unknown", f"{KEY}/unread")


class Machine:
    """Runs jobs with one state directory."""

    def __init__(self, folder, monkeypatch):
        self.home, self.patch = Home(folder), monkeypatch
        monkeypatch.setenv("CHAT", "json://localhost")
        monkeypatch.setenv("PAGER", "json://localhost")
        monkeypatch.setattr(run, "_CONFIRM_SECONDS", 0)
        monkeypatch.setattr(run, "send_now", self._deliver)

    def _deliver(self, _addresses, message, **_):
        self.messages.append(message)
        return [SendResult()]

    def run(self, tenant, address="CHAT", forget=()):
        """Return each message's type and incident."""
        self.messages = []
        self.patch.setattr(run, "scan_tenant", lambda *_, **__: judge_tenant(tenant))
        targets = run.AlarmTargets([{"apprise": f"env:{address}"}] if address else [])
        sign_in = SignIn("environment")
        self.result = run.run_alarm(self.home, sign_in, ScanScope(), (), targets, forget=forget)
        events = [message["event"] for message in self.messages]
        return [(event["type"].rpartition(".")[2], event["data"]["incident"]) for event in events]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return Machine(tmp_path, monkeypatch)


def test_a_job_with_a_changed_address_still_knows_what_was_readable(machine):
    machine.run(HEALTHY)
    assert machine.run(EMPTY, "PAGER") == [BLIND]
    assert "Readable earlier, but not now: shop" in machine.messages[0]["text"]


@pytest.mark.parametrize(("tenant", "sent"), [(HEALTHY, ALL_CLEAR), (DISABLED, ALARM)])
def test_a_changed_address_gets_the_open_alarm_or_its_all_clear(machine, tenant, sent):
    assert machine.run(DISABLED) == [ALARM]
    assert [machine.run(tenant, "PAGER"), machine.run(tenant, "PAGER")] == [[sent], []]


def test_a_run_without_addresses_neither_swallows_an_alarm_nor_causes_an_all_clear(machine):
    machine.run(DISABLED, address="")
    assert machine.run(HEALTHY) == []
    machine.run(DISABLED, address="")
    assert machine.run(DISABLED) == [ALARM]


def test_the_jobs_of_two_tenants_share_neither_a_state_nor_a_key(machine, monkeypatch):
    other = replace(DISABLED, where=replace(DISABLED.where, tenant="other"))
    sent = []
    for name, tenant in [("first", DISABLED), ("other", other)] * 2:
        monkeypatch.setenv("AZURE_TENANT_ID", name)
        sent.append(machine.run(tenant))
    assert sent == [[ALARM], [("unusable", "drengine-scan-tenant-other/vault/kv/no-key")], [], []]


def test_an_incident_of_0_9_keeps_its_key_and_the_next_one_has_the_tenant(machine):
    machine.run(DISABLED)
    (file,) = (machine.home.folder / "alarm").glob("*.json")
    state = json.loads(file.read_text())
    del state["tenant"], state["job"], state["log"]["incidents"]["vault/kv/no-key"]["tenant"]
    file.write_text(json.dumps(state))
    old_key = "drengine-scan-tenant/vault/kv/no-key"
    assert machine.run(DISABLED) == []
    assert machine.run(tenant_with("disabled", "orders")) == [("unusable", old_key)]
    assert [machine.run(HEALTHY), machine.run(DISABLED)] == [[("usable", old_key)], [ALARM]]


@pytest.mark.parametrize("name", ["Shop", SHOP])
def test_forgetting_an_unread_consumer_closes_its_outage_and_claims_no_repair(machine, name):
    assert [machine.run(DISABLED), machine.run(EMPTY)] == [[ALARM], [BLIND]]
    assert machine.result.problems[-1].endswith(f"--forget {SHOP}")
    assert ALL_CLEAR in machine.run(EMPTY, forget=[name])
    (title,) = (row["title"] for row in machine.messages if row["event"]["data"]["ok"])
    assert title == "SCAN (kv): Closed, because this job was told to forget shop"


def test_a_consumer_that_can_be_read_is_not_forgotten(machine):
    machine.run(DISABLED)
    assert machine.run(DISABLED, forget=["shop"]) == []
    assert "matches no consumer that this job reports as unread" in machine.result.problems[0]


@pytest.mark.parametrize("last", [HEALTHY, DISABLED])
def test_a_clock_that_was_set_back_moves_no_deadline_beyond_half_an_hour(last):
    job = Job()
    job.now_ms += 6 * HOUR_MS
    job.run(HEALTHY)
    job.run(last)
    job.now_ms = START_MS
    job.run(DISABLED, minutes=0)
    assert job.state.deadlines_ms == {"vault/kv/no-key": START_MS + 30 * MINUTE_MS}
