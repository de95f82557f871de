"""A run's requests reach people through the kit or a file, and only their signed answers return."""

import json
from dataclasses import replace
from threading import Event
from types import SimpleNamespace

import pytest
from support import kits
from support.gated_run import GatedRun, Person
from support.notices import NoticesTo

from drengine.cli import output
from drengine.common.errors import InputFileError
from drengine.engine.state.records import RecordType as R
from drengine.host.reporter import SILENT
from drengine.kit.format.call import CeremonyCall, KitCall
from drengine.kit.format.members import JoinRequest, admit, remove
from drengine.kit.lock import write_lock
from drengine.kit.messages import ReplyKind, open_calls, queue_call, read_call_file, send_reply
from drengine.kit.run_link import CALL_FILE, exchange_folder
from drengine.runs.drive import relay
from drengine.runs.drive.with_kit import RunKit

pytestmark = pytest.mark.expensive

ROLE = "security-officer"
ADA, BEN, STARTER = Person("ada", ROLE), Person("ben", ROLE), Person("ines", ROLE)


@pytest.fixture
def relayed_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    site, warnings = kits.Site(tmp_path, kits.first_content()), []
    with site.open() as kit, site.home().open() as store, site.open("ada", words=site.words) as own:
        people, now = (ADA, BEN, STARTER, Person("cyd", "other")), kit.home.clock().now_ms()
        place = GatedRun(*people, store=store, now=now)
        store.put_document(run := place.chain.run, "approvers", place.register.to_json())
        kit.reporter = NoticesTo(lambda text: text[0] in "⚠✓" and warnings.append(text))
        found = SimpleNamespace(site=site, kit=kit, adas=own, place=place, run=run)
        found.folder, found.warnings = exchange_folder(kit.home.folder, run), warnings
        found.relay = new_relay(found)
        one_round(found)
        yield found


def new_relay(relayed_run):
    return relay.Relay(
        relayed_run.kit, relayed_run.place.store, relayed_run.place.world.plan, kits.signer("olga")
    )


def one_round(relayed_run):
    relayed_run.relay.use_folder()
    relayed_run.relay.use_kit()
    relayed_run.place.record_signals()


def decision(relayed_run, person, **other):
    return json.dumps(relayed_run.place.say(person, **other)[1], indent=2).encode()


def asked(relayed_run):
    return [gate.people for call in open_calls(relayed_run.adas) for gate in call.gates]


def test_a_call_names_those_whose_approval_would_still_count(relayed_run):
    assert asked(relayed_run) == [("ada", "ben")]
    send_reply(relayed_run.adas, relayed_run.run, ReplyKind.DECISION, decision(relayed_run, ADA))
    one_round(relayed_run)
    one_round(relayed_run)
    assert (relayed_run.place.gate.approvers, asked(relayed_run)) == (("approver:ada",), [("ben",)])


def test_a_run_that_has_ended_calls_nobody(relayed_run):
    relayed_run.place.chain.append(R.RUN_CANCELLED, {"reason": "no"})
    one_round(relayed_run)
    assert open_calls(relayed_run.adas) == []


def test_the_next_run_closes_the_call_of_one_that_was_cancelled_without_a_key(relayed_run):
    relayed_run.place.chain.append(R.RUN_CANCELLED, {"reason": "no"})
    relayed_run.place = GatedRun(ADA, store=relayed_run.place.store, break_glass=True)
    relayed_run.place.store.put_document(
        relayed_run.place.chain.run, "approvers", relayed_run.place.register.to_json()
    )
    with new_relay(relayed_run).running():
        pass
    assert [call.run for call in open_calls(relayed_run.adas)] == [relayed_run.place.chain.run]


def test_the_next_process_records_no_decision_twice(relayed_run):
    send_reply(relayed_run.adas, relayed_run.run, ReplyKind.DECISION, decision(relayed_run, ADA))
    one_round(relayed_run)
    head, relayed_run.relay = relayed_run.place.chain.state.head, new_relay(relayed_run)
    one_round(relayed_run)
    assert (relayed_run.place.chain.state.head, relayed_run.warnings) == (head, [])


def test_what_no_approver_signed_for_this_run_is_named_once_and_never_recorded(relayed_run):
    head, elsewhere = (
        relayed_run.place.chain.state.head,
        relayed_run.place.asked(run="r-000000000000"),
    )
    forged = decision(relayed_run, ADA, signer=Person("eve").signer)
    for data in (b"{", b"[" * 100_000, forged, decision(relayed_run, ADA, asked=elsewhere)):
        send_reply(relayed_run.adas, relayed_run.run, ReplyKind.DECISION, data)
    one_round(relayed_run)
    one_round(relayed_run)
    assert relayed_run.place.chain.state.head == head
    assert ["replies/" in text for text in relayed_run.warnings] == [True] * 4


def test_files_carry_the_request_and_the_answer_until_the_kit_is_back(relayed_run, tmp_path):
    away = relayed_run.site.root.rename(tmp_path / "away")
    data = decision(relayed_run, ADA)
    assert not send_reply(relayed_run.adas, relayed_run.run, ReplyKind.DECISION, data)
    (relayed_run.folder / "answer (1).json").write_bytes(
        b"\xef\xbb\xbf" + data.replace(b"\n", b"\r\n")
    )
    one_round(relayed_run)
    one_round(relayed_run)
    assert read_call_file(relayed_run.adas, relayed_run.folder / CALL_FILE).gates[0].people == (
        "ben",
    )
    away.rename(relayed_run.site.root)
    assert send_reply(
        relayed_run.adas, relayed_run.run, ReplyKind.DECISION, decision(relayed_run, BEN)
    )
    one_round(relayed_run)
    assert relayed_run.place.gate.approvers == ("approver:ada", "approver:ben")


def test_a_hanging_kit_blocks_neither_the_run_nor_carried_files(relayed_run, monkeypatch):
    monkeypatch.setattr(relay, "_WAIT_SECONDS", 0.01)
    monkeypatch.setattr(relayed_run.relay, "use_kit", (is_back := Event()).wait)
    (relayed_run.folder / "answer.json").write_bytes(decision(relayed_run, ADA))
    with relayed_run.relay.running():
        relayed_run.place.record_signals()
    is_back.set()
    assert relayed_run.place.gate.approvers == ("approver:ada",)


@pytest.mark.parametrize("signer", ["job", "eve"])
def test_only_an_operator_can_swap_the_exchange_certificate_of_a_call(
    relayed_run, signer, tmp_path
):
    swapped = KitCall(
        relayed_run.run,
        "incident",
        "",
        (),
        (CeremonyCall(relayed_run.run, "blob", "hsm", "", "PEM"),),
    )
    (file := tmp_path / "carried.json").write_bytes(
        queue_call(relayed_run.kit, swapped, kits.signer(signer))
    )
    relayed_run.kit.flush()
    assert [call.ceremonies for call in open_calls(relayed_run.adas)] == [()]
    with pytest.raises(InputFileError):
        read_call_file(relayed_run.adas, file)


def test_a_carried_call_brings_the_versions_that_owners_signed_and_no_others(relayed_run, tmp_path):
    relayed_run.site.change(lambda content: kits.with_person(content, "otto", "operator"))
    with relayed_run.site.open() as kit:
        doc = json.loads(
            queue_call(kit, KitCall(relayed_run.run, "incident", ""), kits.signer("otto"))
        )
    relayed_run.site.root.rename(tmp_path / "away")
    open_calls(relayed_run.adas)
    first, second = doc["versions"]
    forged = {**doc, "versions": [first, {**second, "signatures": first["signatures"]}]}
    (file := tmp_path / "carried.json").write_text(json.dumps(forged))
    with pytest.raises(InputFileError):
        read_call_file(relayed_run.adas, file)
    file.write_text(json.dumps(doc, indent=1))
    assert (
        read_call_file(relayed_run.adas, file).operator,
        len(relayed_run.adas.local.chain()),
    ) == ("otto", 2)


def test_a_key_that_is_revoked_during_the_run_is_not_asked_and_passes_no_gate(relayed_run):
    def revoke(content):
        people = admit(content.people, JoinRequest("ada", ADA.key, 0), 0)
        return replace(content, people=remove(people, "ada", 1, is_compromised=True))

    world = relayed_run.place.world
    run_kit = RunKit(relayed_run.kit.home, world.store, world.plan, None, SILENT, relayed_run.kit)
    relayed_run.place.world = replace(world, judge=run_kit.refusing_ended_keys(world.judge))
    relayed_run.site.change(revoke)
    send_reply(relayed_run.adas, relayed_run.run, ReplyKind.DECISION, decision(relayed_run, ADA))
    one_round(relayed_run)
    one_round(relayed_run)
    assert (relayed_run.place.gate.approvers, asked(relayed_run)) == ((), [("ben",)])


def test_a_carried_lock_brings_a_removal_to_the_run_while_the_kit_is_down(relayed_run, tmp_path):
    def revoke(content):
        people = admit(content.people, JoinRequest("ada", ADA.key, 0), 0)
        return replace(content, people=remove(people, "ada", 1, is_compromised=True))

    relayed_run.site.change(revoke)
    relayed_run.site.root.rename(tmp_path / "away")
    write_lock(file := tmp_path / "drengine.lock", relayed_run.site.chain)
    (relayed_run.folder / "attachment.txt").write_bytes(file.read_text().encode("utf-16"))
    one_round(relayed_run)
    one_round(relayed_run)
    assert read_call_file(relayed_run.adas, relayed_run.folder / CALL_FILE).gates[0].people == (
        "ben",
    )
    assert (relayed_run.kit.version.number, relayed_run.adas.version.number) == (2, 2)


def test_the_file_to_carry_gets_each_new_version_even_if_the_call_is_the_same(relayed_run):
    relayed_run.site.change(lambda content: kits.with_person(content, "otto", "operator"))
    relayed_run.relay._follow_versions()
    one_round(relayed_run)
    assert len(json.loads((relayed_run.folder / CALL_FILE).read_bytes())["versions"]) == 2


def test_a_call_that_was_damaged_in_the_kit_is_written_again(relayed_run, monkeypatch):
    monkeypatch.setattr(relay, "_CHECK_SECONDS", 0)
    relayed_run.relay = new_relay(relayed_run)
    one_round(relayed_run)
    for file in relayed_run.site.root.glob("calls/*/*"):
        file.write_text("{}")
    assert asked(relayed_run) == []
    one_round(relayed_run)
    one_round(relayed_run)
    assert (asked(relayed_run), len(relayed_run.warnings)) == ([("ada", "ben")], 1)


def test_the_operator_sees_once_how_to_reach_those_who_are_needed(relayed_run):
    contacts, notices = {"ben": "+353 1", "cyd": "+353 2"}, []
    relayed_run.kit.reporter = NoticesTo(notices.append)
    output.forget_reported()
    relayed_run.site.change(lambda one: replace(one, people=replace(one.people, contacts=contacts)))
    relayed_run.kit.refresh()
    relayed_run.relay = new_relay(relayed_run)
    send_reply(relayed_run.adas, relayed_run.run, ReplyKind.DECISION, decision(relayed_run, ADA))
    one_round(relayed_run)
    one_round(relayed_run)
    assert notices == ["To reach ben: +353 1"]


def test_a_call_replaces_one_from_a_machine_whose_clock_was_ahead(relayed_run):
    (call,), olga = open_calls(relayed_run.adas), kits.signer("olga")
    relayed_run.kit.put_record(
        f"calls/{relayed_run.run}", call.to_json(), olga, after_ms=call.at_ms + 600_000
    )
    queue_call(relayed_run.kit, replace(call, gates=()), olga)
    relayed_run.kit.flush()
    assert open_calls(relayed_run.adas) == []


def test_without_an_operator_s_key_the_run_says_once_how_to_send_a_request(
    relayed_run, monkeypatch
):
    monkeypatch.setattr(relayed_run.relay, "_signer", None)
    one_round(relayed_run)
    one_round(relayed_run)
    assert ["drengine approval request" in text for text in relayed_run.warnings] == [True]


def test_a_resumed_run_doesn_t_ask_again_for_an_answer_that_it_has_yet_to_record(relayed_run):
    (sent,) = open_calls(relayed_run.adas)
    send_reply(relayed_run.adas, relayed_run.run, ReplyKind.DECISION, decision(relayed_run, ADA))
    relayed_run.relay = new_relay(relayed_run)
    with relayed_run.relay.running():
        pass
    assert [call.at_ms for call in open_calls(relayed_run.adas)] == [sent.at_ms]
    relayed_run.place.record_signals()
    one_round(relayed_run)
    assert asked(relayed_run) == [("ben",)]


def test_a_resumed_run_asks_again_if_nobody_has_answered(relayed_run):
    (sent,) = open_calls(relayed_run.adas)
    with new_relay(relayed_run).running():
        pass
    (again,) = open_calls(relayed_run.adas)
    assert again.gates == sent.gates
    assert again.at_ms > sent.at_ms
