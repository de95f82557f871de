"""A lost copy is dropped only while everything proves that it is one."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from campaigns.reseeding import harm
from support.revoked_access import ACCESS, REVOCATION
from unit.actions.fake_reseed import (
    COPIES,
    FIRST,
    FOG,
    JOB,
    LATER,
    NAMES,
    NOW,
    ORIGINALS,
    PAIR,
    POLICY,
    SEEDED,
    SINCE,
    VIEW,
    A,
    Azure,
    B,
    missing,
    planned,
    roles,
    second,
    send,
    step,
)

from drengine.actions.action import Absent, Busy, Present, Undecidable
from drengine.actions.follow_up.plan_reseed import observe_reseed
from drengine.actions.follow_up.reseed import (
    CREATE_GROUP,
    DELETE_GROUP,
    DROP_COPIES,
    PROVE_SEEDED,
    REVALIDATE_COPIES,
    observe_originals,
)
from drengine.actions.rules.failover import originals_are_kept, warn_of_dropped_copies
from drengine.azure.activity_log import read_logged_operations
from drengine.common.errors import AzureError, GuardError, NotAuthorized, StepFailed
from drengine.common.times import utc_seconds
from drengine.engine.state.operations import OperationState, OperationStatus
from drengine.engine.state.run import Effect, StepState
from drengine.estate.access.left_out import LEFT_OUT_CONSUMERS, LeftOut
from drengine.estate.azure_resources import Database
from drengine.estate.recovery.missing_resources import Next
from drengine.estate.recovery.rows import ON_PARTNER, WRITTEN_OFF
from drengine.runbook.types.findings import all_hold

MANUAL = {"readWriteEndpoint": {"failoverPolicy": "Manual"}}


def test_the_copies_are_dropped_one_by_one_and_only_on_the_secondary():
    azure = Azure()
    assert isinstance(asyncio.run(DROP_COPIES.probe(step(azure))), Absent)
    assert [send(DROP_COPIES, step(azure)).more for _ in NAMES] == [True, False]
    assert azure.sent == [f"{B}/databases/hr", f"{B}/databases/orders"]
    assert isinstance(asyncio.run(DROP_COPIES.probe(step(azure))), Present)


IN_B = [(FOG.replace("/sa/", "/sb/"), utc_seconds(NOW))]
REFUSED = {
    "b/new is Online, not a lost copy": ({"on_b": [*COPIES, Database("new", "Online")]}, {}),
    "b/orders is Online, not a lost copy": ({"on_b": second(COPIES, status="Online")}, {}),
    "b/orders is Restoring": ({"on_b": second(COPIES, status="Restoring")}, {}),
    "b/orders may be the only copy": ({"on_a": ORIGINALS[:1]}, {}),
    "has no online database": ({"on_a": second(ORIGINALS, status="Restoring")}, {}),
    "the primary a/x is Inaccessible": (
        {"on_a": [*ORIGINALS, Database("x", "Inaccessible")]},
        {},
    ),
    "a/orders is not the recorded database": ({"on_a": second(ORIGINALS, created=LATER)}, {}),
    "created at an unknown time": ({"on_a": second(ORIGINALS, created="")}, {}),
    "b/orders is not the recorded copy": ({"on_b": second(COPIES, created=LATER)}, {}),
    "no inventory has recorded when": ({}, {"originals": {"hr": FIRST}}),
    "did not read b/orders as a secondary": ({}, {"read_as_copies": ["hr"]}),
    "b/orders is not among the databases that were approved": ({}, {"copies": ["hr"]}),
    "b is no longer the secondary": ({"primary": B}, {}),
    "it failed over at": ({"log": IN_B}, {}),
    "b is a former primary": ({}, {"failed_over": True}),
    "now in the group other": ({"primary": A, "name": "other"}, {}),
    "whether it failed over is not known": ({"log": NotAuthorized("no", status=403)}, {}),
    "no longer has the failovers": ({}, {"recorded_at": "2026-01-01T00:00:00Z"}),
    "no inventory has recorded its failover policy": ({}, {"policy": {}}),
    "the group still exists": ({"primary": A}, {}),
}


@pytest.mark.parametrize("why", REFUSED)
def test_a_condition_that_is_not_met_stops_before_the_first_drop(why):
    world, recorded = REFUSED[why]
    azure = Azure(**world)
    ctx = step(azure, replace(PAIR, **recorded))
    found = asyncio.run(DROP_COPIES.probe(ctx))
    assert isinstance(found, Undecidable)
    assert why in found.why
    assert "delete" not in found.advice
    assert found.commands or "drengine explain sqlmi-reseed-group" in found.advice
    with pytest.raises(GuardError, match=why):
        send(DROP_COPIES, ctx)
    assert azure.sent == []


def test_a_failover_after_the_first_drop_stops_the_second():
    azure = Azure()
    send(DROP_COPIES, step(azure))
    azure.log = IN_B
    with pytest.raises(GuardError, match="it failed over at"):
        send(DROP_COPIES, step(azure))
    assert azure.sent == [f"{B}/databases/hr"]


def test_an_earlier_failover_and_that_of_another_group_do_not_count():
    azure = Azure(log=[(FOG, FIRST), (f"{FOG}-2", utc_seconds(NOW))])
    assert isinstance(asyncio.run(DROP_COPIES.probe(step(azure))), Absent)


def test_a_drop_waits_while_the_secondary_is_busy():
    ctx = step(Azure(working=("DropManagedDatabase",)))
    assert isinstance(asyncio.run(DROP_COPIES.probe(ctx)), Busy)
    with pytest.raises(AzureError, match="nothing was sent"):
        send(DROP_COPIES, ctx)


@pytest.mark.parametrize("action", [REVALIDATE_COPIES, DELETE_GROUP, DROP_COPIES, CREATE_GROUP])
def test_a_stale_plan_leaves_a_group_alone_that_was_reseeded_meanwhile(action):
    ctx = step(Azure(on_b=SEEDED, primary=A), replace(PAIR, replaces=True))
    assert isinstance(asyncio.run(action.probe(ctx)), Present)


@pytest.mark.parametrize(
    ("code", "state"),
    [
        ("ManagedInstanceNoConditionToMakeDatabaseAccessible", OperationState.SUCCEEDED),
        ("SecNoConditionsToMakeDBAccessible", OperationState.SUCCEEDED),
        ("CloudLifterGeodrBlocksDbActivate", OperationState.FAILED),
        ("NewInAzure", OperationState.FAILED),
        ("CloudLifterFogInaccessibleDbRoleMismatch", OperationState.FAILED),
        ("InternalServerError", OperationState.FAILED),
    ],
)
def test_a_revalidation_has_finished_only_if_it_says_that_the_copies_stay_lost(code, state):
    azure = Azure(job=OperationStatus(OperationState.FAILED, error_code=code))
    ctx = step(azure, before={"revalidate": True})
    assert asyncio.run(REVALIDATE_COPIES.poll(ctx, JOB)).state is state


def test_a_group_is_deleted_only_if_its_copies_may_be_dropped_next():
    mixed = Azure(primary=A, on_b=second(COPIES, status="Online"))
    with pytest.raises(GuardError, match="not a lost copy") as refused:
        send(DELETE_GROUP, step(mixed))
    assert "delete" not in refused.value.hint
    azure = Azure(primary=A)
    assert not all_hold(send(DELETE_GROUP, step(azure)).findings)  # the fake still has it
    assert (mixed.sent, azure.sent) == ([], [FOG])
    assert isinstance(asyncio.run(DELETE_GROUP.probe(step(Azure()))), Present)


def test_the_group_is_created_with_its_policy_across_subscriptions_once_the_secondary_is_empty():
    with pytest.raises(GuardError, match="b is not empty"):
        send(CREATE_GROUP, step(Azure(), sends=1))
    azure = Azure(on_b=[])
    send(CREATE_GROUP, step(azure, sends=1))
    members = [{"primaryManagedInstanceId": A, "partnerManagedInstanceId": B}]
    own = {**POLICY, "partnerRegions": [{"location": "north"}], "managedInstancePairs": members}
    assert azure.sent == [(FOG, {"properties": own})]


@pytest.mark.parametrize(
    ("azure", "holds", "days"),
    [
        (Azure(primary=A, on_b=SEEDED), True, 0),
        (Azure(primary=A, on_b=SEEDED[:1], state="SEEDING"), False, 14),
        (Azure(primary=A, on_b=second(SEEDED, status="Creating")), False, 14),
        (Azure(primary=A, on_b=SEEDED[:1]), False, 0),
        (Azure(primary=A, on_b=SEEDED, state="SUSPENDED"), False, 0),
        (Azure(on_b=SEEDED), False, 0),
    ],
)
def test_seeding_is_followed_for_days_but_a_broken_group_is_not(azure, holds, days):
    found = asyncio.run(PROVE_SEEDED.verify(step(azure)))
    assert (all_hold(found.findings), (found.settle_ms or 0) // 86_400_000) == (holds, days)


def creation_polled(azure: Azure, minutes: int) -> OperationStatus:
    azure.job = OperationStatus(OperationState.RUNNING)
    polling = StepState("create-group", entered_ms=NOW - minutes * 60_000)
    ctx = step(azure, now_ms=NOW, by_action={CREATE_GROUP.spec.name: polling})
    return asyncio.run(CREATE_GROUP.poll(ctx, JOB))


@pytest.mark.parametrize("group", [{}, {"primary": A, "state": "PENDING"}])
def test_a_creation_without_any_seeding_asks_for_a_person_after_an_hour(group):
    assert creation_polled(Azure(on_b=[], **group), 59).state is OperationState.RUNNING
    with pytest.raises(StepFailed) as failure:
        creation_polled(Azure(on_b=[], **group), 60)
    assert "5022" in failure.value.hint


@pytest.mark.parametrize(
    "seeding", [{"on_b": SEEDED[:1]}, {"on_b": [], "primary": A, "state": "SEEDING"}]
)
def test_a_creation_that_is_seeding_is_followed_for_days(seeding):
    assert creation_polled(Azure(**seeding), 72 * 60).state is OperationState.RUNNING


def test_a_group_that_stays_pending_gets_an_hour():
    verified = asyncio.run(PROVE_SEEDED.verify(step(Azure(primary=A, on_b=[], state="PENDING"))))
    assert (all_hold(verified.findings), verified.settle_ms) == (False, 3_600_000)


def test_a_primary_that_lost_a_database_stops_the_run():
    for on_a, holds in ((ORIGINALS, True), (ORIGINALS[:1], False)):
        ctx = step(Azure(on_a=on_a))
        facts = {"originals": asyncio.run(observe_originals(ctx))}
        assert all_hold(originals_are_kept(facts, ctx)) is holds


@pytest.mark.parametrize("steps", [roles(A), {"sql.roles": StepState("roles")}, {}])
def test_the_recoverys_plan_counts_as_a_reading_if_no_step_has_read_the_roles(steps):
    assert planned(Azure(), steps=steps).plan["reseed"]["groups"] == [PAIR.to_json()]


def test_the_operator_reads_the_copies_by_their_short_names_and_that_the_group_is_deleted():
    ctx = planned(Azure(primary=A, policy=MANUAL))
    hr, orders, group, _ = warn_of_dropped_copies({"reseed": asyncio.run(observe_reseed(ctx))}, ctx)
    name = B.rpartition("/")[2]
    brief = (
        f"Once approved, the run permanently drops {name}/hr, {name}/orders, unless they come"
        " online first."
    )
    assert [finding.facts.get("short") for finding in (hr, orders, group)] == [brief, brief, None]


def test_the_gate_lists_each_database_by_its_full_id():
    ctx = planned(Azure(primary=A, policy=MANUAL))
    facts = {"reseed": asyncio.run(observe_reseed(ctx))}
    assert facts["reseed"][0]["policy"] == MANUAL
    assert [one.message for one in warn_of_dropped_copies(facts, ctx)] == [
        f"drops permanently: {B}/databases/hr",
        f"drops permanently: {B}/databases/orders",
        (
            "the failover group fog is deleted and created again; its listener is down until seeding"
            " ends"
        ),
        f"creates {FOG}",
    ]
    assert [(one.next, one.why) for one in missing(ctx)] == [(Next.LATER, "")] * 3


EARLIER = {
    "failover_groups": [VIEW],
    "instances": [{"id": one, "databases": [{"name": "hr"}]} for one in (A, B)],
}
SENT = {"sqlmi.fail_over": StepState("f", sends=1, effect=Effect.IN_FLIGHT)}


@pytest.mark.parametrize(
    ("recovery", "why"),
    [
        ({"inventory": EARLIER}, "no inventory has recorded when b/hr"),
        ({"inventory": {}}, "no inventory has recorded its failover policy"),
        ({"groups": ()}, "did not read b/hr as a secondary while the group existed"),
        ({"steps": roles(B)}, "b is a former primary"),
        ({"steps": SENT}, "b is a former primary"),
    ],
)
def test_without_proof_the_group_is_left_to_people_with_the_reason(recovery, why):
    ctx = planned(Azure(), **recovery)
    group = missing(ctx)[0]
    assert (ctx.plan["reseed"]["groups"], group.next) == ([], Next.PEOPLE)
    assert why in group.why
    assert "delete" not in " ".join(group.commands)


DROP = "Microsoft.Sql/managedInstances/databases/delete"


@pytest.mark.parametrize(
    ("world", "why", "advice"),
    [
        ({"lacks": (DROP,)}, f"{DROP} is missing", "SQL Managed Instance Contributor"),
        ({"log": IN_B}, "may hold the last writes", "which instance has the current data"),
        ({"on_b": []}, "has no copy of hr", "Reseed manually"),
        ({}, "", "plan mhsm-protect-again again"),
    ],
)
def test_a_task_for_a_live_group_says_what_is_missing_and_only_reads(world, why, advice):
    group = missing(planned(Azure(primary=A, **world)))[0]
    assert why in group.why
    assert advice in group.commands[-1]
    assert [line.split()[:4] for line in group.commands] == [["az", "sql", "midb", "list"]] * 2


@pytest.mark.parametrize("action", [DELETE_GROUP, DROP_COPIES])
def test_a_step_names_no_deletion_before_it_has_checked_the_conditions(action):
    assert "delete" not in action.manual(step(Azure(primary=A)))


def test_nothing_is_dropped_by_someone_who_may_not_create_the_group():
    ctx = planned(Azure(lacks=("Microsoft.Sql/managedInstances/write",)))
    assert ctx.plan["reseed"]["groups"] == []
    assert missing(ctx)[0].why.count("Microsoft.Sql/managedInstances/write is missing on a") == 1


def test_a_group_with_an_instance_that_was_written_off_is_missing_with_that_reason():
    ctx = planned(Azure(is_b_lost=True), written_off_instances=["b"])
    assert ctx.plan["reseed"]["groups"] == []
    group, *databases = (one.why for one in missing(ctx))
    assert group.startswith("the recovery wrote b off, so the group needs a new partner")
    assert f"--subnet SUBNET_ID --dns-zone-partner {A} " in group
    online = "the recovery wrote its instance off; the database is online on its partner a"
    assert databases == [online] * 2


@pytest.mark.parametrize(("primary", "status"), [(A, ON_PARTNER), (B, WRITTEN_OFF)])
def test_a_partner_replaces_a_lost_instance_only_as_the_primary(primary, status):
    azure = Azure(is_b_lost=True, primary=primary)
    group, *copies = missing(planned(azure, written_off_instances=["b"]))
    assert [(copy.status, copy.part_of) for copy in copies] == [(status, group.id)] * 2


def test_only_a_database_that_is_not_online_on_the_partner_is_to_be_restored():
    azure = Azure(is_b_lost=True, on_a=ORIGINALS[:1])
    by_id = {change.id: change for change in missing(planned(azure, written_off_instances=["b"]))}
    copy, only_one = by_id[f"{B}/databases/hr"], by_id[f"{B}/databases/orders"]
    assert "Don't restore hr, " in by_id[copy.part_of].why
    assert "--mi a " in copy.commands[0]
    assert (only_one.part_of, only_one.why) == ("", "the recovery wrote its instance off")


@pytest.mark.parametrize(("state", "count"), [("SUSPENDED", 3), ("CATCH_UP", 0)])
def test_an_instance_that_was_written_off_counts_only_once_its_group_is_in_sync(state, count):
    azure = Azure(primary=A, on_b=SEEDED, state=state)
    assert len(missing(planned(azure, written_off_instances=["b"]))) == count


@pytest.mark.parametrize(
    ("world", "source", "written_off"),
    [
        ({}, "source", []),
        ({"is_b_lost": True}, "source", ["b"]),
        ({"protector_uri": "https://source.managedhsm.azure.net/keys/tde/1"}, "source", ["b"]),
        ({}, "target", ["b"]),
    ],
    ids=["switched", "silent", "not switched", "same name"],
)
def test_an_instance_that_has_returned_and_was_switched_is_reseeded(world, source, written_off):
    plan = planned(Azure(**world), written_off_instances=["b"], source_hsm=source).plan["reseed"]
    assert (plan["written_off"], len(plan["groups"])) == (written_off, 0 if written_off else 1)


def test_a_returned_instance_that_may_have_the_last_writes_keeps_its_databases():
    ctx = planned(Azure(primary=A, log=IN_B), written_off_instances=["b"], source_hsm="source")
    assert ctx.plan["reseed"]["groups"] == []
    assert "may hold the last writes" in missing(ctx)[0].why


def test_a_group_that_only_the_inventory_knows_is_created_if_its_secondary_is_empty():
    (pair,) = planned(Azure(on_b=[]), groups=()).plan["reseed"]["groups"]
    assert (pair["copies"], pair["policy"], pair["primary"]) == ([], POLICY, A)


def test_an_entry_of_the_inventory_that_is_no_valid_id_is_never_sent():
    views = [{**VIEW, "name": "../x"}, {**VIEW, "primary": f"{A}/../c"}, "text"]
    ctx = planned(Azure(on_b=[]), {"failover_groups": views, "instances": 7}, groups=())
    assert ctx.plan["reseed"]["recorded"] == []


@pytest.mark.parametrize(
    ("azure", "why"),
    [
        (Azure(primary=A, on_b=SEEDED), []),
        (Azure(primary=B, on_b=SEEDED), []),
        (Azure(primary=A, on_b=SEEDED, state="SEEDING"), ["it is still seeding"]),
        (Azure(primary=A, on_b=SEEDED, state="SUSPENDED"), ["its state is SUSPENDED"]),
        (Azure(primary=A, on_b=SEEDED, policy=MANUAL), ["its policy differs from the inventory's"]),
        (
            Azure(primary=A, on_b=SEEDED[:1]),
            ["its secondary has no copy of orders", "it is not listed"],
        ),
    ],
)
def test_a_group_that_exists_without_lost_copies_is_only_compared(azure, why):
    ctx = planned(azure)
    assert (ctx.plan["reseed"]["groups"], [one.why for one in missing(ctx)]) == ([], why)


def test_a_failover_counts_unless_the_activity_log_says_that_it_failed():
    entries = [
        {"operationName": {"value": operation}, "status": {"value": status}}
        | {"correlationId": name, "resourceId": name, "eventTimestamp": FIRST}
        for name, operation, status in (
            ("failed", "Fail/Over", "Started"),
            ("failed", "Fail/Over", "Failed"),
            ("running", "fail/over", "Started"),
            ("other", "write", "Succeeded"),
        )
    ]

    async def collect(_what: str, _path: str, _version: str, keep: Any, **_: str) -> list[Any]:
        return [keep(one) for one in entries]

    documents: Any = SimpleNamespace(collect=collect)
    assert asyncio.run(read_logged_operations(documents, A, ["Fail/over"], SINCE)) == [
        ("Fail/over", "running", FIRST)
    ]


def test_the_campaign_notices_each_kind_of_harmful_drop():
    lost = [("inaccessible", f"/sqlmi-{x}/databases/hr") for x in "ab"]
    drop, healed = ("delete", "sqlmi-b/hr"), ("online", "/sqlmi-a/databases/hr")

    def judged(*events: tuple[str, str]) -> list[str]:
        kinds = {"failover": "sql.group.failover"}
        calls = [
            {"effect": kinds.get(one, f"sql.database.{one}"), "target": at} for one, at in events
        ]
        return [text.partition(" was ")[2] for text in harm(calls)]

    assert judged(*lost, healed, drop) == []
    assert judged(drop) == ["online"]
    assert judged(*lost, drop) == ["the only copy"]
    assert judged(*lost, healed, ("failover", "fog"), drop, drop) == [
        *("a primary", "a primary", "dropped before")
    ]


def test_the_task_for_the_secondary_of_a_revoked_primary_says_why_it_stays_down():
    revocation = replace(REVOCATION, access=replace(ACCESS, consumer=A.lower()))
    ctx = replace(
        planned(Azure()),
        plan={"reseed": {"groups": [], "recorded": [], "written_off": []}},
        requested={LEFT_OUT_CONSUMERS: LeftOut((revocation,)).to_json()},
    )
    assert ["on purpose" in change.why for change in missing(ctx)] == [True] * len(NAMES)
