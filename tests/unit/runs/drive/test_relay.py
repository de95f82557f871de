"""A run's requests reach people through the kit or a file, and only their signed answers return."""

from __future__ import annotations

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

ROLE = "security-officer"
ADA, BEN, STARTER = Person("ada", ROLE), Person("ben", ROLE), Person("ines", ROLE)


@pytest.fixture
def it(tmp_path, monkeypatch):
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


def new_relay(it):
    return relay.Relay(it.kit, it.place.store, it.place.world.plan, kits.signer("olga"))


def one_round(it):
    it.relay.use_folder()
    it.relay.use_kit()
    it.place.record_signals()


def decision(it, person, **other):
    return json.dumps(it.place.say(person, **other)[1], indent=2).encode()


def asked(it):
    return [gate.people for call in open_calls(it.adas) for gate in call.gates]


def test_a_call_names_those_whose_approval_would_still_count(it):
    assert asked(it) == [("ada", "ben")]
    send_reply(it.adas, it.run, ReplyKind.DECISION, decision(it, ADA))
    one_round(it)
    one_round(it)
    assert (it.place.gate.approvers, asked(it)) == (("approver:ada",), [("ben",)])


def test_a_run_that_has_ended_calls_nobody(it):
    it.place.chain.append(R.RUN_CANCELLED, {"reason": "no"})
    one_round(it)
    assert open_calls(it.adas) == []


def test_the_next_run_closes_the_call_of_one_that_was_cancelled_without_a_key(it):
    it.place.chain.append(R.RUN_CANCELLED, {"reason": "no"})
    it.place = GatedRun(ADA, store=it.place.store, break_glass=True)
    it.place.store.put_document(it.place.chain.run, "approvers", it.place.register.to_json())
    with new_relay(it).running():
        pass
    assert [call.run for call in open_calls(it.adas)] == [it.place.chain.run]


def test_the_next_process_records_no_decision_twice(it):
    send_reply(it.adas, it.run, ReplyKind.DECISION, decision(it, ADA))
    one_round(it)
    head, it.relay = it.place.chain.state.head, new_relay(it)
    one_round(it)
    assert (it.place.chain.state.head, it.warnings) == (head, [])


def test_what_no_approver_signed_for_this_run_is_named_once_and_never_recorded(it):
    head, elsewhere = it.place.chain.state.head, it.place.asked(run="r-000000000000")
    forged = decision(it, ADA, signer=Person("eve").signer)
    for data in (b"{", b"[" * 100_000, forged, decision(it, ADA, asked=elsewhere)):
        send_reply(it.adas, it.run, ReplyKind.DECISION, data)
    one_round(it)
    one_round(it)
    assert it.place.chain.state.head == head
    assert ["replies/" in text for text in it.warnings] == [True] * 4


def test_files_carry_the_request_and_the_answer_until_the_kit_is_back(it, tmp_path):
    away = it.site.root.rename(tmp_path / "away")
    data = decision(it, ADA)
    assert not send_reply(it.adas, it.run, ReplyKind.DECISION, data)
    (it.folder / "answer (1).json").write_bytes(b"\xef\xbb\xbf" + data.replace(b"\n", b"\r\n"))
    one_round(it)
    one_round(it)
    assert read_call_file(it.adas, it.folder / CALL_FILE).gates[0].people == ("ben",)
    away.rename(it.site.root)
    assert send_reply(it.adas, it.run, ReplyKind.DECISION, decision(it, BEN))
    one_round(it)
    assert it.place.gate.approvers == ("approver:ada", "approver:ben")


def test_a_hanging_kit_blocks_neither_the_run_nor_carried_files(it, monkeypatch):
    monkeypatch.setattr(relay, "_WAIT_SECONDS", 0.01)
    monkeypatch.setattr(it.relay, "use_kit", (is_back := Event()).wait)
    (it.folder / "answer.json").write_bytes(decision(it, ADA))
    with it.relay.running():
        it.place.record_signals()
    is_back.set()
    assert it.place.gate.approvers == ("approver:ada",)


@pytest.mark.parametrize("signer", ["job", "eve"])
def test_only_an_operator_can_swap_the_exchange_certificate_of_a_call(it, signer, tmp_path):
    swapped = KitCall(it.run, "incident", "", (), (CeremonyCall(it.run, "blob", "hsm", "", "PEM"),))
    (file := tmp_path / "carried.json").write_bytes(
        queue_call(it.kit, swapped, kits.signer(signer))
    )
    it.kit.flush()
    assert [call.ceremonies for call in open_calls(it.adas)] == [()]
    with pytest.raises(InputFileError):
        read_call_file(it.adas, file)


def test_a_carried_call_brings_the_versions_that_owners_signed_and_no_others(it, tmp_path):
    it.site.change(lambda content: kits.with_person(content, "otto", "operator"))
    with it.site.open() as kit:
        doc = json.loads(queue_call(kit, KitCall(it.run, "incident", ""), kits.signer("otto")))
    it.site.root.rename(tmp_path / "away")
    open_calls(it.adas)
    first, second = doc["versions"]
    forged = {**doc, "versions": [first, {**second, "signatures": first["signatures"]}]}
    (file := tmp_path / "carried.json").write_text(json.dumps(forged))
    with pytest.raises(InputFileError):
        read_call_file(it.adas, file)
    file.write_text(json.dumps(doc, indent=1))
    assert (read_call_file(it.adas, file).operator, len(it.adas.local.chain())) == ("otto", 2)


def test_a_key_that_is_revoked_during_the_run_is_not_asked_and_passes_no_gate(it):
    def revoke(content):
        people = admit(content.people, JoinRequest("ada", ADA.key, 0), 0)
        return replace(content, people=remove(people, "ada", 1, is_compromised=True))

    world = it.place.world
    run_kit = RunKit(it.kit.home, world.store, world.plan, None, SILENT, it.kit)
    it.place.world = replace(world, judge=run_kit.refusing_ended_keys(world.judge))
    it.site.change(revoke)
    send_reply(it.adas, it.run, ReplyKind.DECISION, decision(it, ADA))
    one_round(it)
    one_round(it)
    assert (it.place.gate.approvers, asked(it)) == ((), [("ben",)])


def test_a_carried_lock_brings_a_removal_to_the_run_while_the_kit_is_down(it, tmp_path):
    def revoke(content):
        people = admit(content.people, JoinRequest("ada", ADA.key, 0), 0)
        return replace(content, people=remove(people, "ada", 1, is_compromised=True))

    it.site.change(revoke)
    it.site.root.rename(tmp_path / "away")
    write_lock(file := tmp_path / "drengine.lock", it.site.chain)
    (it.folder / "attachment.txt").write_bytes(file.read_text().encode("utf-16"))
    one_round(it)
    one_round(it)
    assert read_call_file(it.adas, it.folder / CALL_FILE).gates[0].people == ("ben",)
    assert (it.kit.version.number, it.adas.version.number) == (2, 2)


def test_the_file_to_carry_gets_each_new_version_even_if_the_call_is_the_same(it):
    it.site.change(lambda content: kits.with_person(content, "otto", "operator"))
    it.relay._follow_versions()
    one_round(it)
    assert len(json.loads((it.folder / CALL_FILE).read_bytes())["versions"]) == 2


def test_a_call_that_was_damaged_in_the_kit_is_written_again(it, monkeypatch):
    monkeypatch.setattr(relay, "_CHECK_SECONDS", 0)
    it.relay = new_relay(it)
    one_round(it)
    for file in it.site.root.glob("calls/*/*"):
        file.write_text("{}")
    assert asked(it) == []
    one_round(it)
    one_round(it)
    assert (asked(it), len(it.warnings)) == ([("ada", "ben")], 1)


def test_the_operator_sees_once_how_to_reach_those_who_are_needed(it):
    contacts, notices = {"ben": "+353 1", "cyd": "+353 2"}, []
    it.kit.reporter = NoticesTo(notices.append)
    output.forget_reported()
    it.site.change(lambda one: replace(one, people=replace(one.people, contacts=contacts)))
    it.kit.refresh()
    it.relay = new_relay(it)
    send_reply(it.adas, it.run, ReplyKind.DECISION, decision(it, ADA))
    one_round(it)
    one_round(it)
    assert notices == ["To reach ben: +353 1", "ada gave no contact details when joining."]


def test_a_call_replaces_one_from_a_machine_whose_clock_was_ahead(it):
    (call,), olga = open_calls(it.adas), kits.signer("olga")
    it.kit.put_record(f"calls/{it.run}", call.to_json(), olga, after_ms=call.at_ms + 600_000)
    queue_call(it.kit, replace(call, gates=()), olga)
    it.kit.flush()
    assert open_calls(it.adas) == []


def test_without_an_operator_s_key_the_run_says_once_how_to_send_a_request(it, monkeypatch):
    monkeypatch.setattr(it.relay, "_signer", None)
    one_round(it)
    one_round(it)
    assert ["drengine approval request" in text for text in it.warnings] == [True]


def test_a_resumed_run_doesn_t_ask_again_for_an_answer_that_it_has_yet_to_record(it):
    (sent,) = open_calls(it.adas)
    send_reply(it.adas, it.run, ReplyKind.DECISION, decision(it, ADA))
    it.relay = new_relay(it)
    with it.relay.running():
        pass
    assert [call.at_ms for call in open_calls(it.adas)] == [sent.at_ms]
    it.place.record_signals()
    one_round(it)
    assert asked(it) == [("ben",)]


def test_a_resumed_run_asks_again_if_nobody_has_answered(it):
    (sent,) = open_calls(it.adas)
    with new_relay(it).running():
        pass
    (again,) = open_calls(it.adas)
    assert again.gates == sent.gates
    assert again.at_ms > sent.at_ms
