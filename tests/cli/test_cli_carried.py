"""A person who has never had access to the kit answers a carried request with the kit's words."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from support.kit_requests import RUN, Keyboard, request
from support.kits import Site, first_content, private_key, public_key, signer, with_person

from drengine.cli.kit.person import TerminalPerson
from drengine.common.errors import KitRefused, UsageError
from drengine.kit.format.call import CeremonyCall, GateCall, KitCall
from drengine.kit.format.members import remove
from drengine.kit.identity import Identity, save_identity
from drengine.kit.messages import follow_carried_versions, queue_call
from drengine.runs.decisions.offline import read_signed

pytestmark = pytest.mark.expensive

CALL = KitCall(
    RUN,
    "incident",
    "Recover",
    (GateCall(request(), ("ines",)),),
    (CeremonyCall(RUN, "blob", "hsm2", ""),),
)


def admit_ines_and_sam(content):
    return with_person(with_person(content, "ines", "commander"), "sam", "commander")


def remove_sam(content):
    return replace(content, people=remove(content.people, "sam", 1, is_compromised=True))


def write_request(site, name="request.json"):
    with site.open() as kit:
        Path(name).write_bytes(queue_call(kit, CALL, signer("olga")))
    return name


@pytest.fixture
def site(tmp_path, monkeypatch, command):
    """ines has joined by file, and has the card of version 1."""
    del command  # it must set its home first
    site = Site(tmp_path / "site")
    site.change(admit_ines_and_sam)
    save_identity(site.home("ines"), Identity("ines", "p256", __file__, public_key("ines").public))
    monkeypatch.setenv("DRENGINE_HOME", str(site.home("ines").folder))
    monkeypatch.setattr(TerminalPerson, "_unlock", lambda *_: private_key("ines"))
    monkeypatch.chdir(tmp_path)
    write_request(site)
    return site


def waiting_steps(command, *words):
    ended = command("approve", *words, "-o", "json")
    assert ended.code == 0, ended
    return [gate["step"] for gate in json.loads(ended.out)["waiting"]]


def test_the_words_are_asked_for_once_and_an_older_card_is_enough(site, command, monkeypatch):
    monkeypatch.setattr("sys.stdin", Keyboard(f"{site.chain[0].words}\ny\n"))
    assert command("approve", "request.json").code == 0
    (answer,) = Path().glob("answer-ines-*.json")
    assert read_signed(answer)[1].decision == "approve"
    site.change(lambda content: with_person(content, "tom", "commander"))
    assert waiting_steps(command, write_request(site)) == ["go"]


def test_without_the_right_words_nothing_is_shown_or_remembered(site, command, tmp_path):
    other_words = Site(tmp_path / "other").words
    for words in ([], ["--words", other_words], []):
        ended = command("approve", "request.json", *words)
        assert (ended.code, ended.out) == (KitRefused.exit_code, "")
        assert site.words not in ended.err
    assert waiting_steps(command, "request.json", "--words", site.words) == ["go"]


def test_words_from_before_a_removal_are_not_enough(site, command):
    card = site.words
    site.change(remove_sam)
    ended = command("approve", write_request(site), "--words", card)
    assert "newer ones are needed" in " ".join(ended.err.split())
    assert waiting_steps(command, "request.json", "--words", site.words) == ["go"]


def test_a_request_of_another_kit_needs_that_kit_s_words(site, command, tmp_path):
    waiting_steps(command, "request.json", "--words", site.words)
    other = Site(tmp_path / "other", with_person(first_content(), "ines", "commander"))
    assert command("approve", write_request(other, "other.json")).code == KitRefused.exit_code
    assert waiting_steps(command, "other.json", "--words", other.words) == ["go"]
    assert command("approve", "request.json").code == KitRefused.exit_code


def test_an_address_that_can_t_be_reached_doesn_t_get_in_the_way(site, command, tmp_path):
    unreachable = ("--kit", tmp_path / "not-mounted")
    assert waiting_steps(command, "request.json", *unreachable, "--words", site.words) == ["go"]
    assert waiting_steps(command, "request.json", *unreachable) == ["go"]


def test_without_a_file_the_next_step_is_to_ask_for_one(site, command):
    before = command("approve")
    waiting_steps(command, "request.json", "--words", site.words)
    assert (before.code, "drengine approve request.json" in before.err) == (
        UsageError.exit_code,
        True,
    )
    assert "ask the operator for the request file" in " ".join(command("approve").err.split())


def test_the_ceremony_takes_the_words_too_and_needs_no_file_the_second_time(site, command):
    for words in (["--file", "request.json", "--words", site.words], [], ["--offline"]):
        ended = command("ceremony", *words, "-o", "json")
        assert [need["target"] for need in json.loads(ended.out)["waiting"]] == ["hsm2"]


def test_a_request_that_lacks_a_known_removal_is_refused_until_the_operator_has_it(site, command):
    with site.open("operator", words=site.words) as operators_kit:
        site.change(remove_sam)
        waiting_steps(command, write_request(site, "newer.json"), "--words", site.words)
        Path("request.json").write_bytes(queue_call(operators_kit, CALL, signer("olga")))
        ended = command("approve", "request.json")
        assert (ended.code, ended.out) == (KitRefused.exit_code, "")
        assert "sam lost a key in version 3" in " ".join(ended.err.split())
        follow_carried_versions(operators_kit, Path("kit-version-3.lock"))
        Path("request.json").write_bytes(queue_call(operators_kit, CALL, signer("olga")))
    assert waiting_steps(command, "request.json") == ["go"]


def test_a_request_that_only_lacks_an_admission_is_accepted(site, command):
    site.change(lambda content: with_person(content, "tom", "commander"))
    waiting_steps(command, write_request(site, "newer.json"), "--words", site.words)
    older = json.loads(Path("newer.json").read_bytes())
    Path("request.json").write_text(json.dumps({**older, "versions": older["versions"][:-1]}))
    assert waiting_steps(command, "request.json") == ["go"]
