"""A kit that an earlier version wrote still opens whole.

Each sample was written in a lab by init, join, people, check, recover and run. Never rewrite one.
`promised.kit_samples` describes those of releases, which include the operator's home.
"""

import json
import re
import subprocess
import tarfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from replay.promised.comparing import shape_breaches
from replay.promised.kit_samples import ANSWERED_GATE, ARCHIVE, READINGS, WITH_KIT
from replay.promised.kit_story import FOLLOW_UP_GATES, OWN_STEP
from replay.promised.program import ROOT, Program
from replay.promised.release import NEWEST, PLACE
from replay.promised.samples import SECRET
from replay.promised.shapes import shape_of
from replay.promised.story import ROLES, plain_environment
from support import webhook
from support.card import commands_on, text_of_page

from drengine.actions.lookup.inventory import parse_inventory
from drengine.common.times import DAY_MS, utc_text
from drengine.evidence.report import pdf
from drengine.host.home import Home
from drengine.host.reporter import SILENT
from drengine.host.sign_in import SignIn
from drengine.kit.inventories import inventory_files
from drengine.kit.journals import kit_runs, newest_head
from drengine.kit.measured_durations import read_durations
from drengine.kit.messages import ReplyKind, new_replies, open_calls
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions
from drengine.kit.runbooks import Runbooks
from drengine.kit.unpack import custody_proofs
from drengine.protect.readiness.what_if import last_forecast
from drengine.protect.recovery_plan.document import read_plan
from drengine.runs.drive.kit_transfer import import_from_kit
from drengine.runs.drive.options import KitAccess
from drengine.runs.notify import outbox
from drengine.runs.past_checks.history import HsmHistory

pytestmark = pytest.mark.expensive

SAMPLES = sorted((Path(__file__).parent / "kits").glob("*.tar.xz"))
HSM, LATER_MS = "contoso--hsm", 4 * 10**12


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda path: path.name)
def test_an_empty_machine_reads_every_part_of_an_earlier_kit(sample, tmp_path, monkeypatch):
    with tarfile.open(sample) as archive:
        archive.extractall(tmp_path, filter="data")
    clock = SimpleNamespace(**dict.fromkeys(("now_ms", "mono_ms", "wall_ms"), lambda: LATER_MS))
    monkeypatch.setattr(Home, "clock", lambda _: clock)
    home = Home(tmp_path / "home", tmp_path / "lab")
    options = KitOptions(tmp_path / "drengine.yaml", str(tmp_path / "kit"))
    with open_kit(home, options, SignIn(), KitUse.CHANGE) as kit:
        assert (len(kit.chain), kit.edits, len(custody_proofs(kit))) == (2, {}, 1)
        found = [parse_inventory(one.read_bytes(), one.name) for one in inventory_files(kit, HSM)]
        assert [one["hsm"]["name"] for one in found] == [HSM, HSM]
        history, (head,) = HsmHistory.read(kit, HSM), kit_runs(kit)
        assert (history.last.hsm, bool(history.resource_tracker.present)) == (HSM, True)
        assert [one.run for one in history.work.incidents(HSM)] == [head.run]
        rules = [finding.rule for finding in history.assess().todo]
        assert rules.count("incident") == 1
        access = KitAccess(options, None, None)
        assert import_from_kit(kit, newest_head(kit, head), "lost", access).run == head.run
        assert (kit.skipped, kit.problem) == ({}, None)


def unpack_release(release: str, folder: Path) -> Path:
    with tarfile.open(PLACE / release / ARCHIVE) as archive:
        archive.extractall(folder, filter="data")
    # The kit was in another folder when it was written.
    config = folder / "drengine.yaml"
    config.write_text(re.sub(r"(?m)^kit: .*$", f"kit: {folder / 'kit'}", config.read_text()))
    return folder


@pytest.fixture(params=WITH_KIT)
def files(request, tmp_path):
    return unpack_release(request.param, tmp_path)


def open_in_home(files, home_name):
    home = Home(files / home_name, files / "lab")
    return open_kit(home, KitOptions(files / "drengine.yaml"), SignIn(), KitUse.CHANGE)


@pytest.fixture
def kit(files):
    """A release's kit, on a machine that has never seen it."""
    with open_in_home(files, "empty-home") as opened:
        yield opened
        assert (opened.skipped, opened.problem) == ({}, None)


@pytest.fixture(scope="module", params=WITH_KIT)
def operator(request, tmp_path_factory):
    """Today's code in the operator's home, and what it and the release printed there."""
    folder = unpack_release(request.param, tmp_path_factory.mktemp("kit"))
    env = {"DRENGINE_LAB": str(folder / "lab"), "DRENGINE_HOME": str(folder / "home")}
    with closing(Program(ROOT, folder, plain_environment(folder) | env)) as program:
        now = {name: program.json(*words) for name, words in READINGS.items()}
        then = json.loads((folder / "printed.json").read_bytes())
        yield SimpleNamespace(
            release=request.param, folder=folder, say=program.json, then=then, now=now
        )


def test_there_are_samples_of_the_first_release_with_a_kit():
    assert "8990b2c6" in WITH_KIT


def test_no_sample_holds_a_secret(files):
    paths = [path for path in files.rglob("*") if path.is_file()]
    assert [path for path in paths if SECRET.search(path.read_bytes())] == []


@pytest.mark.parametrize("name", READINGS)
@pytest.mark.slow
def test_each_result_has_all_members_that_it_had(operator, name):
    assert shape_breaches(shape_of(operator.then[name]), shape_of(operator.now[name])) == []


@pytest.mark.parametrize(
    ("name", "rows", "members"),
    [
        ("runs", "runs", "run class status head"),
        ("people", "people", "name roles"),
        ("requests", "waiting", "request run step people details"),
        ("notifications", "unreached", "to run id title"),
    ],
)
@pytest.mark.slow
def test_runs_people_and_messages_are_as_the_release_left_them(operator, name, rows, members):
    def values(printed):
        return [[row[member] for member in members.split()] for row in printed[name][rows]]

    assert values(operator.now) == values(operator.then) != []


@pytest.mark.slow
def test_the_words_on_a_printed_card_are_still_the_kit_s(operator):
    assert operator.now["people"]["words"] == operator.then["people"]["words"]


@pytest.mark.slow
def test_the_run_of_a_merged_runbook_verifies_and_shows_its_own_step(operator):
    (run,) = (row["run"] for row in operator.then["runs"]["runs"] if row["status"] == "finished")
    operator.say("journal", "verify", run)
    operator.say("report", run, "--out", "report")
    steps = operator.say("status", run)["runs"][0]["steps"]
    assert [step["status"] for step in steps if step["step"] == OWN_STEP] == ["succeeded"]


@pytest.mark.slow
def test_a_period_s_report_on_an_empty_machine_has_the_release_s_runs_and_checks(operator):
    runs = [row for row in operator.then["runs"]["runs"] if row["class"] != "routine"]
    last_ms = max(row["created_at_ms"] for row in runs)
    days = f"{utc_text(last_ms - DAY_MS)[:10]}..{utc_text(last_ms + DAY_MS)[:10]}"
    empty = {"DRENGINE_HOME": str(operator.folder / "reader")}
    report = operator.say("report", "--period", days, env=empty)
    listed = [run for event in report["events"] for run in event["runs"]]
    assert sorted(listed) == sorted(row["run"] for row in runs)
    assert report["events"][0]["result"] == "recovered, objective missed"
    assert report["sources"]["checks"] == len(list((operator.folder / "kit/checks").iterdir()))
    assert "backup taken" in report["checks"]["days"]
    assert report["sources"]["unread"] == []


def test_a_signed_extension_merges_with_today_s_runbook(kit):
    runbook = Runbooks(kit).find("mhsm-recover-deleted").runbook
    steps = [step.id for step in runbook.steps]
    assert (runbook.name, runbook.origin) == ("our-undelete", "mhsm-recover-deleted")
    assert steps.index(OWN_STEP) > steps.index("prove-databases")


@pytest.mark.slow
def test_a_call_names_its_gates_and_an_unread_reply_verifies(operator, tmp_path):
    with open_in_home(unpack_release(operator.release, tmp_path), "empty-home") as kit:
        (call,) = open_calls(kit)
        ((name, _),) = new_replies(kit, call.run, ReplyKind.DECISION, set())
        assert (kit.skipped, kit.problem) == ({}, None)
    assert {gate.request["asked"]["step"] for gate in call.gates} == FOLLOW_UP_GATES
    assert (call.operator, {gate.people for gate in call.gates}) == ("olga", {("ines", "ivan")})
    operator.say("people", "--export", "exported")
    shown = operator.say("approval", "show", f"kit/{name}", "--trust", "exported/trust")
    assert (shown["by"], shown["step"], shown["decision"]) == ("ines", ANSWERED_GATE, "approve")


def test_a_forecast_names_the_recovery_option_for_each_loss(kit):
    losses = {row.loss: (row.state, row.way) for row in last_forecast(kit, HSM).losses}
    assert losses["deleted"] == ("open", "mhsm-recover-deleted")
    assert losses["purged"] == ("open", "mhsm-full-recovery")


def test_a_recorded_duration_names_its_run(kit):
    (recovery,) = (head.run for head in kit_runs(kit) if head.is_over)
    duration_ms, run = read_durations(kit, HSM)["hsm.recover_deleted"]
    assert run == recovery
    assert duration_ms > 3 * 60_000  # the lab takes about four minutes


def test_a_signed_recovery_plan_is_outdated_by_nothing_but_new_steps_of_shipped_runbooks(kit):
    plan = read_plan(kit, HSM)
    signed = plan.approval.substance
    changed = {section for section, value in plan.substance.items() if signed.get(section) != value}
    assert plan.approval.by == "olga"
    assert changed <= {"runbooks"}
    assert plan.substance["runbooks"]["own"] == signed["runbooks"]["own"]


@pytest.mark.slow
def test_card_prints_the_first_page_of_the_recovery_plan_with_or_without_a_run(operator):
    def page_of(*words):
        return (
            operator.folder / operator.say("card", *words, "--out", "card.html")["card"]
        ).read_text()

    plan = (operator.folder / operator.say("recovery-plan")["files"][0]).read_text()
    card = re.search('<section class="card">.*?</section>', plan, re.DOTALL)[0]
    alone, with_run = page_of(), page_of("@latest", "--kit", "kit")
    assert card in alone
    assert "Do this next" not in alone
    assert with_run.index("Do this next") < with_run.index(card)
    without_kit = page_of("@latest", "--kit", "unmounted/kit")
    assert "Do this next" in without_kit
    assert card not in without_kit


ADDRESSES = {
    "short": "https://contosodr.blob.core.windows.net/kit",
    "longest-container": (
        f"https://{'w' * 24}.blob.core.usgovcloudapi.net/{'drengine-kit-' * 4}west-europe"
    ),
    "share": (
        "/mnt/files/IT Operations/Business continuity & disaster recovery (don't move)"
        "/Managed HSM for payments, $HOME of the production keys in West Europe and in North Europe/kit"
    ),
}


@pytest.mark.filterwarnings(  # WeasyPrint leaves a file for the collector to close
    "ignore::pytest.PytestUnraisableExceptionWarning", "ignore::ResourceWarning"
)
@pytest.mark.parametrize(
    ("files", "address"),
    [
        pytest.param(
            release,
            address,
            id=f"{release}-{name}",
            marks=() if release == NEWEST or name == "share" else pytest.mark.long,
        )
        for release in WITH_KIT
        for name, address in ADDRESSES.items()
    ],
    indirect=["files"],
)
def test_the_fullest_card_fits_on_one_page_and_a_shell_reads_its_address(kit, tools, address):
    tools("pdftotext")
    if why := pdf.why_no_pdf():
        pytest.skip(why)
    plan, name = read_plan(kit, HSM), "maximilian.mustermann"
    people = [
        [f"{name}{n}", ["owner", *ROLES], "+49 170 1234567, max@contoso.com"] for n in range(7)
    ]
    words = " ".join(["fountain"] * 12)  # no word is longer
    fullest = replace(
        plan,
        address=address,
        inventory=plan.inventory | {"hsm": plan.inventory["hsm"] | {"private_endpoints": ["id"]}},
        substance=plan.substance | {"people": people, "card": {"words": words, "version": 12}},
        combiners=[f"{name}6", f"{name}0"],
    )
    printed = pdf.pdf_of(fullest.html().partition("<h2>1. Scope")[0], plan.at_ms)
    card = text_of_page(printed)
    assert text_of_page(printed, 2).split()[:3] == ["Recovery", "plan", "for"]
    assert card.index("sha256sum drengine-offline/requirements.txt") < card.index("pip install")
    assert re.search(rf"{name}6 +owner", card)  # the combiner's contact, although there are seven
    show_arguments = 'chmod() { :; }; drengine() { printf "%s\\0" "$@"; }\n'
    script = ["bash", "-e", "-c", show_arguments + commands_on(card)]
    arguments = subprocess.run(script, capture_output=True, text=True, check=True).stdout.split(
        "\0"
    )
    assert arguments[:5] == ["join", "--key", "person.key", address, "--words"]
    assert (arguments[5].split(), arguments[6:]) == (words.split(), ["recover", ""])


def test_what_was_queued_while_the_kit_was_down_is_uploaded(files):
    with open_in_home(files, "empty-home") as kit:
        checked_before_ms = last_forecast(kit, HSM).at_ms
    with open_in_home(files, "home") as kit:
        assert kit.flush()
        assert list(kit.local.outbox.names("")) == []
    with open_in_home(files, "another-empty-home") as kit:
        assert last_forecast(kit, HSM).at_ms > checked_before_ms


def test_a_notification_in_the_outbox_is_sent_under_its_id(files, monkeypatch):
    """Messages are abandoned after two days, so the test goes back to when this one was queued."""
    (queued,) = json.loads((files / "printed.json").read_bytes())["notifications"]["unreached"]
    monkeypatch.setattr(outbox, "_now_ms", lambda: queued["due_ms"] + 60_000)
    home, hook = Home(files / "home", files / "lab"), webhook.Hook()
    monkeypatch.setenv("HOOK_URL", f"http://{hook.address}/hook")
    monkeypatch.setenv("HOOK_SECRET", webhook.SECRET)
    with hook.server, home.open() as store:
        try:
            outbox.send_due(home, store, SILENT)
        finally:
            hook.server.shutdown()
    assert [event["id"] for event in hook.events] == [queued["id"]]


@pytest.mark.parametrize(
    ("is_stored", "sentence"),
    [(True, "The kit has the security domain file."), (False, "ask a custodian for a copy.")],
)
def test_the_card_says_where_the_security_domain_file_is(kit, is_stored, sentence):
    page = replace(read_plan(kit, HSM), has_domain_file=is_stored).html()
    card = page.partition("</section>")[0]
    assert sentence in card
    assert "can combine" not in card
