"""A copy of a shipped runbook behaves like its original, whatever it and its children are called."""

import re
from dataclasses import replace
from functools import cache
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from support.memory_store import MemoryStore
from support.periods import coverage_of

from drengine.actions.registry import CATALOGUE, REGISTRY
from drengine.common.clock import SystemClock
from drengine.common.errors import InputError
from drengine.common.times import DAY_MS, utc_seconds
from drengine.driver.cancel import cancel
from drengine.driver.create_run import create_run, reserved_targets
from drengine.engine.core.fold import fold
from drengine.engine.state.first_record import as_first_record
from drengine.engine.state.run import RunState, StepStatus
from drengine.engine.state.stored.step_actions import STEP_ACTIONS
from drengine.engine.trust.keys import make_key
from drengine.engine.trust.signatures import key_signer
from drengine.estate.recovery.left_hsm import find_left_hsm
from drengine.estate.recovery.outcome import Verdict
from drengine.estate.recovery.purpose import CREATES_HSM, Purpose, purpose_of, steps_that
from drengine.estate.recovery.unpurged_hsm import unpurged_hsm
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.report.readiness import is_check
from drengine.evidence.report.run_paragraph import not_proved, summary_of
from drengine.host.home import Home
from drengine.host.runbooks.library import Document, Library, find_shipped, shipped_runbook_names
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.planning.production_changes import production_changes
from drengine.runbook.recovery import recovers
from drengine.runbook.types.catalogue import ActionSpec, Repeat
from drengine.runbook.types.plan import CloudIdentity, Plan, PlanPart
from drengine.runbook.types.runbook import Runbook, RunClass
from drengine.runs.decisions.standing_approval import StandingRequest, write_standing
from drengine.runs.drive.priority import _is_scheduled, is_recovery
from drengine.runs.status.next_commands import replan_command

pytestmark = pytest.mark.expensive

FIRST_RUNBOOKS = """
    consumer-repoint-one consumers-repoint custodian-rekey key-replace-group key-retirement
    keyvault-pair-clone keyvault-pair-rotate mhsm-backup-readiness mhsm-failback mhsm-full-recovery
    mhsm-practice mhsm-recover-deleted mhsm-region-extend mhsm-region-failover mhsm-rehearsal
    mhsm-rollback-restore mhsm-standby-build mhsm-standby-refresh mhsm-standby-takeover
    sqlmi-fail-over-group sqlmi-link-group sqlmi-repoint-group sqlmi-repoint sqlmi-revalidate-group
    sqlserver-ekm-repoint-instance sqlserver-ekm-repoint tde-inaccessible-triage
    """.split()  # noqa: SIM905 - a list would take 27 lines
"""Those whose stored plans may not say whether they recover something."""
COPY = "our-"
LIBRARY = Library(CATALOGUE)
INPUTS = {"source_hsm": "source", "target_hsm": "target", "incident_at": "2026-11-18T11:00:00Z"}


class StoppedClock(SystemClock):
    def now_ms(self) -> int:
        return 1_795_000_000_000

    mono_ms = wall_ms = now_ms


def text_of(name: str) -> str:
    """Return a shipped runbook, or with the prefix `COPY` a copy that runs copied children."""
    text = find_shipped(name.removeprefix(COPY)).text.decode()
    if name.startswith(COPY):
        return re.sub(r"(?m)^(name|    runbook): ", rf"\1: {COPY}", text)
    return text


def load(name: str) -> Runbook:
    return LIBRARY.load(Document(name, text_of(name).encode()))


def part_of(name: str) -> PlanPart:
    runbook = load(name)
    inputs = {known: value for known, value in INPUTS.items() if runbook.name_of(known)}
    children = {step.id: part_of(step.runbook) for step in runbook.steps if step.runbook}
    return PlanPart(runbook.name, runbook.text, runbook.sha256, inputs, children=children)


def cancelled_run(name: str, **summary: Any) -> Any:
    """Return the environment of a run that was cancelled before its first step."""
    cloud = CloudIdentity("AzureCloud", "t", "s", "p", lab=True)
    plan = Plan(RunClass.INCIDENT, "2026-11-18T12:00:00.000Z", "0", cloud, part_of(name), summary)
    env: Any = SimpleNamespace(
        store=MemoryStore(),
        plan=plan,
        registry=REGISTRY,
        load=lambda part: load(part.runbook_name),
        clock=StoppedClock(),
        approvers=None,
        kit_version=None,
    )
    run, root, ada = plan.run_id, plan.root, "operator:ada"
    env.store.put_document(run, "plan", plan.to_json())
    create_run(env, run, load(name), part=root, inputs=root.inputs, initiator=ada, tool={})
    cancel(env.store, run, "me", ada, "not needed", env.clock, approvers=None)
    return env


def with_hsm_created(state: RunState) -> RunState:
    created = {
        step: replace(
            state.steps[step], status=StepStatus.SUCCEEDED, sends=1, outputs={"id": "hsm"}
        )
        for step in steps_that(state.first_record, CREATES_HSM)
    }
    return replace(state, steps={**state.steps, **created})


@cache
def derived(name: str) -> dict[str, Any]:
    """Return everything that drengine concludes from a runbook."""
    is_recovery_plan = recovers(load(name), CATALOGUE, load)
    env = cancelled_run(name, recovers=is_recovery_plan, default_objectives=[])
    plan, store, run = env.plan, env.store, env.plan.run_id
    facts, state = read_sources(store, run).facts(), with_hsm_created(fold(store.read(run)))
    left, built = unpurged_hsm(state), find_left_hsm([state], plan)

    def nameless(text: str) -> str:
        return text.replace(run, "RUN").replace(
            COPY + name.removeprefix(COPY), name.removeprefix(COPY)
        )

    return {
        "verdict": facts.verdict,
        "criteria": [(each.id, each.holds) for each in facts.criteria],
        "report": [nameless(text) for text in (summary_of(facts), *not_proved(facts))],
        "reserves": reserved_targets(plan, env.load, REGISTRY.actions),
        "gives way": _is_scheduled(env, plan),
        "has priority": is_recovery(plan),
        "purpose": purpose_of(state.first_record),
        "adopt": built and built.name,
        "plan again": nameless(replan_command(state)),
        "HSM left": left and (left.name, left.holds),
        "counts for ready": is_check(store.first_record(run)),
        "coverage": [
            (row.id, row.level, row.missing)
            for row in coverage_of(
                read_sources(store, root.run).facts() for root in store.roots(routine=False)
            )
        ],
        "barred from campaigns": list(production_changes(load(name), CATALOGUE, load)),
    }


@pytest.mark.parametrize("name", shipped_runbook_names())
def test_the_same_follows_from_a_copy_as_from_its_original(name):
    assert load(COPY + name).name == COPY + name
    assert derived(COPY + name) == derived(name)


def copies_with(what: str, value: object = True) -> set[str]:
    return {name for name in shipped_runbook_names() if derived(COPY + name)[what] == value}


def test_the_copies_are_recognized_for_what_they_do():
    assert copies_with("gives way") == {
        "mhsm-backup-readiness",
        "mhsm-standby-attach",
        "mhsm-standby-refresh",
    }
    assert copies_with("counts for ready") == {"mhsm-backup-readiness"}
    assert copies_with("reserves", ["hsm:source", "hsm:target"]) == {"mhsm-practice"}
    assert copies_with("adopt", "target") == {"mhsm-full-recovery"}
    assert copies_with("plan again", "drengine recover --hsm target") == {"mhsm-recover-deleted"}
    assert copies_with("HSM left", ("target", "a copy of every key")) == {"mhsm-rehearsal"}
    assert {purpose: copies_with("purpose", purpose) for purpose in [*Purpose][:-1]} == {
        Purpose.CHECK: {"mhsm-backup-readiness"},
        Purpose.REFRESH: {"mhsm-standby-attach", "mhsm-standby-refresh"},
        Purpose.REBUILD: {"mhsm-full-recovery"},
        Purpose.UNDELETE: {"mhsm-recover-deleted"},
        Purpose.CATCH_UP: {"mhsm-standby-catch-up"},
        Purpose.TAKE_OVER: {"mhsm-standby-takeover"},
    }


@pytest.mark.parametrize("name", FIRST_RUNBOOKS)
def test_a_plan_of_an_earlier_release_gets_the_same_verdict(name):
    env = cancelled_run(name)
    assert read_sources(env.store, env.plan.run_id).facts().verdict == derived(name)["verdict"]


@pytest.mark.parametrize("name", STEP_ACTIONS)
def test_a_journal_of_an_earlier_release_has_the_same_purpose(name):
    env = cancelled_run(name)
    record = env.store.record(env.plan.run_id, 0)
    body = {member: value for member, value in record.body.items() if member != "actions"}
    earlier = as_first_record(msgspec.structs.replace(record, body=body))
    assert purpose_of(earlier) is derived(name)["purpose"]


@pytest.mark.parametrize(
    ("name", "says", "verdict"),
    [
        ("mhsm-full-recovery", False, Verdict.NOT_DONE),
        ("mhsm-backup-readiness", True, Verdict.NOT_RECOVERED),
    ],
)
def test_the_verdict_follows_the_plan_and_not_the_names_of_its_actions(name, says, verdict):
    env = cancelled_run(name, recovers=says)
    assert read_sources(env.store, env.plan.run_id).facts().verdict is verdict


def test_a_plugins_action_with_one_of_our_prefixes_recovers_nothing():
    spec = ActionSpec("sql.count_rows", "Count rows", repeat=Repeat.READ)
    known = replace(
        CATALOGUE, actions={**CATALOGUE.actions, spec.name: spec}, others=frozenset({spec.name})
    )
    text = (
        "apiVersion: drengine/v1\nkind: Runbook\nname: count\ntitle: Count\n"
        "steps: [{id: count, title: Count, action: sql.count_rows}]\n"
    )
    assert recovers(load_runbook(text, "count.yaml", known), known, load) is False


def sign_standing(folder, name):
    file = folder / f"{name}.yaml"
    file.write_text(text_of(name))
    until = utc_seconds(SystemClock().now_ms() + DAY_MS)
    request = StandingRequest("one", "two", until, "security-officer", runbook=str(file))
    return write_standing(
        Home(folder), request, folder / "standing.json", lambda: key_signer(make_key())
    )[0]


def test_a_standing_approval_can_be_signed_for_a_copy_of_the_refresh(tmp_path):
    name = f"{COPY}mhsm-standby-refresh"
    standing = sign_standing(tmp_path, name)
    env = cancelled_run(name)
    assert standing.runbook == next(iter(env.store.read(env.plan.run_id))).body["runbook"]
    assert standing.step == "approve-refresh"
    assert standing.inputs == {"source_hsm": "one", "standby_hsm": "two"}


@pytest.mark.parametrize("name", ["takeover", "catch-up", "build"])
def test_no_standing_approval_is_signed_for_another_runbook(tmp_path, name):
    with pytest.raises(InputError, match="only for a runbook that refreshes a standby"):
        sign_standing(tmp_path, f"{COPY}mhsm-standby-{name}")
    assert not (tmp_path / "standing.json").exists()
