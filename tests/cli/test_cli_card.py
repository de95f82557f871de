"""The card for 3 a.m.: what the page has for someone who was just woken up."""

import html
import re
from types import SimpleNamespace

import pytest
from support.gated_run import Person
from support.markup import unwrapped

from drengine.common.canonical_json import canonical, sha256_hex
from drengine.engine.state.records import RecordType as R
from drengine.evidence.report import pdf
from drengine.host.runbooks.library import find_document
from drengine.runbook.types.plan import CloudIdentity, Plan, PlanPart
from drengine.runbook.types.runbook import RunClass
from drengine.runs.status import card

SUMMARY = {
    "title": "Recover a Managed HSM",
    "expected_ms": 3_600_000,
    "gates": [
        {"step": "declare", "title": "Declare the source lost", "roles": ["incident-commander"]},
        {"step": "approve-restore", "title": "Approve <b>it</b>", "roles": ["hsm-administrator"]},
    ],
}
STEPS = ("declare", "approve-restore")


@pytest.fixture
def planned(story):
    """Begin a run with a plan next to its journal; return both."""

    def begin(steps=STEPS, *, runbook="mhsm-full-recovery", summary=SUMMARY, found=None, **more):
        text, inputs = find_document(runbook, None).text.decode(), more.setdefault("inputs", {})
        part = PlanPart(runbook, text, sha256_hex(text.encode()), inputs, discovery=found or {})
        cloud = CloudIdentity("AzureCloud", "t", "s", "p", lab=True)
        plan = Plan(RunClass.DRILL, "2026-12-01T09:58:00.000Z", "0", cloud, part, summary)
        run = story(steps=steps, runbook={"name": runbook, "sha256": "0" * 64}, **more)
        run.store.put_document(run.run, "plan", plan.to_json())
        return run, plan

    return begin


@pytest.fixture
def page(command, tmp_path):
    def write(*arguments):
        ended = command("card", *arguments, "--out", tmp_path / "card.html")
        assert ended.code == 0, ended.err
        return (tmp_path / "card.html").read_text()

    return write


@pytest.mark.parametrize(("name", "is_told"), [("card.txt", True), ("card.html", False)])
def test_a_file_name_that_hides_the_format_gets_a_warning(
    planned, command, tmp_path, name, is_told
):
    ended = command("card", planned()[0].run, "--out", tmp_path / name)
    assert (ended.code, "contains HTML" in ended.err) == (0, is_told)


def test_it_has_the_next_command_and_who_is_needed_now(planned, page):
    run, _ = planned()
    found = page(run.asks(roles=["incident-commander"]).run)
    assert f"<code>drengine approve {run.run} declare --as NAME --role incident-commander" in found
    now, later = found.split('<tr class="now">')[1].split('<tr class="later">')
    assert "Declare the source lost" in now
    assert "HSM administrator" in later


def test_what_people_typed_is_text(planned, page):
    assert "Approve &lt;b&gt;it&lt;/b&gt;" in page(planned()[0].run)


def test_it_names_the_people_of_the_run(planned, page):
    run, _ = planned(approvers="a" * 64)
    people = [Person("ada", "incident-commander").entry.to_json()]
    run.store.put_document(run.run, "approvers", {"people": people})
    assert "<td>incident commander</td><td>ada</td>" in unwrapped(page(run.run))


def test_it_says_how_another_computer_continues(planned, page):
    run, _ = planned()
    alone = page(run.run)
    assert f"drengine resume {run.run} --copy-to FOLDER" in alone
    assert "stop that first with Ctrl-C" in alone
    run.tell((R.RUN_OPENED, {"copies_to": "/mnt/share"}))
    copied = page(run.run)
    assert f"drengine journal import /mnt/share/{run.run} --take-over" in copied


def test_a_plan_has_a_card_before_its_run_begins(planned, page, tmp_path):
    file = tmp_path / "plan.json"
    file.write_bytes(canonical(planned()[1].to_json()))
    assert "drengine run" in page(file)


def commands(page):
    return [html.unescape(each) for each in re.findall("<code>(.*?)</code>", page)]


@pytest.mark.parametrize(
    ("runbook", "run_class", "again"),
    [
        ("mhsm-full-recovery", "incident", "recover --hsm old"),
        ("mhsm-full-recovery", "drill", "recover --hsm old --class drill"),
        (
            "mhsm-standby-refresh",
            "drill",
            "plan mhsm-standby-refresh --class drill --inputs FILE --out plan.json",
        ),
    ],
)
def test_it_plans_the_same_again_and_calls_no_hsm_lost(planned, page, runbook, run_class, again):
    inputs = {"source_hsm": "old", **({"incident_at": ""} if "recover " in again else {})}
    steps = (*STEPS, "upload-domain", "restore")
    run, _ = planned(steps, runbook=runbook, run_class=run_class, summary={}, inputs=inputs)
    found = page(run.run)
    assert commands(found)[-1] == f"drengine {again}"
    assert "<b>HSM</b>old" in found


def test_signed_gates_have_one_command_each_and_then_the_resume(planned, page):
    run, _ = planned(approvers="a" * 64)
    found = page(run.asks().asks("approve-restore").run)
    assert commands(found)[:3] == [
        f"drengine approval request {run.run} declare --out declare.json",
        f"drengine approval request {run.run} approve-restore --out approve-restore.json",
        f"drengine resume {run.run}",
    ]
    assert "Write the request to a file. The approver signs it" in found


def test_it_says_how_and_why_a_run_ended(planned, page):
    run, _ = planned()
    found = page(run.tell((R.RUN_CANCELLED, {"reason": "refused at declare: too old"})).run)
    assert "<br>refused</span>" in found
    assert "refused at declare: too old" in found
    assert "Whom to call" not in found


def test_its_commands_begin_as_they_must_be_typed_in_a_lab(planned, page, monkeypatch):
    monkeypatch.setenv("DRENGINE_PREFIX", "drengine lab exec --")
    assert all(
        each.startswith("drengine lab exec -- ") for each in commands(page(planned()[0].run))
    )


@pytest.fixture
def fullest(planned, page, monkeypatch, tmp_path):
    """Return the card of a run that has more of everything than a page can hold."""
    steps, roles = [f"gate-{n}" for n in range(8)], [f"database-owner-{n}" for n in range(8)]
    title = "Approve that the backup replaces every key of the new HSM"
    gates = [{"step": "declare", "title": title, "roles": [role]} for role in roles]
    key_path = [{"step": "restore", "expected_ms": 1, "times": 1}]
    run, _ = planned(
        ["declare", *steps],
        summary={**SUMMARY, "gates": gates, "foreach": {}, "key_path": key_path},
        found={
            "domain": {"required": 3, "custodians": [f"keeper-{n}" for n in range(10)]},
            "groups": [{"members": [{"name": f"sqlmi-westeurope-{n}"}]} for n in range(40)],
        },
        inputs={
            "source_hsm": "contoso-production-hsm",
            "target_hsm": "contoso-production-hsm2",
            "resource_group": "contoso-recovery",
            "incident_at": "2026-12-01T10:00:00Z",
            "autoheal_window": 1_800_000,
        },
        approvers="a" * 64,
    )
    people = [Person(f"firstname.lastname{n}", *roles).entry.to_json() for n in range(12)]
    register = {"people": people, "addresses": ["https://recovery.contoso.com"]}
    run.store.put_document(run.run, "approvers", register)
    for step in ["declare", *steps[1:]]:
        run.asks(step, roles=roles[:1])
    error = {"code": "DR-A001", "message": "Azure refused this, and said much about it. " * 9}
    run.tell(
        (R.RUN_OPENED, {"copies_to": "/mnt/recovery/journals"}),
        (R.STEP_BEGUN, {"step": steps[0], "generation": 0, "attempt": 1}),
        (R.STEP_FAILED, {"step": steps[0], "error": error}),
    )

    def entry(name, _):
        return SimpleNamespace(name=name, contact=f"+41 44 555 010{name[-1]}", location="Zurich")

    monkeypatch.setattr(card, "read_register", lambda _: SimpleNamespace(current_enrolment=entry))
    return page(run.run, "--register", tmp_path)


def test_a_full_card_has_every_custodian_the_deadline_and_the_page(fullest):
    assert all(f"+41 44 555 010{n}, Zurich" in fullest for n in range(10))
    assert "and 38 more may not auto-heal unless their key is back by 2026-12-01T10:30" in fullest
    assert "With a passkey, decide at https://recovery.contoso.com/runs/" in fullest
    assert "And 5 more: drengine status" in fullest
    assert commands(fullest)[3].startswith("drengine resume ")


@pytest.mark.tools
def test_a_full_card_is_one_page(fullest):
    if why := pdf.why_no_pdf():
        pytest.skip(why)
    weasyprint = pytest.importorskip("weasyprint")
    assert len(weasyprint.HTML(string=pdf.for_print(fullest)).render().pages) == 1
