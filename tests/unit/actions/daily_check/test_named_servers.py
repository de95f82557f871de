"""Each SQL Server that the kit names is checked daily, and gets a task after a recovery."""

from types import SimpleNamespace

import pytest

from drengine.actions.consumers.server_tasks import find_former_host, sql_server_tasks
from drengine.actions.daily_check.named_servers import named_server_findings
from drengine.common.addresses import NamedKeyStore
from drengine.estate.check_findings import CheckFinding
from drengine.estate.hsm.roles import CRYPTO_AUDITOR, CRYPTO_SERVICE_USER
from drengine.evidence.report.readiness import HsmReadiness, ReadinessCheck
from drengine.runbook.types.catalogue import READ_ACCESS
from drengine.runbook.types.findings import STOPS, Severity

KEYS = [
    {"name": "TDE", "version": "1", "enabled": False, "created": 1},
    {"name": "TDE", "version": "2", "enabled": True, "created": 2},
]


def check(*keys, scope="/keys", role=CRYPTO_SERVICE_USER, key_roles_known=True):
    inventory = {
        "hsm": {"name": "prod"},
        "keys": KEYS,
        "roles": [{"scope": scope, "role": role, "principal": "ABC"}],
        "key_roles_known": key_roles_known,
        "sql_servers": [{"instance": "SQL01", "keys": [*keys], "principal": "abc"}],
    }
    return list(named_server_findings(inventory, 0))


@pytest.mark.parametrize("scope", ["/", "/keys", "/keys/tde"])
def test_usable_versions_with_a_role_are_no_finding(scope):
    assert check("tde/2", scope=scope) == []


@pytest.mark.parametrize(
    ("key", "reason"), [("tde/3", "is missing"), ("gone", "is missing"), ("tde/1", "is disabled")]
)
def test_each_listed_version_is_checked(key, reason):
    (finding,) = check("tde/2", key)
    assert finding.message.endswith(f"in prod, {key} {reason}")
    assert finding.facts[STOPS]


def test_a_disabled_version_of_a_key_that_is_listed_without_one_is_a_doubt():
    (finding,) = check("tde")
    assert (finding.severity, "TDE/1" in finding.message) == (Severity.INFO, True)


@pytest.mark.parametrize("assigned", [{"scope": "/keys/other"}, {"role": CRYPTO_AUDITOR}])
def test_a_missing_role_is_reported_with_the_command_that_assigns_it(assigned):
    (finding,) = check("tde/2", **assigned)
    assert finding.facts[STOPS]
    assert "--scope /keys/tde" in finding.advice


def test_the_headline_does_not_say_that_a_server_would_make_a_recovery_fail():
    (finding,) = check("gone")
    todo = (
        CheckFinding(finding.rule, finding.message, "", stops=True),
        CheckFinding("roles", "", "", stops=True),
    )
    last = ReadinessCheck("r-1", "prod", False, 0, todo)
    assert HsmReadiness("prod", (last,), todo).headline.startswith(
        "✗ prod: 2 findings, 1 of them would make a recovery fail, 1 of them would leave a SQL"
    )


def test_a_role_that_could_not_be_read_is_unknown():
    (finding,) = check("tde/2", scope="/keys/other", key_roles_known=False)
    assert finding.severity is Severity.INFO


def tasks_after_loss_of(former, by_action=None):
    servers = [
        {"name": name, "instance": name, "kind": kind, "keys": [kind], "principal": "abc"}
        for name, kind in (("SQL01", "primary"), ("SQL02", "secondary"))
    ]
    target, signed = NamedKeyStore("new", "hsm.test"), SimpleNamespace(sql_servers=servers)
    ctx = SimpleNamespace(target=target, signed=signed, run_class="incident")
    ctx.by_action, ctx.first_outputs = by_action or {}, lambda _: {}
    return sql_server_tasks(ctx, f"{former}.hsm.test")


def test_under_a_new_name_each_task_plans_only_its_server_and_secondaries_come_first():
    tasks = tasks_after_loss_of("old")
    inputs = [[word for word in task.commands[0] if "=" in word] for task in tasks]
    assert inputs == [["hsm=new", "servers=SQL02"], ["hsm=new", "servers=SQL01"]]


def test_under_the_old_name_a_task_changes_nothing_and_replaces_no_open_switch():
    checks = tasks_after_loss_of("new")
    assert [task.command for task in checks] == ["", ""]
    assert {task.id for task in checks}.isdisjoint(task.id for task in tasks_after_loss_of("old"))


@pytest.mark.parametrize(
    ("inputs", "former"), [({"source_hsm": "left"}, "left.hsm.test"), ({}, "new.hsm.test")]
)
def test_a_failback_searches_its_target_but_servers_come_from_its_source(inputs, former):
    source, target = NamedKeyStore("left", "hsm.test"), NamedKeyStore("new", "hsm.test")
    ctx = SimpleNamespace(source=source, target=target, inputs=inputs)
    assert find_former_host(ctx, target.host) == former


@pytest.mark.parametrize(
    ("repairs", "expected"),
    [
        ([{"change": "https://new.hsm.test/keys/primary/1"}], ["SQL01"]),
        ([{"recover": "other"}, {"grant": ["def", "/keys"]}], []),
        ([{"grant": ["ABC", "/keys"]}], ["SQL02", "SQL01"]),
        ([{"endpoint": "pe", "zone": ""}], ["SQL02", "SQL01"]),
        ([], ["SQL02", "SQL01"]),
    ],
)
def test_a_triage_leaves_no_task_for_a_server_that_its_causes_do_not_concern(repairs, expected):
    access = {"hsm": {"lets_in": True}, "keys": [], "unread": ""}
    first_read = SimpleNamespace(outputs={"access": access, "repairs": {"changes": repairs}})
    tasks = tasks_after_loss_of("new", {READ_ACCESS: first_read})
    assert [task.resource for task in tasks] == expected
