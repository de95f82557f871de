"""A person without an operator's key reaches approvers, and gains nothing without two of them."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from support import kits
from support.notices import NoticesTo
from support.unverified_sender import (
    ADA,
    BEN,
    CYD,
    DORA,
    current_call,
    identity,
    send,
    sender,
    unverified_run,
)

from drengine.common.errors import GuardError, InputFileError, UsageError
from drengine.driver.request_gate import unverified_terms
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import UnverifiedMark, UnverifiedOperator
from drengine.estate.signed_estate import KIT
from drengine.host.reporter import SILENT
from drengine.host.sign_in import SignIn
from drengine.kit.format.call import sign_unverified_call
from drengine.kit.format.members import remove
from drengine.kit.identity import save_identity
from drengine.kit.journals import kit_runs
from drengine.kit.manage_people import pending_join_requests
from drengine.kit.messages import open_calls, queue_call
from drengine.kit.options import KitOptions
from drengine.kit.run_link import CALL_FILE, KitLink, exchange_folder, link_to_kit
from drengine.kit.runbooks import Runbooks
from drengine.kit.unsigned_recoveries import unsigned_incidents, unverified_calls
from drengine.recover.planner.needed_people import needs_second_person
from drengine.recover.planner.options import REBUILD, RecoveryOption
from drengine.runbook.types.runbook import RunClass
from drengine.runs.decisions.waiting import check_nothing_is_hidden, open_gates
from drengine.runs.drive.calls import ask_gates_again
from drengine.runs.drive.kit_transfer import copy_to_kit
from drengine.runs.drive.options import KitAccess, Outputs, Start
from drengine.runs.drive.with_kit import RunKit
from drengine.runs.status.view import read_run

pytestmark = pytest.mark.expensive

__all__ = ["unverified_run"]  # a fixture


def pass_gate(unverified_run):
    unverified_run.gate.decide(BEN, role="")
    unverified_run.gate.decide(ADA)
    unverified_run.gate.chain.append(R.STEP_SUCCEEDED, {"step": "agree", "outputs": {}})


def ceremonies(kit):
    return [ceremony.target for call in open_calls(kit) for ceremony in call.ceremonies]


def test_the_first_gate_needs_the_role_and_one_more_person_in_any_role(unverified_run):
    unverified_run.gate.decide(BEN, role="")
    unverified_run.gate.decide(CYD, role="")
    assert (unverified_run.gate.gate.approvers, unverified_run.gate.gate.suffices(1)) == (
        ("approver:ben",),
        False,
    )
    unverified_run.gate.decide(ADA)
    assert unverified_run.gate.gate.suffices(1)


def test_the_holder_of_the_role_does_not_pass_the_first_gate_alone(unverified_run):
    unverified_run.gate.decide(ADA)
    assert (unverified_run.gate.gate.approvers, unverified_run.gate.gate.suffices(1)) == (
        ("approver:ada",),
        False,
    )
    assert [gate.people for gate in current_call(unverified_run).gates] == [("olga", "ben", "cyd")]


@pytest.mark.parametrize(
    ("who", "run_class", "is_needed"),
    [
        ("", RunClass.INCIDENT, True),
        ("dora", RunClass.INCIDENT, True),
        ("olga", RunClass.INCIDENT, False),
        ("dora", RunClass.TABLETOP, False),
    ],
)
def test_recover_names_a_second_person_unless_an_operator_is_here(
    unverified_run, who, run_class, is_needed
):
    if who:
        save_identity(unverified_run.kit.home, identity(who))
    situation = SimpleNamespace(
        kit=unverified_run.kit,
        run_class=run_class,
        runbooks=Runbooks(),
        consumers=(),
        proposal=SimpleNamespace(given={}),
        switches_consumers=False,
    )
    assert needs_second_person(situation, RecoveryOption(REBUILD, "")) is is_needed


def test_the_second_person_cannot_reject(unverified_run):
    assert unverified_run.gate.decide(BEN, "reject", role="").type is R.NOTE


def test_later_gates_need_a_second_person_again_only_for_another_key(unverified_run):
    pass_gate(unverified_run)
    gate = replace(unverified_run.gate.runbook.step("agree").gate, approvals=1)
    for keyid, needs_second in ((DORA.keyid, False), ("", True), ("another", True)):
        mark = UnverifiedMark(UnverifiedOperator("dora", keyid), 9, "1.later")
        state = replace(unverified_run.gate.chain.state, unverified_marks=(mark,))
        terms = unverified_terms(unverified_run.gate.world, state, "later", gate)
        assert ("second_person" in terms) == needs_second


@pytest.mark.parametrize(
    ("summary", "path", "needs_second"),
    [
        ({"gate_effects": {"later": [{"grants": True}]}}, [], False),
        ({"gate_effects": {"later": [{"irreversible": True}]}}, [], True),
        ({"gate_effects": {"rebuild/later": [{"irreversible": True}]}}, ["rebuild"], True),
        ({"gate_effects": {"rebuild/later": [{"irreversible": True}]}}, [], False),
        ({"points_of_no_return": [{"gate": "later"}]}, [], True),
    ],
)
def test_a_confirmed_deputy_still_needs_a_second_person_at_an_irreversible_gate(
    unverified_run, summary, path, needs_second
):
    pass_gate(unverified_run)
    world, state = unverified_run.gate.world, unverified_run.gate.chain.state
    world = replace(world, plan=replace(world.plan, summary=summary))
    state = replace(state, first_record={**state.first_record, "path": path})
    gate = replace(unverified_run.gate.runbook.step("agree").gate, approvals=1)
    assert ("second_person" in unverified_terms(world, state, "later", gate)) == needs_second


def test_an_unverified_request_needs_the_code_of_a_request_that_an_owner_can_admit(unverified_run):
    send(unverified_run, dora := sender(unverified_run))
    (gate,), _ = open_gates(unverified_run.adas_kit, None)
    (request,) = pending_join_requests(unverified_run.adas_kit)
    assert (gate.needs_code, gate.call.operator) == (True, "dora (unverified)")
    assert (gate.call.unverified.code_digest, dora.code) == (request.digest, request.code)
    assert sender(unverified_run).code == dora.code


def test_an_unverified_request_can_be_carried(unverified_run):
    dora = sender(unverified_run)
    dora.announce(
        unverified_run.kit,
        unverified_run.store,
        read_run(unverified_run.store, unverified_run.run),
        current_call(unverified_run),
    )
    (gate,), _ = open_gates(
        unverified_run.adas_kit,
        exchange_folder(unverified_run.kit.home.folder, unverified_run.run) / CALL_FILE,
    )
    assert (gate.needs_code, gate.request.asked.step) == (True, "agree")


def test_custodians_are_called_only_after_the_first_gate(unverified_run):
    send(unverified_run, dora := sender(unverified_run))
    assert (
        ceremonies(unverified_run.adas_kit),
        list(unsigned_incidents(unverified_run.adas_kit)),
    ) == (
        [],
        [],
    )
    pass_gate(unverified_run)
    send(unverified_run, dora)
    assert ceremonies(unverified_run.adas_kit) == ["hsm"]
    assert [run for run, _, _ in unsigned_incidents(unverified_run.adas_kit)] == [
        unverified_run.run
    ]


def test_a_stranger_cannot_call_custodians_with_the_approvals_for_another_key(unverified_run):
    pass_gate(unverified_run)
    confirmation = next(
        sender(unverified_run)._confirmations(
            unverified_run.store, read_run(unverified_run.store, unverified_run.run)
        )
    )
    eve, now_ms = (
        sender(unverified_run, "eve", says="dora"),
        unverified_run.kit.home.clock().now_ms(),
    )
    unverified_run.kit.put_file(
        *sign_unverified_call(
            unverified_run.kit.id,
            current_call(unverified_run),
            eve.join_request,
            confirmation,
            now_ms,
            eve.signer,
        )
    )
    unverified_run.kit.flush()
    assert [
        (call.needs_code, call.ceremonies) for call in unverified_calls(unverified_run.adas_kit)
    ] == [(True, ())]


def test_the_approval_of_a_removed_person_no_longer_calls_custodians(unverified_run):
    pass_gate(unverified_run)
    send(unverified_run, sender(unverified_run))
    unverified_run.site.change(lambda old: replace(old, people=remove(old.people, "ben", 1)))
    unverified_run.adas_kit.refresh()
    assert ceremonies(unverified_run.adas_kit) == []


def test_a_stranger_neither_replaces_an_operator_s_call_nor_makes_the_kit_unusable(unverified_run):
    queue_call(unverified_run.kit, current_call(unverified_run), kits.signer("olga"))
    send(unverified_run, sender(unverified_run, "eve", says="olga"))
    for number in range(150):
        unverified_run.kit.storage.create(f"unverified/r-{number}/key/junk.json", b"{}")
    gates, calls = open_gates(unverified_run.adas_kit, None)
    check_nothing_is_hidden(unverified_run.adas_kit, gates, calls)
    assert [gate.call.operator for gate in gates] == ["olga"]
    assert (unverified_run.adas_kit.problem, unverified_run.adas_kit.skipped) == (None, {})


def test_a_deputy_s_call_replaces_only_an_operator_s_call_from_before_the_confirmation(
    unverified_run,
):
    queue_call(unverified_run.kit, current_call(unverified_run), kits.signer("olga"))
    unverified_run.gate.clock.now = open_calls(unverified_run.kit)[0].at_ms + 1
    pass_gate(unverified_run)
    send(unverified_run, sender(unverified_run))
    assert [call.operator for call in open_calls(unverified_run.adas_kit)] == ["dora (unverified)"]
    queue_call(unverified_run.kit, current_call(unverified_run), kits.signer("olga"))
    unverified_run.kit.flush()
    send(unverified_run, sender(unverified_run))
    assert [call.operator for call in open_calls(unverified_run.adas_kit)] == ["olga"]


def test_a_flood_hides_no_call_that_this_machine_has_seen_confirmed(unverified_run):
    pass_gate(unverified_run)
    send(unverified_run, sender(unverified_run))
    assert ceremonies(unverified_run.adas_kit) == ["hsm"]
    for number in range(60):
        unverified_run.kit.storage.create(f"unverified/{unverified_run.run}/{number}/0.json", b"{}")
    assert ceremonies(unverified_run.adas_kit) == ["hsm"]


def test_a_request_that_names_another_key_is_asked_again(unverified_run):
    unverified_run.gate.chain.release()
    ask_gates_again(unverified_run.kit.home, unverified_run.store, unverified_run.run, DORA.keyid)
    assert list(unverified_run.store.read(unverified_run.run))[-1].type is not R.GATE_VOIDED
    ask_gates_again(
        unverified_run.kit.home, unverified_run.store, unverified_run.run, identity("eve").key.keyid
    )
    assert list(unverified_run.store.read(unverified_run.run))[-1].type is R.GATE_VOIDED


def own_key(me):
    return kits.signer(me.name)


def test_another_operator_signs_an_unverified_run_only_after_a_review(unverified_run):
    save_identity(unverified_run.kit.home, identity("olga"))
    link_to_kit(
        unverified_run.store,
        unverified_run.run,
        KitLink(unverified_run.kit.address, unverified_run.kit.id),
    )
    copy = (
        unverified_run.kit.home,
        unverified_run.store,
        unverified_run.run,
        KitAccess(KitOptions(), own_key, None),
        SILENT,
    )
    with pytest.raises(GuardError):
        copy_to_kit(*copy)
    assert kit_runs(unverified_run.kit) == []
    copy_to_kit(*copy, lambda _: None)
    assert [head.by for head in kit_runs(unverified_run.kit)] == ["olga"]


def no_passphrase(_me):
    raise UsageError("your key needs a passphrase")


def wrong_passphrase(_me):
    raise InputFileError("the passphrase is wrong")


@pytest.mark.parametrize("no_copy", [False, True])
@pytest.mark.parametrize(
    ("joined", "open_key", "is_unverified"),
    [
        ("olga", own_key, False),
        ("olga", no_passphrase, True),
        ("olga", wrong_passphrase, True),
        ("dora", own_key, True),
        ("", own_key, True),
    ],
)
def test_only_an_operator_s_opened_key_starts_a_verified_run(
    unverified_run, joined, open_key, is_unverified, no_copy
):
    if joined:
        save_identity(unverified_run.kit.home, identity(joined))
    summary = {
        "gates": [{"step": "agree"}],
        KIT: {"id": unverified_run.kit.id, "address": unverified_run.kit.address},
    }
    plan = replace(unverified_run.gate.world.plan, run_class=RunClass.DRILL, summary=summary)
    access = KitAccess(KitOptions(address=unverified_run.kit.address), open_key, None)
    kit = RunKit(unverified_run.kit.home, unverified_run.store, plan, access, SILENT)
    start = kit.open(unverified_run.stack, SignIn(), Start("operator:olga"), Outputs())
    assert (kit.unlock(start, no_copy=no_copy).unverified is not None) == is_unverified


def test_a_command_that_starts_two_runs_shows_the_code_and_every_other_notice_once(unverified_run):
    save_identity(unverified_run.kit.home, identity("dora"))
    summary = {
        "gates": [{"step": "agree"}],
        KIT: {"id": unverified_run.kit.id, "address": unverified_run.kit.address},
    }
    plan = replace(unverified_run.gate.world.plan, run_class=RunClass.DRILL, summary=summary)
    access = KitAccess(KitOptions(address=unverified_run.kit.address), own_key, None)
    notices = []
    for _ in range(2):
        kit = RunKit(
            unverified_run.kit.home, unverified_run.store, plan, access, NoticesTo(notices.append)
        )
        kit.unlock(
            kit.open(unverified_run.stack, SignIn(), Start("operator:dora"), Outputs()),
            no_copy=False,
        )
    assert f"  {sender(unverified_run).code}" in notices
    assert notices == list(dict.fromkeys(notices))
