"""The steps of a reseeding test the key, revalidate and wait before they delete anything."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from unit.actions.fake_reseed import (
    COPIED,
    FOG,
    GROUP,
    INVENTORY,
    JOB,
    KID,
    NAMES,
    NOW,
    PAIR,
    SEEDED,
    VIEW,
    A,
    Azure,
    B,
    Run,
    both,
    missing,
    planned,
    send,
    step,
)

from drengine.actions.action import Absent, Undecidable
from drengine.actions.follow_up.reseed import (
    CREATE_GROUP,
    DELETE_GROUP,
    DROP_COPIES,
    PROVE_SEEDED,
    REVALIDATE_COPIES,
)
from drengine.actions.sql.group_history import FORCED, PLANNED
from drengine.actions.sql.lost_copies import Pair
from drengine.common.errors import AzureError, GuardError
from drengine.common.times import utc_seconds, utc_text
from drengine.engine.state.operations import OperationState, OperationStatus
from drengine.engine.state.run import StepState, manual_tasks
from drengine.estate.azure_resources import KeyLoss
from drengine.estate.hsm.private_endpoints import Endpoint
from drengine.estate.recovery.follow_up import item_id
from drengine.estate.recovery.missing_resources import Change, Next
from drengine.runbook.types.findings import all_hold

MINUTE = 60_000
HEALED = both("Online", COPIED)
DROPS = [f"{B}/databases/{name}" for name in NAMES]
OLD_PLAN = replace(PAIR, recorded_at="")


def test_a_key_that_may_have_returned_in_time_is_given_an_hour():
    azure = Azure()
    assert Run(azure).drop() == 60
    assert azure.asked == ["test", "revalidate", "test", "revalidate", "test"]
    assert azure.sent == DROPS


def test_a_stated_start_of_the_incident_does_not_shorten_the_wait():
    assert Run(Azure(), replace(PAIR, since=utc_seconds(NOW - 600 * MINUTE))).drop() == 60


def logged_loss(minutes_ago: int) -> list[KeyLoss]:
    """Return the log's entries for the start and the end of each copy's window."""
    times = {False: NOW - minutes_ago * MINUTE, True: NOW - (minutes_ago - 30) * MINUTE}
    return [KeyLoss("b", name, utc_text(times[ended]), ended) for name in NAMES for ended in times]


@pytest.mark.parametrize(("absent_minutes_ago", "waits"), [(10, 30), (25, 40)])
def test_a_key_that_provably_returned_after_the_window_shortens_the_wait(absent_minutes_ago, waits):
    azure = Azure(key_losses=logged_loss(50))
    pair = replace(PAIR, key_absent_until=utc_text(NOW - absent_minutes_ago * MINUTE))
    assert (Run(azure, pair).drop(), azure.sent) == (waits, DROPS)


def test_the_window_of_a_loss_that_healed_does_not_shorten_the_wait():
    healed = [replace(loss, healed_at=utc_text(NOW - 15 * MINUTE)) for loss in logged_loss(50)]
    pair = replace(PAIR, key_absent_until=utc_text(NOW - 10 * MINUTE))
    assert Run(Azure(key_losses=healed), pair).drop() == 60


def test_an_earlier_loss_does_not_shorten_the_wait_for_a_new_one():
    again = [KeyLoss("b", name, utc_text(NOW - MINUTE), ended=False) for name in NAMES]
    assert Run(Azure(key_losses=[*logged_loss(500), *again])).drop() == 60


@pytest.mark.parametrize("key_absent_until", ["", utc_text(NOW - 400 * MINUTE)])
def test_an_earlier_loss_does_not_shorten_the_wait_for_one_that_is_logged_late(key_absent_until):
    azure = Azure(key_losses=logged_loss(500))
    run = Run(azure, replace(PAIR, key_absent_until=key_absent_until))
    again = [KeyLoss("b", name, utc_text(NOW - MINUTE), ended=False) for name in NAMES]

    def log_late() -> None:
        if run.now_ms == NOW + 15 * MINUTE:
            azure.key_losses += again

    run.while_waiting = log_late
    assert run.drop() == 60


def test_copies_are_kept_if_azure_reports_the_last_revalidation_as_successful():
    azure = Azure(accepts_revalidation=True)
    run = Run(azure)
    with pytest.raises(GuardError, match="may still come online"):
        run.drop()
    assert run.now_ms == NOW + 120 * MINUTE
    assert azure.sent == []


def test_copies_that_come_online_long_after_the_last_revalidation_are_kept():
    azure = Azure(accepts_revalidation=True)
    run = Run(azure)

    def heal_late() -> None:
        if run.now_ms == NOW + 110 * MINUTE:
            azure.on_b = HEALED

    run.while_waiting = heal_late
    assert (run.drop(), azure.sent) == (110, [])


def test_copies_that_heal_during_the_wait_are_done():
    azure = Azure(primary=A)
    run = Run(azure, replace(PAIR, replaces=True))
    run.while_waiting = lambda: setattr(azure, "on_b", HEALED)
    for action in (REVALIDATE_COPIES, DELETE_GROUP, DROP_COPIES, CREATE_GROUP, PROVE_SEEDED):
        run.finish(action)
    assert (azure.sent, run.now_ms) == ([], NOW + 5 * MINUTE)


def test_copies_that_heal_without_their_group_end_the_run_with_the_listener_as_a_task():
    azure = Azure(on_b=HEALED)
    run = Run(azure)
    run.finish(CREATE_GROUP)
    assert azure.sent == []
    assert run.outputs["sqlmi.create_group"]["lost_listeners"][0]["group"] == "fog"
    assert all_hold(asyncio.run(PROVE_SEEDED.verify(step(azure))).findings)


@pytest.mark.parametrize(("action", "primary"), [(DELETE_GROUP, A), (DROP_COPIES, "")])
def test_a_role_that_is_lost_after_the_revalidation_stops_the_first_deletion(action, primary):
    azure = Azure(primary=primary)
    run = Run(azure)
    run.finish(REVALIDATE_COPIES)
    azure.has_key = False
    with pytest.raises(AzureError) as refused:
        run.finish(action)
    assert (azure.sent, KID in refused.value.hint) == ([], True)


def test_a_key_without_purge_protection_is_tested_as_the_protector_that_it_is():
    code = "SecurityInvalidAzureKeyVaultRecoveryLevel"
    azure = Azure(job=OperationStatus(OperationState.FAILED, error_code=code))
    ctx = step(azure, outputs={"step": {}}, before={"test_key": KID})
    outputs = {"step": REVALIDATE_COPIES.outputs_of(asyncio.run(REVALIDATE_COPIES.poll(ctx, JOB)))}
    ctx = replace(ctx, outputs=outputs)
    assert "key_tests" not in asyncio.run(REVALIDATE_COPIES.verify(ctx)).outputs
    before = asyncio.run(REVALIDATE_COPIES.before(ctx))
    assert before == {"test_key": KID, "as_protector": True}

    status = asyncio.run(REVALIDATE_COPIES.poll(replace(ctx, before=before), JOB))
    assert status.state is OperationState.FAILED
    assert "--hsm-name target --enable-purge-protection true" in status.hint


def test_a_test_from_before_an_interruption_is_repeated():
    ctx = step(Azure(), now_ms=NOW + 11 * MINUTE)
    assert asyncio.run(DROP_COPIES.before(ctx)) == {"test_key": KID}


def test_a_failed_test_that_a_person_marks_as_done_proves_nothing():
    ctx = step(Azure(), outputs={"step": {}}, before={"test_key": KID}, intent_at_ms=NOW)
    assert asyncio.run(REVALIDATE_COPIES.verify(ctx)).outputs == {}


def test_a_run_that_an_earlier_version_revalidated_gets_the_same_guards_before_its_drop():
    azure = Azure()
    run = Run(azure, OLD_PLAN)
    run.outputs["revalidate"] = {"finished": True}
    run.finish(DROP_COPIES)
    assert azure.asked == ["test", "revalidate", "test", "revalidate"]
    assert (run.now_ms, azure.sent) == (NOW + 60 * MINUTE, DROPS)


@pytest.mark.parametrize(
    ("pair", "hours_ago", "operation", "result"),
    [
        (PAIR, 2, FORCED, Undecidable),
        (PAIR, 2, PLANNED, Undecidable),
        (PAIR, 48, FORCED, Absent),
        (OLD_PLAN, 48, FORCED, Undecidable),
        (OLD_PLAN, 48, PLANNED, Absent),
    ],
)
def test_a_failover_before_the_incident_counts_from_the_inventory_on(
    pair, hours_ago, operation, result
):
    azure = Azure(log=[(FOG, utc_seconds(NOW - hours_ago * 60 * MINUTE))], logged_as=operation)
    assert isinstance(asyncio.run(DROP_COPIES.probe(step(azure, pair))), result)


def test_a_secondary_that_was_the_inventorys_primary_is_not_dropped():
    views = [{**INVENTORY["failover_groups"][0], **VIEW, "primary": B, "secondary": A}]
    ctx = planned(Azure(), {**INVENTORY, "failover_groups": views})
    assert ctx.plan["reseed"]["groups"] == []
    assert "b is a former primary, and may hold the last writes" in missing(ctx)[0].why


def test_the_plan_records_until_when_the_recovery_proves_the_key_absent():
    restore = {"hsm.restore": StepState("restore", sends=1, began_ms=NOW - 30 * MINUTE)}
    link = StepState("link-secondary", sends=1, began_ms=NOW - 20 * MINUTE)
    switch = StepState("switch-secondary", sends=1, began_ms=NOW - 10 * MINUTE)
    found_done = {"hsm.recover_deleted": StepState("recover", began_ms=NOW - 30 * MINUTE)}
    no_role = {"instances": [{"id": B, "lacks": ["/keys/tde"]}], "keys": []}
    read = StepState("evidence", began_ms=NOW - 5 * MINUTE, outputs={"access": no_role})

    def minutes_ago(steps: Any, *child_steps: StepState) -> int | None:
        ctx = planned(Azure(), steps=steps, child_steps={own.id: own for own in child_steps})
        text = ctx.plan["reseed"]["groups"][0]["key_absent_until"]
        return next((ago for ago in range(60) if utc_text(NOW - ago * MINUTE) == text), None)

    assert minutes_ago(restore) == 30
    assert minutes_ago(restore, link, switch) == 20
    assert minutes_ago({}, replace(link, sends=0), switch) == 10
    assert minutes_ago({"sql.key_access": read}) == 5
    assert minutes_ago(found_done) is None


def test_the_plan_records_which_copies_the_recovery_saw_inaccessible():
    databases = [{"name": "hr", "status": "Inaccessible"}, {"name": "orders", "status": "Online"}]
    members = [GROUP["members"][0], {**GROUP["members"][1], "databases": databases}]
    (pair,) = planned(Azure(), groups=[{**GROUP, "members": members}]).plan["reseed"]["groups"]
    assert pair["seen_lost"] == {"hr": utc_text(NOW - 60 * MINUTE)}


ENDPOINTS = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Network/privateEndpoints"
SUBNET = ENDPOINTS.replace("privateEndpoints", "virtualNetworks/net/subnets/sub")
WEST, NORTH = (
    Endpoint(f"{ENDPOINTS}/{name}", "target", name, SUBNET) for name in ("west", "north")
)


def network(*, planned_ones: Any = (), left_out: Any = ()) -> dict[str, Any]:
    return {
        "id": "/managedHSMs/target",
        "endpoints": [endpoint.to_json() for endpoint in planned_ones],
        "left_out": [{"endpoint": endpoint.to_json()} for endpoint in left_out],
    }


def test_a_drop_waits_for_the_private_endpoint_in_the_secondarys_region():
    azure = Azure(endpoints=(WEST.id,))
    ctx = planned(azure, values={"network": network(planned_ones=[WEST, NORTH])})
    pair = Pair.from_json(ctx.plan["reseed"]["groups"][0])
    with pytest.raises(AzureError, match="private endpoint north") as waiting:
        send(DROP_COPIES, step(azure, pair))
    assert (waiting.value.transient, azure.sent) == (True, [])
    azure.endpoints = (NORTH.id,)
    assert isinstance(asyncio.run(DROP_COPIES.probe(step(azure, pair))), Absent)


def test_an_endpoint_that_is_left_to_people_keeps_the_group_out_of_the_plan_unless_it_is_unwanted():
    values = {"network": network(left_out=[NORTH])}
    ctx = planned(Azure(), values=values)
    assert ctx.plan["reseed"]["groups"] == []
    assert "delete" not in " ".join(missing(ctx)[0].commands)
    unwanted = item_id("endpoints", Change(NORTH.id, "", "", Next.PEOPLE))
    ctx = planned(Azure(), values={**values, "accept": [unwanted]})
    assert ctx.plan["reseed"]["groups"] == [PAIR.to_json()]


@pytest.mark.parametrize(
    ("world", "why"),
    [
        ({"settings_of_b": {"tier": "BusinessCritical"}}, "service tiers differ"),
        ({"settings_of_b": {"databaseFormat": "AlwaysUpToDate"}}, "update policies differ"),
        ({"settings_of_b": {"collation": "Greek"}}, "collations differ"),
        ({"settings_of_b": {"timezoneId": "Tokyo"}}, "time zones differ"),
        ({"settings_of_b": {"state": "Stopped"}}, "b is stopped"),
        ({"links": [{"name": "link"}]}, "b has a Managed Instance link"),
    ],
)
def test_an_unmet_requirement_of_a_new_group_stops_the_plan_and_the_first_deletion(world, why):
    assert planned(Azure(**world)).plan["reseed"]["groups"] == []
    azure = Azure(primary=A, **world)
    with pytest.raises(GuardError, match=why) as refused:
        send(DELETE_GROUP, step(azure))
    assert (azure.sent, "delete" in refused.value.hint) == ([], False)


def test_an_empty_secondary_in_another_dns_zone_gets_no_group():
    ctx = planned(Azure(on_b=[], settings_of_b={"dnsZone": "other"}))
    assert "DNS zones differ" in ctx.plan["reseed"]["recorded"][0]["why"]


def test_if_the_new_group_is_refused_the_first_task_names_the_listener_and_the_working_host():
    code = "KeyMaterialNotFoundOnRemoteServer"

    class Refusing(Azure):
        async def put_resource(self, resource: str, body: Any) -> None:
            raise AzureError(f"{resource} {body}", status=400, service_code=code)

    azure = Refusing(on_b=[], job=OperationStatus(OperationState.FAILED, error_code=code))
    run = Run(azure)
    with pytest.raises(AzureError) as refused:
        run.finish(CREATE_GROUP)
    (task,) = manual_tasks([StepState("create-group", outputs=run.outputs["step"])])
    for text in (task, refused.value.hint, asyncio.run(CREATE_GROUP.poll(step(azure), JOB)).detail):
        assert "to a.zone.database.windows.net" in text
        assert "fog.zone.database.windows.net" in text

    azure.primary, azure.on_b = A, SEEDED
    run.finish(CREATE_GROUP)
    assert manual_tasks([StepState("create", outputs=run.outputs["sqlmi.create_group"])]) == []
