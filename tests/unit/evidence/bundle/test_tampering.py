"""Every way to tamper with a sealed bundle that we know, each caught with its own words.

Where a case says "insider", the forger holds the sealing key and makes every file anew.
`drengine verify` and the single file must both refuse; the number is that of the list in
the design of the evidence.
"""

import base64
import dataclasses
import json
import os
import re
import shutil
from pathlib import Path

import pytest
from support import journal_story
from support.journal_story import Story, make_plan

import drengine
from drengine.common.canonical_json import canonical, digest, sha256_hex
from drengine.common.times import utc_ms, utc_text
from drengine.engine.trust.enroll import KeyToEnrol, add_tsa, enrol
from drengine.engine.trust.keys import make_key, public_pem
from drengine.engine.trust.signatures import key_signer
from drengine.engine.trust.trust_folder import read_trust
from drengine.estate.recovery.outcome import Verdict
from drengine.evidence.bundle import compare_facts
from drengine.evidence.bundle.verify_bundle import verify_bundle
from drengine.evidence.facts.collect import collect

CASES = {}


def case(number, words, *, alone=True, both=False):
    """Keep a case; where `both` is given, the single file must use the same words."""

    def keep(function):
        name = f"{number}-{function.__name__}"
        CASES[name] = (function, words, alone, both)
        return function

    return keep


def index(records, kind, step=None, nth=0):
    found = [
        i
        for i, doc in enumerate(records)
        if doc["type"] == kind and step in (None, doc["body"].get("step"))
    ]
    return found[nth]


@case("01", "does not follow|prev is|digest")
def one_value_in_one_line(forger):
    forger.edit(
        f"journals/{forger.run}.jsonl",
        b'"initiator":"operator:dana"',
        b'"initiator":"operator:dina"',
    )


@case("02", "what is signed names other digests")
def a_step_dropped_and_everything_but_the_signature_made_anew(forger):
    records = forger.records()
    del records[index(records, "probe.absent", "restore")]
    forger.rechain(records)
    forger.resum(sign=False)


@case("02b", "is not a plain file; no journal was read|is not the one that was signed")
def the_same_with_a_folder_among_the_journals(forger):
    a_step_dropped_and_everything_but_the_signature_made_anew(forger)
    (forger.path / "journals" / "x").mkdir()


@case("03", "digest|what is signed")
def the_tail_cut_off(forger):
    forger.rechain(forger.records()[:-4])
    forger.resum(sign=False)


@case("03b", "finished|child|status", alone=False)
def the_tail_cut_off_by_an_insider_who_still_claims_success(forger):
    forger.rechain(forger.records()[:-4])
    forger.rebuild(change=lambda facts: dataclasses.replace(facts, verdict=Verdict.RECOVERED))


@case("04", "report.html")
def the_report_replaced(forger):
    forger.edit("reports/report.html", b"recovered", b"recovery!")


@case("05", "a key that the trust folder lacks|not trusted")
def a_better_time_signed_with_another_key(forger):
    facts = forger.document("facts.json")
    facts["rto"]["actual_ms"] -= 3_600_000
    forger.rebuild(key_signer(make_key()), facts_doc=canonical(facts))


@case("06", "names 'bob'|another person's|approver:alice|is alice's")
def one_person_counted_twice_by_an_insider(forger):
    records = forger.records()
    first = index(records, "gate.approved", "approve-restore")
    records[first + 1]["body"]["envelope"] = records[first]["body"]["envelope"]
    forger.rechain(records)
    forger.rebuild()


@case("07", "does not count|passed with")
def an_approval_removed_by_an_insider(forger):
    records = forger.records()
    del records[index(records, "gate.approved", "approve-restore")]
    forger.rechain(records)
    forger.rebuild()


@case("07b", "is missing")
def the_file_of_an_approval_removed(forger):
    next((forger.path / "approvals").iterdir()).unlink()
    forger.resum()


@case("08", "another plan|names plan|for another request")
def the_plan_swapped_by_an_insider(forger):
    plan = {k: v for k, v in forger.document("inputs/plan.json").items() if k != "digest"}
    plan["created_at"] = "2026-11-22T09:59:00.000Z"
    plan["digest"] = digest(plan)
    forger.put("inputs/plan.json", plan)
    forger.rebuild()


@case("09", "is not named in SHA256SUMS")
def a_file_that_nobody_listed(forger):
    (forger.path / "reports" / "extra.html").write_text("<p>")


@case("11", "does not count|lifecycle")
def two_records_reordered_by_an_insider(forger):
    records = forger.records()
    i = index(records, "probe.absent", "create-hsm")
    records[i - 1], records[i] = records[i], records[i - 1]
    forger.rechain(records)
    try:
        forger.rebuild()
    except Exception:
        forger.resum()


@case("11b", "does not count")
def two_approvals_reordered_by_an_insider(forger):
    records = forger.records()
    i = index(records, "gate.approved", "approve-create")
    j = index(records, "gate.approved", "approve-restore")
    a, b = records[i]["body"], records[j]["body"]
    a["envelope"], b["envelope"] = b["envelope"], a["envelope"]
    forger.rechain(records)
    forger.rebuild()


@case("12", "twice|canonical")
def a_key_twice_in_the_manifest(forger):
    forger.edit("manifest.json", b'{"class":"drill"', b'{"class":"incident","class":"drill"')


@case("12b", "twice|canonical")
def a_key_twice_in_a_record_by_an_insider(forger):
    forger.edit(f"journals/{forger.run}.jsonl", b'{"actor":', b'{"actor":"engine","actor":')
    forger.resum()


@case("13", "kind of payload|expected")
def another_type_of_payload(forger):
    doc = forger.document("attestation.dsse.json")
    forger.put("attestation.dsse.json", {**doc, "payloadType": "application/json"})


@case("14", "symbolic link")
def a_symbolic_link(forger):
    file = forger.path / "facts.json"
    outside = forger.path.parent / "facts.json"
    file.rename(outside)
    file.symlink_to(outside)


@case("14b", "not a file here|not in both|leads|KeyError")
def a_path_that_leads_out_by_an_insider(forger):
    row = {"path": "../../etc/passwd", "sha256": "0" * 64, "size": 1}
    more = {"media": "text/plain", "role": "passwd", "redacted": False}
    forger.resum(extra_rows=[{**row, **more}])


@case("15", "was given for")
def an_approval_of_another_run_by_an_insider(forger):
    other = forger.other()
    records = forger.records()
    place = index(records, "gate.approved", "approve-create")
    mine = records[place]["body"]
    mine["envelope"] = other.records()[place]["body"]["envelope"]
    forger.rechain(records)
    forger.rebuild()


@case("16", "the chain before it changed|does not count")
def history_before_an_approval_rewritten_by_an_insider(forger):
    records = forger.records()
    doc = records[index(records, "intent", "create-hsm")]
    doc["body"]["manual"] = "az keyvault create …"
    forger.rechain(records)
    forger.rebuild()


@case("17", "revoked")
def sealed_with_a_key_that_is_revoked(forger):
    forger.trust(lambda doc: doc["sealers"][0].update(revoked="2026-01-01T00:00:00.000Z"))


@case("17b", "revoked")
def approved_with_a_key_that_was_revoked(forger):
    forger.trust(lambda doc: doc["people"][0]["keys"][0].update(revoked="2026-01-01T00:00:00.000Z"))


@case("17c", "not been valid since|no longer valid")
def approved_with_a_key_that_was_too_old(forger):
    forger.trust(
        lambda doc: doc["people"][0]["keys"][0].update(not_after="2026-01-01T00:00:00.000Z")
    )


@case("18", "was used before|nonce")
def a_nonce_used_twice(forger):
    records = forger.records()
    for place in (
        index(records, "gate.approved", "approve-restore"),
        index(records, "gate.approved", "approve-repoint"),
    ):
        doc = records[place]
        forger.resign(records, place, nonce="f" * 32)
        forger.rechain(records)
        records = forger.records()
        del doc
    forger.rebuild()


@case("19", "dated")
def an_approval_dated_after_its_use(forger):
    records = forger.records()
    place = index(records, "gate.approved", "approve-repoint")
    forger.resign(records, place, issued_ms=4_000_000_000_000, expires_ms=4_000_000_100_000)
    forger.rechain(records)
    forger.rebuild()


@case("19b", "expired")
def an_approval_used_after_it_expired(forger):
    records = forger.records()
    place = index(records, "gate.approved", "approve-repoint")
    forger.resign(records, place, expires_ms=1_000)
    forger.rechain(records)
    forger.rebuild()


@case("20b", "submitted")
def a_submitter_approved_the_run_by_an_insider(forger):
    records = forger.records()
    place = index(records, "run.opened")
    records[place]["body"]["begun_by"] = ["submitter:alice"]
    forger.resign_after(records, place)
    forger.rebuild()


@case("20", "started the run")
def who_began_the_run_approved_it_by_an_insider(forger):
    records = forger.records()
    records[0]["body"]["initiator"] = "operator:alice"
    forger.resign_after(records, 0)
    forger.rebuild()


@pytest.mark.parametrize("change", [{"roles": ["auditor"]}, {"accounts": ["dana"]}])
def test_a_role_or_account_of_later_is_told_and_spoils_no_decision_for_both(forger, change):
    forger.trust(lambda doc: doc["people"][0].update(change))
    report = verify_bundle(forger.path, read_trust(forger.cast.trust))
    assert [str(problem) for problem in report.problems] == []
    ((what, (now,)),) = change.items()
    assert any(f"alice: {what} none, now {now}" in note for note in report.notes)
    done = forger.alone()
    assert done.returncode == 0, done.stdout


@case("20c", "by the run's trust folder it is alice's: if they left since|its key is not trusted")
def an_approver_whom_the_trust_folder_does_not_know_any_more(forger):
    forger.trust(lambda doc: doc["people"].pop(0))


@case("20b", "not in the (register|run's trust folder)", both=True)
def a_decision_by_somebody_who_was_no_approver_when_the_run_began(forger):
    register = forger.document("inputs/approvers.json")
    register["people"] = [each for each in register["people"] if each["name"] != "bob"]
    forger.put("inputs/approvers.json", register)
    for file in sorted((forger.path / "journals").iterdir()):
        records = forger.records(file)
        records[0]["body"]["approvers"] = digest(register)
        forger.rechain(records, file)
    forger.rebuild()


@case("21", "for a drill|for another|is for a")
def a_drill_relabelled_as_an_incident_by_an_insider(forger):
    plan = {k: v for k, v in forger.document("inputs/plan.json").items() if k != "digest"}
    plan["class"] = "incident"
    plan["digest"] = digest(plan)
    forger.put("inputs/plan.json", plan)
    for file in (forger.path / "journals").iterdir():
        records = forger.records(file)
        records[0]["body"] |= {"class": "incident", "plan": plan["digest"]}
        forger.rechain(records, file)
    forger.rebuild()


@case("21b", "attestation|what is signed|played|class")
def a_lab_relabelled_as_real(forger):
    forger.edit("manifest.json", b'"lab":true', b'"lab":false')


@case("22", "plain name|has the line")
def sums_with_carriage_returns(forger):
    file = forger.path / "SHA256SUMS"
    file.write_bytes(file.read_bytes().replace(b"\n", b"\r\n"))


@case("22b", "plain name|has the line")
def sums_with_an_escaped_name(forger):
    file = forger.path / "SHA256SUMS"
    file.write_bytes(b"\\" + file.read_bytes())


@case("23", "only in upper and lower case")
def names_that_differ_in_case(forger):
    (forger.path / "Facts.json").write_bytes((forger.path / "facts.json").read_bytes())
    forger.resum()


@case("23b", "not a valid file name")
def a_name_that_two_systems_write_differently(forger):
    (forger.path / "reports" / "re\u0301sume.html").write_text("x")


@case("23c", "hard link")
def a_hard_link(forger):
    os.link(forger.path / "facts.json", forger.path.parent / "mine")


@case("23d", "at most .* are read")
def a_file_that_would_fill_the_memory(forger):
    os.truncate(forger.path / "facts.json", (1 << 30) + 1)


@case("24c", "canonical")
def a_letter_written_as_an_escape_by_an_insider(forger):
    forger.edit(f"journals/{forger.run}.jsonl", b'"preflight"', b'"preflight\\u2028"')
    forger.resum()


@case("24", "UTF-8|canonical|Expecting|BOM")
def a_byte_order_mark(forger):
    file = forger.path / "manifest.json"
    file.write_bytes(b"\xef\xbb\xbf" + file.read_bytes())


@pytest.mark.parametrize("number", [b"1.0", b"NaN", b"1e3"])
def test_24b_a_number_that_two_readers_read_differently(forger, number):
    forger.edit(f"journals/{forger.run}.jsonl", b'"attempt":1', b'"attempt":' + number)
    forger.resum()
    assert_refused(forger, "number|canonical|value|Infinity|NaN", alone=True)


@case("27", "the clock was set back")
def the_clock_set_back(forger):
    records = forger.records()
    start = index(records, "step.skipped", "grant-roles")
    for doc in records[start:]:
        doc["at"] = doc["at"].replace("T1", "T0")
        doc["wall"] = doc["wall"].replace("T1", "T0")
    forger.rechain(records)
    forger.rebuild()


def test_a_clock_that_was_set_right_in_a_run_is_told_and_no_damage_for_both(forger):
    records = forger.records()
    for doc in records[index(records, "step.skipped", "grant-roles") :]:
        doc["wall"] = utc_text(utc_ms(doc.get("wall", doc["at"])) - 10_000)
    forger.resign_after(records, 0)
    forger.rebuild()
    report = verify_bundle(forger.path, read_trust(forger.cast.trust))
    assert [str(problem) for problem in report.problems] == []
    assert any("the clock was set back by" in note for note in report.notes)
    assert "clock went back" in {each.kind for each in report.facts.deviations}
    done = forger.alone()
    assert done.returncode == 0, done.stdout
    assert "the machine's clock was set back by" in done.stdout


@case("28", "rto|RTO|differs from the journals")
def numbers_edited_and_signed_by_an_insider(forger):
    facts = forger.document("facts.json")
    facts["rto"]["actual_ms"] -= 3_600_000
    forger.rebuild(facts_doc=f"{json.dumps(facts, indent=2, sort_keys=True)}\n".encode())


@case("28b", "what is signed doesn't match the journals|not that of facts")
def a_claim_edited_and_signed_by_an_insider(forger):
    said = json.loads(forger.payload())["predicate"]
    said["rto"]["actual_ms"] = 60_000
    forger.resum(predicate=said)


@case("29", "nothing was read back")
def a_success_that_nobody_read_back(forger):
    records = forger.records()
    records[index(records, "step.succeeded", "restore")]["body"]["findings"] = []
    records[index(records, "step.succeeded", "restore")]["body"]["exchanges"] = []
    forger.resign_after(records, index(records, "step.succeeded", "restore"))
    forger.rebuild()


@case("29b", "prove-keys is recorded as succeeded, but nothing was read back", both=True)
def a_proof_that_nobody_read_back(forger):
    records = forger.records()
    place = index(records, "step.succeeded", "prove-keys")
    del records[place]["body"]["findings"]
    forger.resign_after(records, place)
    forger.rebuild()


@case("31", "raw|is not the signature")
def another_raw_signature_for_openssl(forger):
    (forger.path / "openssl" / "engine.sig").write_bytes(b"0" * 70)


@case("32", "is not what was signed")
def other_signed_bytes_for_openssl(forger):
    (forger.path / "openssl" / "attestation.pae").write_bytes(b"DSSEv1 ")


@case("33", "is missing|not in both")
def a_bundle_cut_in_transfer(forger):
    for name in ("facts.json", "inputs/plan.json", "manifest.json"):
        (forger.path / name).unlink()


@case("34", "is not the register")
def another_register_by_an_insider(forger):
    doc = forger.document("inputs/approvers.json")
    doc["people"][0]["roles"] = ["everything"]
    forger.put("inputs/approvers.json", doc)
    forger.rebuild()


@case("35", "its last records are missing|end as its parent recorded")
def a_childs_chain_shortened_by_an_insider(forger):
    child = max((forger.path / "journals").iterdir())
    forger.rechain(forger.records(child)[:-2], child)
    forger.rebuild()


@case("36", "signatures, expected one|one signature")
def a_second_signature_on_the_attestation(forger):
    doc = forger.document("attestation.dsse.json")
    doc["signatures"] *= 2
    forger.put("attestation.dsse.json", doc)


def without_children(forger, *names):
    """Drop children from the root's chain, and their journals."""
    gone = [f"{forger.run}/repoint/{name}" for name in names]
    forger.resign_after(
        [
            doc
            for doc in forger.records()
            if not (doc["type"].startswith("child.") and doc["body"]["run"] in gone)
        ],
        0,
    )
    for run in gone:
        (forger.path / "journals" / f"{run.replace('/', '~')}.jsonl").unlink()


@case("37", "its child fog-weu, which the plan lists, was never begun", both=True)
def every_child_dropped_by_an_insider_whom_all_approvers_help(forger):
    without_children(forger, "fog-weu", "fog-neu")
    forger.rebuild()


@case("37b", "its child fog-neu, which the plan lists, was never begun", both=True)
def one_planned_group_dropped_by_an_insider(forger):
    without_children(forger, "fog-neu")
    forger.rebuild()


@case("37c", "its journal is missing", both=True)
def the_journal_of_a_child_that_was_begun_dropped_by_an_insider(forger):
    records = forger.records()
    place = index(records, "child.started", "repoint", 1)
    forger.rechain(records[: place + 1])
    (forger.path / "journals" / f"{forger.run}~repoint~fog-neu.jsonl").unlink()
    forger.rebuild()


@case("37d", "is a child's journal that no record of a parent names", both=True)
def a_childs_journal_that_nobody_names_added_by_an_insider(forger):
    child = forger.path / "journals" / f"{forger.run}~repoint~fog-neu.jsonl"
    other = f"{forger.run}/repoint/fog-xyz"
    records = [{**doc, "run": other} for doc in forger.records(child)]
    forger.rechain(records, child.with_name(f"{other.replace('/', '~')}.jsonl"))
    forger.rebuild()


@case("37e", "child fog-xyz is not one that the plan lists", both=True)
def a_child_that_the_plan_does_not_list_by_an_insider(forger):
    records, other = forger.records(), f"{forger.run}/repoint/fog-xyz"
    for nth in (0, 1):
        records[index(records, ("child.started", "child.finished")[nth], None, 1)]["body"] |= {
            "name": "fog-xyz",
            "run": other,
        }
    forger.rechain(records)
    child = forger.path / "journals" / f"{forger.run}~repoint~fog-neu.jsonl"
    moved = [{**doc, "run": other} for doc in forger.records(child)]
    child.unlink()
    forger.rechain(moved, child.with_name(f"{other.replace('/', '~')}.jsonl"))
    head = moved and forger.heads()[other]
    records[index(records, "child.finished", None, 1)]["body"] |= head
    forger.rechain(records)
    forger.rebuild()


@case("37f", "was started with values that differ from the plan", both=True)
def a_child_begun_for_another_item_by_an_insider(forger):
    records = forger.records()
    place = index(records, "child.started")
    records[place]["body"]["item"] = {"name": "fog-weu", "id": "/subscriptions/s/fog-other"}
    forger.rechain(records)
    forger.rebuild()


@case("37g", "has another `approvers` than record|is not signed", both=True)
def a_childs_register_dropped_by_an_insider(forger):
    child = forger.path / "journals" / f"{forger.run}~repoint~fog-neu.jsonl"
    moved = forger.records(child)
    del moved[0]["body"]["approvers"]
    forger.rechain(moved, child)
    records = forger.records()
    records[index(records, "child.finished", None, 1)]["body"] |= forger.heads()[
        f"{forger.run}/repoint/fog-neu"
    ]
    forger.rechain(records)
    forger.rebuild()


@case("38", "its approvals aren't signed, but your trust folder lists an approver", both=True)
def a_signed_run_made_an_unsigned_one_by_an_insider(forger):
    forger.unsign()
    forger.rebuild()


def void_before_it_passed(forger, kind, body):
    records = forger.records()
    place = index(records, "gate.approved", "approve-repoint") + 1
    records.insert(place, {**records[place - 1], "type": kind, "body": body})
    forger.rechain(records)
    forger.resum()


@case("38b", "a gate passed without a request|no row of the lifecycle", both=True)
def a_gate_that_passed_after_its_approval_was_withdrawn_by_an_insider(forger):
    body = {"step": "approve-repoint", "why": "withdrawn by approver:alice: wrong key"}
    void_before_it_passed(forger, "gate.voided", body)


@case("38c", "a gate passed without a request|no row of the lifecycle", both=True)
def a_gate_that_passed_after_it_was_begun_anew_by_an_insider(forger):
    body = {"steps": ["approve-repoint"], "why": "rolled back"}
    void_before_it_passed(forger, "generation.ended", body)


REMADE = {
    "reports/report.md": "doesn't match the journals",
    "reports/junit.xml": "doesn't match the journals",
    "reports/timeline.svg": "doesn't match the journals",
    "reports/oscal-ar.json": "doesn't match the journals",
    "README.txt": "doesn't match the journals",
    "verify.py": "doesn't match the journals",
}
GIVEN = (
    "inputs/mhsm-full-recovery.yaml",
    "inputs/sqlmi-repoint-group.yaml",
    "inputs/inputs.redacted.json",
    "inputs/environment.json",
    "artifacts/keys/inventory.after.json",
)


@pytest.mark.parametrize("name", [*REMADE, *GIVEN])
def test_39_a_file_that_is_not_what_the_journals_give_is_caught(forger, name):
    """An insider seals another page, runbook or inventory than the journals and the plan give."""
    (forger.path / name).write_bytes((forger.path / name).read_bytes() + b" ")
    forger.resum()
    words = REMADE.get(name, "doesn't match the plan and the journals")
    assert_refused(forger, f"{re.escape(name)}: {words}", alone=name in GIVEN, both=name in GIVEN)
    if name in REMADE:
        # The single file renders nothing, and says so.
        said = "verify.py in the bundle is not the file" if name == "verify.py" else name
        assert said in forger.alone().stdout


@pytest.mark.parametrize("name", [*REMADE, *GIVEN, "actions.json"])
def test_39b_a_file_that_sealing_makes_is_missed_by_both(forger, name):
    (forger.path / name).unlink()
    forger.resum()
    assert_refused(
        forger, f"{re.escape(name)}: is missing: every sealed bundle has it", alone=True, both=True
    )


@pytest.mark.parametrize(
    "name",
    [
        "extra.exe",
        "disclosure.json",
        "reports/more.html",
        "inputs/other.yaml",
        "artifacts/keys/inventory.before.json",
        "artifacts/probes/r-1.7.restore.json",
        f"artifacts/attached/{'a' * 64}",
        "checkpoints/01.tsr",
        "checkpoints/notes.txt",
        "attestation.old",
    ],
)
def test_39c_a_file_that_no_bundle_has_is_refused_by_both(forger, name):
    (forger.path / name).parent.mkdir(exist_ok=True)
    (forger.path / name).write_bytes(b"x")
    forger.resum()
    told = f"{re.escape(name)}: is not a file that a sealed bundle has"
    assert_refused(forger, told, alone=True, both=True)


@case("39f", "reports/more: is an empty folder", both=True)
def an_empty_folder(forger):
    (forger.path / "reports" / "more").mkdir()


@case("39d", "manifest.json says that|another version of drengine than the one that sealed it")
def a_report_that_names_a_version_of_its_own_by_an_insider(forger):
    forger.edit("reports/report.html", b'data-version="', b'data-version="9')
    forger.resum()


@case("39e", "is of another kind or run|is of another run")
def corrective_actions_of_another_run_by_an_insider(forger):
    actions = {"schema": "drengine/actions/v1", "run": "r-000000000000", "actions": []}
    forger.put("actions.json", actions)
    forger.resum()


def test_a_trust_folder_that_was_saved_on_windows_counts_for_both(
    forger, verify_standalone, tmp_path
):
    trust = Path(shutil.copytree(forger.cast.trust, tmp_path / "trust"))
    doc = json.loads((trust / "trust.json").read_text())
    doc["sealers"][0]["not_before"] = "2020-01-01 02:00 +0100"
    text = json.dumps(doc, indent=1).replace("\n", "\r\n")
    sealer = trust / doc["sealers"][0]["file"]
    der = base64.b64decode("".join(sealer.read_text().splitlines()[1:-1]))
    for encoding, key in (("utf-16", der), ("utf-8-sig", sealer.read_text().encode("utf-16"))):
        (trust / "trust.json").write_bytes(text.encode(encoding))
        sealer.write_bytes(key)
        assert read_trust(trust).sealers[0].not_before_ms == 1_577_840_400_000
        assert verify_bundle(forger.path, read_trust(trust)).problems == ()
        done = verify_standalone(forger.path, trust)
        assert done.returncode == 0, done.stdout + done.stderr


def test_litter_of_finder_and_explorer_turns_a_sealed_bundle_false_for_neither(forger):
    (forger.path / "__MACOSX").mkdir()
    (forger.path / ".Trashes").mkdir()
    for name in (".DS_Store", "journals/._x", "reports/Thumbs.db", "__MACOSX/._x", ".Trashes/a"):
        (forger.path / name).write_bytes(b"x")
    for name in ("manifest.json", "journals/x.jsonl", "approvals/x.dsse.json"):
        (forger.path / f"{name}:Zone.Identifier").write_bytes(b"[ZoneTransfer]")
    assert verify_bundle(forger.path, read_trust(forger.cast.trust)).problems == ()
    done = forger.alone()
    assert done.returncode == 0, done.stdout
    assert "manifest.json:Zone.Identifier: left by" in done.stdout
    assert "reports/Thumbs.db: left by Finder, Explorer" in done.stdout
    (forger.path / "__MACOSX/else").write_bytes(b"x")
    assert "__MACOSX/else" in str(
        verify_bundle(forger.path, read_trust(forger.cast.trust)).problems
    )
    done = forger.alone()
    assert done.returncode == 9
    assert "FAILED  __MACOSX/else: is not named in SHA256SUMS" in done.stdout


def test_what_another_version_rendered_is_said_and_not_compared(forger, monkeypatch):
    """The verifier is newer than the engine that made the run and its bundle."""
    monkeypatch.setattr("drengine.__version__", "9.9.9")
    (forger.path / "reports" / "report.md").write_text("another version's words")
    forger.resum()
    report = verify_bundle(forger.path, read_trust(forger.cast.trust))
    assert [str(problem) for problem in report.problems] == []
    (note,) = [note for note in report.notes if "this is 9.9.9: not compared were" in note]
    assert "reports/report.md" in note


@pytest.fixture
def next_build(monkeypatch):
    """The code has changed, and with it a sentence of every report; its version has not."""
    monkeypatch.setattr("drengine.common.installation._build", lambda: "another")
    other = ("This sentence is new.",)
    monkeypatch.setattr("drengine.evidence.facts.collect._ceremony_limits", lambda _: other)


def found_by_next(forger):
    report = verify_bundle(forger.path, read_trust(forger.cast.trust))
    return report.notes, "\n".join(map(str, report.problems))


@pytest.mark.usefixtures("next_build")
def test_a_build_with_another_sentence_and_the_same_version_takes_the_bundle(forger):
    notes, problems = found_by_next(forger)
    assert problems == ""
    assert any("numbers, times, ids and people were compared" in note for note in notes)


@pytest.mark.usefixtures("next_build")
@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda facts: facts["rto"].update(actual_ms=1), "rto.actual_ms: says 1, found"),
        (lambda facts: facts["gates"][0]["decisions"][0].update(actor="x"), "actor: says 'x'"),
        (lambda facts: facts["runs"][0]["created"].update(at_ms=1), "created.at_ms: says 1"),
        (lambda facts: facts.pop("deviations"), "deviations: says nothing"),
        (lambda facts: facts["criteria"].pop(), "criteria: says"),
        (lambda facts: facts["criteria"][0].update(holds="x"), "holds: says 'x'"),
    ],
)
def test_another_build_still_finds_what_an_insider_changed_but_prose(forger, change, words):
    facts = forger.document("facts.json")
    change(facts)
    (forger.path / "facts.json").write_text(json.dumps(facts, indent=2, sort_keys=True) + "\n")
    forger.resum()
    assert words in found_by_next(forger)[1]


@pytest.mark.usefixtures("next_build")
def test_what_only_a_later_build_knows_is_not_missed_in_an_older_bundle(forger, monkeypatch):
    first = compare_facts._FIRST_FIELDS
    monkeypatch.setattr(compare_facts, "_FIRST_FIELDS", first - {"source_location"})
    monkeypatch.setattr(compare_facts, "_FIRST_CRITERIA", frozenset())
    facts = forger.document("facts.json")
    del facts["source_location"]
    forger.rebuild(facts_doc=f"{json.dumps(facts, indent=2, sort_keys=True)}\n".encode())
    # The page was rendered by today's code; it is as old as the rest.
    page = (forger.path / "reports/report.html").read_text()
    digests = re.sub(r'facts-sha256="\w+"', f'facts-sha256="{digest(facts)}"', page)
    (forger.path / "reports/report.html").write_text(digests.replace("+another", "+first"))
    manifest = forger.document("manifest.json")
    forger.put("manifest.json", {**manifest, "sealed_by": f"{drengine.__version__}+first"})
    forger.resum()
    assert found_by_next(forger)[1] == ""


def test_the_page_that_only_earlier_builds_wrote_cannot_be_added_to_a_new_bundle(forger):
    (forger.path / "reports/executive.html").write_text("All is well.")
    forger.resum()
    (problem,) = verify_bundle(forger.path, read_trust(forger.cast.trust)).problems
    assert "reports/executive.html" in str(problem)


def test_a_printed_page_is_taken_and_said_not_to_be_compared(forger):
    (forger.path / "reports" / "executive.pdf").write_bytes(b"%PDF-1.7")
    forger.resum()
    report = verify_bundle(forger.path, read_trust(forger.cast.trust))
    assert report.holds
    note = "The content of PDF files isn't checked against the journals: reports/executive.pdf."
    assert note in report.notes
    done = forger.alone()
    assert done.returncode == 0
    assert "reports/executive.pdf" in done.stdout
    assert done.stdout.endswith("recovered (the signer's result; not recomputed here)\n")


def test_databases_whose_child_run_is_gone_are_not_shown(store, read_journals):
    """Where the plan has the child, "not part of this run" would be a lie."""
    nested = (
        journal_story.ROOT.partition("  - {id: prove-databases")[0],
        f"{journal_story.CHILD}  - {{id: prove, title: Prove, action: proof.databases}}\n",
    )
    story = Story(store, make_plan(root=nested[0], child=nested[1])).create(text=nested[0])
    facts = collect(story.plan, read_journals(store))
    shown = {each.id: (str(each.holds), each.detail) for each in facts.criteria}
    assert shown["D1"] == ("not shown", "2 of the 2 steps that prove it: not begun")
    assert facts.rto.actual_ms is None


def assert_refused(forger, words, *, alone, both=False):
    report = verify_bundle(forger.path, read_trust(forger.cast.trust))
    told = "\n".join(str(problem) for problem in report.problems)
    assert re.search(words, told), told or "nothing was found"
    done = forger.alone()
    assert done.returncode == 9 or not alone, done.stdout + done.stderr
    assert not both or re.search(words, done.stdout), done.stdout


@pytest.mark.parametrize("name", sorted(CASES))
def test_tampering_is_caught_by_both(forger, name):
    function, words, alone, both = CASES[name]
    function(forger)
    assert_refused(forger, words, alone=alone, both=both)


def test_nothing_that_a_bundle_holds_reaches_the_terminal_as_a_command_of_its_own(forger):
    escape = "\x1b[2J\u202e"
    row = {"path": f"reports/{escape}", "sha256": "0" * 64, "size": 1}
    more = {"media": "text/plain", "role": "report", "redacted": False}
    records = forger.records()
    records[index(records, "gate.approved")]["actor"] = f"approver:{escape}"
    forger.rechain(records)
    forger.resum(extra_rows=[{**row, **more}])
    done = forger.alone()
    assert done.returncode == 9
    assert "<U+001B>[2J<U+202E>" in done.stdout
    assert done.stdout.replace("\n", "").isprintable()


def test_what_an_insider_changes_after_the_last_approval_lies_in_the_span_that_is_told(forger):
    records = forger.records()
    place = index(records, "step.succeeded", "prove-databases")
    records[place]["body"]["outputs"] = {"note": "made up"}
    forger.rechain(records)
    forger.rebuild()
    report = verify_bundle(forger.path, read_trust(forger.cast.trust))
    assert [str(problem) for problem in report.problems] == []
    (span,) = [span for span in report.unanchored if span.startswith(f"{forger.run}: ")]
    first = int(re.search(r"records: (\d+)", span)[1])
    assert first <= place
    assert f"no approver's signature or time stamp covers {span.partition(': ')[2]}" in (
        forger.alone().stdout
    )


@pytest.fixture(scope="module")
def chain(make_bundle, tmp_path_factory, signers):
    """A first bundle, an honest second one, a fork that drops an action, and one with no past."""
    place = tmp_path_factory.mktemp("chain")
    opened = {"schema": "drengine/actions/v1", "actions": [{"id": "CA-1", "status": "open"}]}
    namesake = {"id": "CA-1", "status": "open", "history": [{"at": "2026-11-01T00:00:00.000Z"}]}
    first = make_bundle(place / "1", actions=opened)
    named = {
        "run": first.name,
        "manifest_sha256": sha256_hex((first / "manifest.json").read_bytes()),
    }

    def later(folder, **more):
        plan = make_plan(target_hsm=f"contoso-{folder}")
        return make_bundle(place / folder, plan=plan, **more)

    return {
        "cast": signers,
        "first": first,
        "second": later("2", actions=opened, previous=named),
        "fork": later("3", previous=named),
        "third": later("4", actions=opened, previous={**named, "manifest_sha256": "0" * 64}),
        "alone": later("5", actions=opened),
        "namesake": later("6", actions={**opened, "actions": [namesake]}, previous=named),
    }


@pytest.mark.parametrize(
    ("bundle", "earlier", "words"),
    [
        ("second", ["first"], ""),
        ("second", ["first", "fork"], "is a fork: "),  # 26
        ("third", ["second"], "not given"),  # 26b: reordered, or one left out
        ("alone", ["first"], "names no bundle before it"),
        ("fork", ["first"], "lacks corrective action CA-1"),  # 30
        ("namesake", ["first"], "lacks corrective action CA-1"),
    ],
)
def test_the_chain_of_bundles_is_followed_by_both(
    chain, signers, verify_standalone, bundle, earlier, words
):
    before = [chain[name] for name in earlier]
    report = verify_bundle(chain[bundle], read_trust(signers.trust), before)
    told = "\n".join(str(problem) for problem in report.problems)
    done = verify_standalone(chain[bundle], signers.trust, *before)
    if not words:
        assert (told, done.returncode) == ("", 0), done.stdout
        return
    assert words in told, told
    assert done.returncode == 9
    assert words.replace("not given", "was not given") in done.stdout, done.stdout


def copied(bundle, place):
    return Path(shutil.copytree(bundle, place / bundle.name))


def an_actions_file_edited(first):
    (first / "actions.json").write_bytes(b'{"actions":[],"schema":"drengine/actions/v1"}\n')


def nothing_but_a_manifest_and_actions(first):
    for file in first.rglob("*"):
        if file.is_file() and file.name not in ("manifest.json", "actions.json"):
            file.unlink()


def no_attestation(first):
    (first / "attestation.dsse.json").unlink()


@pytest.mark.parametrize(
    "change", [an_actions_file_edited, nothing_but_a_manifest_and_actions, no_attestation]
)
def test_a_bundle_from_before_is_believed_only_where_its_seal_holds(
    chain, signers, verify_standalone, tmp_path, change
):
    before = copied(chain["first"], tmp_path)
    change(before)
    told = "\n".join(
        map(str, verify_bundle(chain["fork"], read_trust(signers.trust), [before]).problems)
    )
    assert f"{before}: is not a sealed bundle to compare with" in told
    done = verify_standalone(chain["fork"], signers.trust, before)
    assert done.returncode == 9
    assert f"{before}: is not a sealed bundle to compare with"[:300] in done.stdout


def test_a_bundle_from_before_must_be_sealed_by_a_trusted_key(
    chain, verify_standalone, tmp_path, forging
):
    forger = forging.Forger(chain["first"], tmp_path, chain["cast"])
    forger.put("actions.json", {"schema": "drengine/actions/v1", "actions": []})
    forger.resum(key_signer(make_key()))
    trust = forger.cast.trust
    found = verify_bundle(chain["fork"], read_trust(trust), [forger.path])
    told = "\n".join(map(str, found.problems))
    assert "a key that the trust folder lacks" in told
    assert "which is not trusted" in verify_standalone(chain["fork"], trust, forger.path).stdout


def test_a_bundle_from_before_by_a_key_revoked_since_counts_where_it_was_stamped_for_both(
    chain, verify_standalone, tmp_path, forging, make_authority
):
    authority = make_authority(tmp_path)
    (tmp_path / "copy").mkdir()
    earlier = forging.Forger(chain["first"], tmp_path / "copy", chain["cast"])
    now = forging.Forger(chain["second"], tmp_path, chain["cast"])
    now.trust(lambda doc: doc["sealers"][0].update(revoked="2999-01-01T00:00:00.000Z"))
    add_tsa(now.cast.trust, authority.root)
    for forger in (now, earlier):
        told = verify_bundle(now.path, read_trust(now.cast.trust), [earlier.path]).problems
        assert "no time stamp shows that it was sealed before" in "".join(map(str, told))
        assert verify_standalone(now.path, now.cast.trust, earlier.path).returncode == 9
        stamp = authority.stamp(forger.path / "attestation.dsse.json")
        (forger.path / "attestation.tsr").write_bytes(stamp)
    told = verify_bundle(now.path, read_trust(now.cast.trust), [earlier.path]).problems
    assert [str(problem) for problem in told] == []
    done = verify_standalone(now.path, now.cast.trust, earlier.path)
    assert done.returncode == 0, done.stdout


def test_a_bundle_from_before_that_was_not_given_is_named(chain, signers, verify_standalone):
    report = verify_bundle(chain["second"], read_trust(signers.trust))
    (note,) = [note for note in report.notes if "was not given (--history)" in note]
    assert chain["first"].name in note
    assert "was not given: not compared" in verify_standalone(chain["second"], signers.trust).stdout


def test_the_trust_folder_alone_says_whose_key_counts(intact_bundle, tmp_path):
    enrol(tmp_path / "trust", KeyToEnrol("engine", "p256", public_pem(make_key()), sealer=True))
    told = [str(p) for p in verify_bundle(intact_bundle, read_trust(tmp_path / "trust")).problems]
    assert any("a key that the trust folder lacks" in text for text in told)
    assert any("is not in the run's trust folder" in text for text in told)
