"""`join` and `people`, with each person in a home of their own."""

import io
import sys
from dataclasses import replace
from threading import Event

import click
import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)
from support import domain_writer
from support.kit_changes import revoke, runbook, sign_as_released, store
from support.kits import Site, first_content, private_key, with_person

from drengine.ceremony.documents.domain import describe_domain
from drengine.ceremony.register.store import read_register
from drengine.common.errors import KitRefused, KitUnavailable
from drengine.common.times import DAY_MS
from drengine.engine.trust.keys import save_key
from drengine.engine.trust.trust_folder import read_trust
from drengine.estate.check_findings import CheckFinding
from drengine.kit.config_file import load_config
from drengine.kit.identity import read_identity
from drengine.kit.kit import offline_view
from drengine.kit.lock import read_lock, write_lock
from drengine.kit.manage_people import pending_join_requests
from drengine.kit.roles import gates_of, unfilled_roles
from drengine.kit.storage import Folder
from drengine.kit.unpack import lapsed_custodians, register_folder
from drengine.protect.check.findings import with_kit_remedy
from drengine.recover.planner import needed_people

pytestmark = pytest.mark.slow

PASSPHRASE = "five words nobody would guess"


class Keyboard(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def site(tmp_path, monkeypatch):
    holders = [domain_writer.person(number) for number in range(1, 5)]
    for number, holder in enumerate(holders, 1):
        (tmp_path / f"{number}.key").touch(0o600)
        (tmp_path / f"{number}.key").write_bytes(holder.key_pem())
        (tmp_path / f"{number}.cer").write_bytes(holder.certificate_pem)
    for name in ("other.json", "sd.json"):
        (tmp_path / name).write_bytes(data := domain_writer.write_domain(holders[:3], 2).data)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PASSPHRASE", PASSPHRASE)
    monkeypatch.setenv("DRENGINE_KEY_PASSPHRASE_REF", "env:PASSPHRASE")
    return Site(tmp_path, first_content(domain=describe_domain(data)))


@pytest.fixture
def by(site, command, monkeypatch):
    """Run a command as a person: with `-o json`, or at a terminal with the `typed` lines."""

    def run(name, *words, typed=()):
        monkeypatch.setenv("DRENGINE_HOME", str(site.home(name).folder))
        monkeypatch.setattr(sys, "stdin", Keyboard("\n".join([*typed, ""])))
        return command(*words) if typed else command(*words, "-o", "json")

    save_key(private_key("olga"), site.folder / "olga.key", PASSPHRASE.encode())
    joined = run("olga", "join", site.address, "--name", "Olga", "--key", "olga.key")
    assert joined.document["admitted"]
    return run


@pytest.fixture
def join(site, by):
    def run(name, *words):
        with site.open() as kit:
            known = (site.address, "--words", kit.version.words)
        return by(name, "join", *known, "--name", name, *words).document

    return run


def roles(ended):
    return {one["name"]: one["roles"] for one in ended.document["people"] if one["name"] != "olga"}


def custodian(number, file="sd.json"):
    return "--custodian-key", f"{number}.key", "--sd-file", file, "--acknowledge"


def test_a_custodian_who_does_not_agree_at_a_terminal_is_not_told_to_add_a_flag(site, by):
    known = (site.address, "--words", site.words, "--name", "ada", "--contact", "phone")
    ended = by("ada", "join", *known, *custodian(1)[:-1], typed=("",))
    assert (ended.code, "answer y" in ended.err, "--acknowledge" in ended.err) == (2, True, False)


def test_an_owner_admits_by_the_spoken_code_and_typos_are_asked_again(site, by):
    joined = by("ada", "join", site.address, typed=(site.words, "ada", "+353 1"))
    code = joined.out.partition("Your code:")[2].splitlines()[0].strip()
    listed, config = by("olga", "people"), site.write_config()
    assert (listed.document["waiting"], code in listed.out) == (["ada"], False)

    asked = by("olga", "people", typed=(site.words, code, "hsm-admin", "HSM-Administrator", "y"))

    assert (asked.code, asked.err.count("✗")) == (0, 2)
    listed = by("ada", "people")
    assert (roles(listed), listed.document["waiting"]) == ({"ada": ["hsm-administrator"]}, [])
    assert load_config(config).config.fingerprint == listed.document["words"] != site.words


def test_a_mistyped_role_is_refused_before_a_key_is_created(site, join):
    assert "hsm-administrator" in join("ada", "--role", "hsm-admin")["message"]
    assert not list(site.home("ada").folder.rglob("*.key"))


def test_a_request_that_was_swapped_in_the_kit_is_not_admitted(site, by, join):
    before = set((site.root / "requests").iterdir())
    code = join("ada")["code"]
    (request,) = set((site.root / "requests").iterdir()) - before
    request.unlink()
    by("eve", "join", "--name", "ada", "--out", request)
    assert by("olga", "people", "--admit", code).code == 8
    assert roles(by("olga", "people")) == {}


def test_a_carried_request_gets_no_role_by_asking_for_it(site, by):
    code = by("ada", "join", "--name", "ada", "--role", "owner", "--out", "a.json").document["code"]
    carried = site.folder / "a.json"
    carried.write_bytes(carried.read_text().replace("\n", "\r\n").encode("utf-16"))
    assert roles(by("olga", "people", "--request", carried, "--admit", code)) == {"ada": []}


def test_two_owners_replace_a_lost_one_whose_old_signatures_stay_valid(site, by, join):
    codes = [word for name in ("ada", "ben") for word in ("--admit", join(name)["code"])]
    by("olga", "people", *codes, "--role", "ada=owner", "--role", "ben=owner")
    proposed = by("ada", "people", "--remove", "olga").document
    assert proposed["version"] == 2
    assert by("ada", "people", "--sign", proposed["proposals"][0]["id"]).code == 8
    assert by("ben", "people", typed=("y",)).code == 0
    listed = by("ada", "people", "--export", "out").document
    assert ([one["name"] for one in listed["people"]], listed["waiting"]) == (["ada", "ben"], [])
    (key,) = read_trust(site.folder / "out/trust").register.people[0].keys
    assert (key.why_invalid(site.chain[0].at_ms), bool(key.why_invalid(2 * 10**12))) == ("", True)
    assert by("olga", "people", "--role", "olga=owner").code == 8


def test_a_new_key_retires_the_old_one_and_keeps_the_roles(site, by, join):
    by("olga", "people", "--admit", join("ada")["code"], "--role", "ada=incident-commander")
    admitted = by("olga", "people", "--admit", join("ada", "--new-key")["code"])
    assert roles(admitted) == {"ada": ["incident-commander"]}
    with site.open() as kit:
        keys = kit.content.people.find_person("ada").keys
    assert [key.not_after_ms is None for key in keys] == [False, True]


def test_an_owner_signs_the_admission_of_their_new_key_with_the_old_one(by, join):
    by("olga", "people", "--admit", join("ada")["code"], "--role", "ada=owner")
    proposed = by("olga", "people", "--admit", join("ada", "--new-key")["code"]).document

    signed = by("ada", "people", "--sign", proposed["proposals"][0]["id"])

    assert (signed.code, signed.document["version"]) == (0, proposed["version"] + 1)
    assert by("ada", "join").document["admitted"]


def test_a_sole_owner_admits_their_own_new_key_with_an_old_one_that_is_elsewhere(by):
    code = by("olga", "join", "--new-key").document["code"]

    admitted = by("olga", "people", typed=(code, "none", "y"))

    assert (admitted.code, "olga.key" in admitted.err) == (0, True)
    assert by("olga", "join").document["admitted"]


def test_a_second_key_of_one_custodian_is_a_warning_until_a_successor_has_it(site, by, join):
    by("olga", "people", "--admit", join("ada", *custodian(1))["code"])

    admitted = by("olga", "people", "--admit", join("ada", *custodian(2))["code"])

    assert "ada holds 2 key shares" in admitted.err
    assert "no ceremony starts" in whom_to_call(site)
    assert admitted.document["uncounted_custodians"] == {"ada": "same person"}
    assert not any("are enrolled" in line for line in admitted.document["advice"])
    handed_over = by("olga", "people", "--admit", join("ben", *custodian(2))["code"]).document
    assert (handed_over["uncounted_custodians"], handed_over["waiting"]) == ({}, [])
    assert any("2 of 3 custodians are enrolled" in line for line in handed_over["advice"])


def test_a_custodian_enrolls_with_one_passphrase_and_proves_again_without_an_owner(site, by, join):
    by("olga", "people", "--admit", join("ada", *custodian(1))["code"])
    assert by("ada", "join", *custodian(1)).document["admitted"]
    listed = by("olga", "people", "--export", "out").document
    register, ada = read_register(site.folder / "out/register"), listed["people"][0]
    assert (listed["version"], len(register.enrolments), len(register.proofs)) == (2, 1, 2)
    assert (ada["custodian"], bool(ada["domain_shown"])) == (True, True)
    assert roles(by("olga", "people", "--remove", "ada")) == {}


@pytest.mark.parametrize(
    ("given", "error"), [(custodian(4), "ShareError"), (custodian(1, "other.json"), "DomainError")]
)
def test_another_key_or_domain_file_is_refused(by, join, given, error):
    assert join("ada", *given)["kind"] == error
    assert by("olga", "people").document["waiting"] == []


def test_the_only_operator_does_not_fill_a_role(by, join):
    def is_open(ended):
        return any("incident-commander" in line for line in ended.document["advice"])

    assert is_open(by("olga", "people", "--role", "olga=incident-commander"))
    code = join("ada")["code"]
    assert not is_open(by("olga", "people", "--admit", code, "--role", "ada=incident-commander"))


def test_one_person_in_a_role_blocks_only_the_gates_that_need_two(site):
    site.change(lambda old: with_person(old, "ada", "database-owner", "incident-commander"))
    with site.open() as kit:
        found = {one.role: one.blocks for one in unfilled_roles(kit, gates_of(kit))}
    assert found == {"database-owner": False, "hsm-administrator": True, "security-officer": True}


def test_someone_whose_admission_is_proposed_no_longer_waits(site, by, join):
    site.change(lambda old: with_person(old, "ben", "owner"))
    listed = by("olga", "people", "--admit", join("ada")["code"]).document
    assert (listed["waiting"], len(listed["proposals"])) == ([], 1)


def test_people_writes_the_lock_and_asks_for_new_cards_only_after_a_loss(site, by, join):
    lock = site.write_config().with_name("drengine.lock")
    admitted = by("olga", "people", "--admit", join("ada")["code"])
    assert ("drengine.lock" in admitted.err, "cards" in admitted.err) == (True, False)
    removed = by("olga", "people", "--remove", "ada")
    assert "in version 3, ada lost a key" in removed.err
    assert [version.number for version in read_lock(lock).versions.values()] == [1, 2, 3]


def test_the_second_owner_reads_the_changed_lines_of_a_runbook(site, by):
    site.change(lambda old: replace(with_person(old, "ben", "owner"), runbooks={"a.yaml": "x\ny"}))
    site.change(lambda old: replace(old, runbooks={"a.yaml": "x\nz"}), by="ben")
    signed = by("olga", "people", typed=("y",))
    assert "a.yaml, compared with the signed one:" in signed.err
    assert "    -y\n    +z\n" in signed.err
    assert by("olga", "people").document["version"] == 3


@pytest.fixture
def prompted(monkeypatch):
    """Have passphrases asked, and read from the typed lines like the other answers."""
    monkeypatch.setattr(click.termui, "hidden_prompt_func", lambda _: input())
    return lambda: monkeypatch.delenv("DRENGINE_KEY_PASSPHRASE_REF")


def test_join_asks_again_after_each_mistake_and_keeps_the_other_answers(site, by, prompted):
    prompted()
    words = site.words.split()
    typed = (
        *(site.folder / "kti", site.address),
        *(" ".join(words[:11]), ", ".join(words).upper()),
        "hsm-administrator",
        *("ada lovelace!", "ada", "+353 1"),
        *("short", PASSPHRASE, "something else", PASSPHRASE, PASSPHRASE),
    )
    joined = by("ada", "join", r"K:\kit", "--role", "hsm-admin", typed=tuple(map(str, typed)))
    assert (joined.code, joined.err.count("✗")) == (0, 7)
    assert "is missing." in joined.err
    with site.open() as kit:
        (request,) = pending_join_requests(kit)
    assert (request.name, request.contact, request.roles) == (
        "ada",
        "+353 1",
        ("hsm-administrator",),
    )


def test_without_a_terminal_wrong_words_are_an_error_that_names_the_position(site, by):
    words = site.words.split()
    right, words[3] = words[3], "xyzzy"
    ended = by("ada", "join", site.address, "--words", " ".join(words), "--name", "ada")
    assert ended.code == KitRefused.exit_code
    assert ended.document["hint"].startswith("Word 4 is wrong. Ask an owner")
    assert right not in ended.document["hint"].split()


def test_an_empty_answer_stops_the_question_for_the_words(site, by):
    ended = by("ada", "join", site.address, typed=("wolf " * 12, ""))
    assert ended.code == KitRefused.exit_code


def test_people_asks_again_for_a_code_a_name_and_the_passphrase(by, join, prompted):
    code = join("ada")["code"]
    prompted()
    given = ("--admit", f"{code} wolf", "--role", "adda=operator")
    typed = (code, "ada=operator", "y", *["wrong"] * 4, PASSPHRASE)
    signed = by("olga", "people", *given, typed=typed)
    assert (signed.code, signed.err.count("✗")) == (0, 6)
    assert roles(by("olga", "people")) == {"ada": ["operator"]}


@pytest.mark.usefixtures("prompted")
def test_a_custodian_is_asked_for_the_passphrase_of_their_own_key(site, by):
    key = load_pem_private_key((site.folder / "1.key").read_bytes(), None)
    locked = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"own"))
    (site.folder / "1.key").write_bytes(locked)
    given = ("--name", "ada", "--contact", "", "--words", site.words, *custodian(11))
    joined = by("ada", "join", site.address, *given, typed=("1.key", "owm", "own"))
    assert (joined.code, joined.err.count("✗")) == (0, 3)


def test_people_refuses_a_cut_contact_and_join_warns_of_it(site, by):
    path = site.write_config()
    path.write_text(f"{path.read_text()}contacts:\n  network: Teams channel #dr-oncall\n")
    refused, warned = by("olga", "people"), by("olga", "join")
    assert (refused.code, "'#dr-oncall'" in refused.document["message"]) == (3, True)
    assert (warned.code, "'#dr-oncall'" in warned.err) == (0, True)


def test_in_a_lab_the_owner_is_not_told_to_work_as_the_person_who_joined(site, by, monkeypatch):
    monkeypatch.setenv("DRENGINE_PREFIX", "drengine lab exec --person ines --")
    joined = by("ines", "join", site.address, typed=(site.words, "ines", ""))
    (line,) = (line for line in joined.out.splitlines() if line.startswith("They run"))
    assert line.startswith("They run: drengine lab exec -- ")
    assert "ines" not in line


def test_a_person_without_a_key_continues_when_the_kit_is_read_only(site, by, monkeypatch):
    create = Folder.create

    def refuse_in_kit(folder, file, data):
        if folder.root == site.root:
            raise KitUnavailable("it is read-only")
        return create(folder, file, data)

    monkeypatch.setattr(Folder, "create", refuse_in_kit)
    words = (site.address, "--words", site.words, "--name", "dora")
    joined = by("empty", "join", *words, typed=["her phone"])
    assert joined.code == 0
    assert "Your code:" in joined.out
    assert joined.out.endswith("continue with: drengine recover\n")
    assert "call an owner" not in joined.out


@pytest.mark.parametrize("outage", ["down", "read-only"])
@pytest.mark.parametrize(("name", "is_admitted"), [("olga", True), ("dora", False)])
def test_only_an_admitted_key_joins_while_the_kit_cannot_be_written(
    site, by, monkeypatch, outage, name, is_admitted
):
    save_key(private_key(name), site.folder / "person.key", PASSPHRASE.encode())
    create = Folder.create

    def refuse_in_kit(folder, file, data):
        if folder.root == site.root:
            raise KitUnavailable("it is read-only")
        return create(folder, file, data)

    if outage == "down":
        write_lock(site.write_config().with_suffix(".lock"), site.chain)
        site.root.rename(site.folder / "away")
    else:
        monkeypatch.setattr(Folder, "create", refuse_in_kit)
    words = ("--key", "person.key", site.address, "--words", site.words, "--name", name)
    joined = by("empty", "join", *words)
    assert joined.code == (0 if is_admitted else KitUnavailable.exit_code)
    assert read_identity(site.home("empty")).name == name


def test_a_newcomer_gets_one_instruction_for_the_words_and_need_not_wait_to_recover(site, by):
    joined = by("dora", "join", site.address, typed=(site.words, "dora", ""))
    before_words = joined.err.partition("The kit's words (")[0]
    assert ("not checked yet" in before_words, "checked against" in before_words) == (True, False)
    assert "from a current emergency card, or call an owner" in before_words
    assert joined.out.splitlines()[-1].endswith("don't wait for that. Run: drengine recover")


def test_a_second_owner_signs_the_runbook_that_an_earlier_release_let_one_owner_change(site, by):
    site.change(lambda content: with_person(with_person(content, "bob", "owner"), "cy", "owner"))
    alone = sign_as_released(site.chain[-1], runbook("steps: []")(site.chain[-1].content), "bob")
    last = sign_as_released(alone, revoke("cy")(alone.content), "bob", "olga")
    store(site, alone)
    store(site, last)
    write_lock(lock := site.write_config().with_suffix(".lock"), (*site.chain, alone, last))

    listed = by("olga", "people").document
    assert (listed["version"], [proposal["by"] for proposal in listed["proposals"]]) == (2, ["bob"])
    assert len(read_lock(lock).versions) == 4
    assert "nothing was changed: version 3" in by("olga", "init").document["message"]

    signed = by("olga", "people", typed=("y",))
    assert (signed.code, "+steps: []" in signed.err, "Signed version 3" in signed.err) == (
        0,
        True,
        True,
    )
    locked = list(read_lock(lock).versions.values())
    assert sorted(locked[2].signed_by(alone.content.people)) == ["bob", "olga"]
    assert by("olga", "people").document["words"] == locked[3].words == last.words


def lapsed_names(site):
    with site.open() as kit:
        return [enrolment.name for enrolment in lapsed_custodians(kit)]


@pytest.fixture
def adas_key(site, by, join):
    """Admit ada as a custodian and approver, and return her only signing key."""
    code = join("ada", *custodian(1))["code"]
    by("olga", "people", "--admit", code, "--role", "ada=security-officer")
    (key,) = site.home("ada").folder.rglob("*.key")
    return key


def test_a_new_laptop_needs_one_signing_key_and_no_owner_even_with_a_renewed_certificate(
    site, by, adas_key
):
    assert (by("ada", "join").document["can_contribute"], lapsed_names(site)) == (None, [])
    words = by("olga", "people").document["words"]
    moved = by("laptop", "join", site.address, "--words", words, "--key", adas_key).document
    assert (moved["can_approve"], moved["can_contribute"]) == (True, False)
    assert lapsed_names(site) == ["ada"]
    assert whom_to_call(site) == "2 custodians (ada may not be ready: change of key or machine)"
    renewed = domain_writer.certify(domain_writer.person(1).key, "renewed")
    (site.folder / "1.cer").write_bytes(renewed.certificate_pem)
    assert by("laptop", "join", *custodian(1)).document["can_contribute"]
    assert lapsed_names(site) == []


@pytest.mark.usefixtures("adas_key")
def test_a_custodian_whose_key_fails_does_not_count_but_still_gets_a_new_signing_key(site, by):
    assert by("ada", "join", *custodian(4)).document["kind"] == "ShareError"
    assert lapsed_names(site) == ["ada"]
    locked = domain_writer.person(1).key_pem(b"the forgotten passphrase")
    (site.folder / "1.key").write_bytes(locked)
    joined = by("ada", "join", "--new-key")
    assert "custodian-rekey" in joined.err
    assert by("olga", "people", "--admit", joined.document["code"]).code == 0
    assert (lapsed_names(site), (site.folder / "1.key").read_bytes()) == (["ada"], locked)


def whom_to_call(site):
    with site.open() as kit:
        return needed_people._describe_custodians(kit)


@pytest.fixture(autouse=True)
def _patience_on_a_busy_machine(monkeypatch):
    monkeypatch.setattr(needed_people, "_PROOFS_SECONDS", 60)


@pytest.mark.usefixtures("adas_key")
def test_a_request_under_a_custodians_name_is_called_unverified_until_they_join_again(
    site, by, join
):
    words = by("olga", "people", "--admit", join("ben", *custodian(2))["code"]).document["words"]
    by("namesake", "join", site.address, "--words", words, "--name", "ada")
    why = "unverified request to join"
    assert whom_to_call(site) == f"2 custodians (ben; ada may not be ready: {why})"
    assert f"ada doesn't count for a quorum: {why}" in by("ben", "people", typed=("",)).out
    with site.open() as kit:
        assert (
            why
            in with_kit_remedy(kit, CheckFinding("custodians", "", ""), "never proved ada").message
        )
        no_quorum = with_kit_remedy(
            kit, CheckFinding("custodians", "", "", stops=True), "1 is ready"
        )
        assert no_quorum.message == "no quorum is confirmed: 1 is ready"
        for_ceremony = read_register(register_folder(kit))
    assert {enrolment.name for enrolment in for_ceremony.enrolments} == {"ada", "ben"}

    assert by("ada", "join", *custodian(1)).document["can_contribute"]
    listed = by("olga", "people").document
    assert (listed["uncounted_custodians"], listed["waiting"]) == ({}, [])
    assert whom_to_call(site) == "2 custodians (ada, ben)"


@pytest.mark.usefixtures("adas_key")
def test_a_proof_is_called_overdue_only_if_the_kit_responds(site, monkeypatch):
    describe = needed_people._describe_custodians
    unchecked = "2 custodians (ada; not checked who is ready)"
    with site.open() as kit:
        clock = kit.home.clock()
        next_year_ms = clock.now_ms() + 366 * DAY_MS
        monkeypatch.setattr(type(clock), "now_ms", lambda _: next_year_ms)
        assert describe(kit) == "2 custodians (ada may not be ready: proof of key overdue)"
        assert describe(offline_view(kit)) == unchecked

        response = Event()
        monkeypatch.setattr(needed_people, "uncounted_custodians", lambda _: response.wait(60))
        monkeypatch.setattr(needed_people, "_PROOFS_SECONDS", 0)
        assert describe(kit) == unchecked
        response.set()


def held(ended):
    return {(thing["name"], thing["kind"]) for thing in ended.document["still_held"]}


@pytest.mark.usefixtures("adas_key")
def test_a_leavers_share_and_job_key_are_listed_until_they_are_replaced(site, by):
    site.change(lambda old: with_person(old, "otto", "operator"))
    removed = by("olga", "people", "--remove", "ada")
    assert held(removed) == {("ada", "share"), ("ada", "roles-in-azure"), ("ada", "roles-in-hsm")}
    listed = by("olga", "people", "--remove", "otto").document["still_held"]
    (remedy,) = (thing["command"] for thing in listed if thing["kind"] == "job-key")
    assert held(by("olga", *remedy.split()[1:])) == {("ada", "share")}


@pytest.mark.parametrize(("leaver", "has_it"), [("olga", True), ("ben", False)])
def test_a_new_job_key_helps_only_if_the_leaver_has_not_created_it(site, by, leaver, has_it):
    site.change(lambda old: with_person(old, "ben", "owner"))
    proposed = by("olga", "people", "--remove", leaver, "--new-job-key")
    assert ((leaver, "job-key") in held(proposed)) is has_it


def test_an_export_names_the_folder_for_an_auditor_and_not_the_kits_words(site, by):
    printed = by("olga", "people", "--export", "out", typed=("",)).out
    assert printed.splitlines()[-1].endswith("drengine verify PACKAGE.zip --trust out/trust")
    assert site.words not in printed
