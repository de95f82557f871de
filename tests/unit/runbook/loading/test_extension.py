"""A company adds steps to a shipped runbook, and can't weaken it."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from drengine.cli.runbooks.commands import new_command
from drengine.common.errors import InputError
from drengine.host.runbooks import library
from drengine.host.runbooks.library import (
    Document,
    Library,
    catalogue,
    find_document,
    shipped_runbook_names,
)
from drengine.runbook.graph import upstream
from drengine.runbook.loading.child import load_child
from drengine.runbook.loading.extension import Misplaced, find_slot
from drengine.runbook.loading.extension_gates import with_children, with_gates_of
from drengine.runbook.loading.lint import lint
from drengine.runbook.loading.loader import check, load_planned
from drengine.runbook.types.runbook import Runbook
from drengine.runbook.yaml import parse_yaml, to_yaml

pytestmark = pytest.mark.expensive

REBUILD = "mhsm-full-recovery"
LIBRARY = Library(catalogue())
ECHO = "action: command, with: {run: [echo]}"


def text_of(body: str, base: str = REBUILD) -> bytes:
    return f"apiVersion: drengine/v1\nkind: Runbook\nname: ours\nextends: {base}\n{body}\n".encode()


def steps(*written: str) -> str:
    return "steps: [" + ", ".join(f"{{{one}, {ECHO}}}" for one in written) + "]"


def extended(body: str, base: str = REBUILD, known: Library = LIBRARY) -> Runbook:
    return known.load(Document("ours.yaml", text_of(body, base)))


def test_a_ticket_after_the_declaration_waits_for_no_search_and_delays_no_early_creation():
    above = upstream(extended(steps("id: ticket, after: declare")))
    assert above["ticket"] == {"declare"}
    assert "ticket" in above["create-hsm"] - above["create-early"]


@pytest.mark.parametrize(
    "place",
    [
        "after: switch",
        "after: repoint",
        "after: databases",
        "after: prove-databases",
        "before: prove-databases",
        "before: verify",
    ],
)
def test_a_step_beside_a_skipped_branch_still_waits_for_the_switch(place):
    runbook = extended(steps(f"id: dns, {place}"))
    assert {"repoint", "databases"} <= upstream(runbook)["dns"]
    assert (runbook.step("dns").optional, runbook.step("dns").timeout_ms) == (False, None)


def test_added_steps_run_in_the_order_of_their_places_then_of_the_file():
    body = steps("id: d, before: verify", "id: a, after: switch", "id: c", "id: b, before: c")
    above = upstream(extended(body))
    assert ["".join(sorted(above[x] & set("abcd"))) for x in "abcd"] == ["", "a", "ab", "abc"]


@pytest.mark.parametrize(
    ("keys", "limits"),
    [("", (True, 120_000)), (", timeout: 20s", (True, 20_000)), (", required: yes", (False, None))],
)
def test_a_step_before_the_keys_are_back_is_optional_and_short_unless_required(keys, limits):
    step = extended(steps(f"id: ticket, after: restore{keys}")).step("ticket")
    assert (step.optional, step.timeout_ms) == limits


def test_a_step_before_the_switch_does_not_make_the_databases_wait_for_a_proof():
    runbook = extended(steps("id: call, before: switch"), "mhsm-recover-deleted")
    assert upstream(runbook)["databases"] & {"call", "prove-keys"} == {"call"}


@pytest.mark.parametrize(
    ("body", "at"),
    [
        (steps("id: x, before: upload-domain"), "upload-domain"),
        (steps("id: x, after: purge-early"), "purge-early"),
        (steps("id: x, after: swich"), "swich"),
        (steps("id: x"), "{"),
        (steps("id: approve-restore, after: verify"), "approve-restore"),
        (steps("id: x, after: verify, needs: []"), "needs"),
        (steps("id: x, after: declare, timeout: 3m"), "{"),
        ("steps: [{id: x, after: declare, gate: {roles: [cio]}}]", "{"),
        ("steps: [{id: x, after: verify, action: comand}]", "comand"),
        ("roles: {security-officer: database-owner}", "database-owner"),
        ("roles: {security-officer: boss, database-owner: boss}", "boss"),
        ("roles: {officer: boss}", "officer"),
        ("approvals: {restore: 2}", "restore"),
        ("defaults: {overwrite: contoso}", "overwrite"),
        ("defaults: {protects_sql: false}", "protects_sql"),
        ("defaults: {parallel: many}", "many"),
        ("inputs: {overwrite: {type: string, default: x}}", "overwrite"),
        ("inputs: {mine: {type: string, means: overwrite}}", "mine"),
        ("steps: [{id: x, before: declare, action: hsm.protect}]", "hsm.protect"),
        ("steps: [{id: x, after: verify, runbook: sqlmi-repoint-group}]", "sqlmi-repoint-group"),
        ("roles: {security-officer: database-owner, database-owner: dba}", "database-owner"),
        ("defaults: {rpo_ms: 365d}", "365d"),
        ("recovers: false", "recovers"),
    ],
)
def test_what_would_weaken_or_misplace_is_refused_where_it_was_written(body, at):
    first, *_ = check(text_of(body), "ours.yaml", catalogue(), LIBRARY.load_shipped)
    assert (first.line, first.column) == (5, body.index(at) + 1)


@pytest.mark.parametrize(
    ("body", "problems"),
    [
        ("approvals: {approve-delete: 1}", 1),
        ("approvals: {approve-delete: 3}", 0),
        ("defaults: {watch: 1m}", 1),
        ("defaults: {watch: 2h}", 0),
    ],
)
def test_approvals_and_watching_times_can_only_be_raised(body, problems):
    text = text_of(body, "key-retirement")
    assert len(check(text, "ours.yaml", catalogue(), LIBRARY.load_shipped)) == problems


def test_roles_and_approvals_reach_the_frozen_text_of_a_grandchild():
    body = "roles: {database-owner: dba}\napprovals: {approve-repoint: 2}"
    family = with_children(extended(body, "mhsm-region-failover"), LIBRARY.load_shipped)
    child = next(one for one in family if one.name == "sqlmi-repoint")
    gate = load_planned(child.text, (), catalogue()).step("approve-repoint").gate
    assert (gate.roles, gate.approvals) == (("dba",), 2)
    assert gate == child.step("approve-repoint").gate


@pytest.mark.parametrize(
    ("base", "place", "held"),
    [
        ("mhsm-standby-takeover", "groups", {"late-groups"}),
        ("sqlmi-repoint", "groups", {"late-groups"}),
        ("mhsm-recover-deleted", "databases", {"late-groups", "switch-consumers"}),
        (REBUILD, "databases", {"late-groups", "switch-consumers"}),
        (REBUILD, "repoint", {"switch-consumers"}),
        ("mhsm-region-failover", "step/fail-over", {"switch-consumers"}),
    ],
)
def test_a_gate_before_the_instances_also_holds_what_changes_production_beside_them(
    base, place, held
):
    body = f"steps: [{{id: board, before: {place}, required: true, gate: {{roles: [board]}}}}]"
    above = upstream(extended(body, base))
    assert {step for step in held if "board" in above[step]} == held


@pytest.mark.parametrize(
    ("approvals", "needed"),
    [("approve-takeover: 2", 2), ("approve-takeover: 2, approve-repoint: 3", 3), ("", 1)],
)
def test_a_late_instance_needs_as_many_approvals_as_the_takeover(approvals, needed):
    takeover = extended(f"approvals: {{{approvals}}}", "mhsm-standby-takeover")
    child = load_child(takeover, takeover.step("late-groups"), LIBRARY.load_shipped, catalogue())
    frozen = load_planned(child.text, (), catalogue())
    assert frozen.step("approve-repoint").gate.approvals == needed


def test_two_extensions_can_not_merge_roles_between_them():
    child = extended("roles: {database-owner: dba}", "sqlmi-repoint")
    with pytest.raises(InputError):
        with_gates_of(extended("roles: {security-officer: dba}"), child)


def test_a_file_can_not_pose_as_a_merged_runbook():
    edited = extended("").text.replace("security-officer", "anyone")
    assert len(check(edited, "ours.yaml", catalogue(), LIBRARY.load_shipped)) == 1


def test_texts_that_look_like_other_values_survive_the_merge():
    value = ["1.5e3", "+.5", "007", "-0", "null", "no", "a: b #c", "x\n y\n", "ü 🔑", "<<", "", 3]
    assert parse_yaml(to_yaml(value), "").value == value


@pytest.fixture
def add_shipped_step(tmp_path, monkeypatch):
    folder = shutil.copytree(library.runbook_folder(), tmp_path / "shipped")
    monkeypatch.setattr(library, "runbook_folder", lambda: folder)
    monkeypatch.chdir(tmp_path)
    file, mark = folder / f"{REBUILD}.yaml", "  - id: work-left\n"
    later = file.read_text().replace(mark, f"  - {{id: later, {ECHO}}}\n{mark}")
    return lambda: file.write_text(later)


def test_an_extension_gets_a_new_shipped_step_and_an_earlier_plan_does_not(add_shipped_step):
    body = steps("id: smoke, after: verify")
    earlier = extended(body, known=Library(catalogue()))
    add_shipped_step()
    assert "later" in upstream(extended(body, known=Library(catalogue())))["smoke"]
    assert upstream(load_planned(earlier.text, (), catalogue())) == upstream(earlier)


def test_lint_tells_a_copy_when_its_original_has_changed(add_shipped_step):
    def is_outdated() -> bool:
        known = Library(catalogue())
        advice = lint(
            known.load(find_document("copy.yaml")), catalogue(), known.load_shipped(REBUILD)
        )
        return "original-changed" in {one.code for one in advice}

    CliRunner().invoke(new_command, ["copy", "--from", REBUILD], catch_exceptions=False)
    assert not is_outdated()
    add_shipped_step()
    assert is_outdated()


@pytest.mark.parametrize(
    ("name", "place", "blocked"),
    [
        ("mhsm-rehearsal", "before: step/restore", "renew-backup"),
        (REBUILD, "after: restore", "repoint"),
    ],
)
def test_a_released_place_still_blocks_the_steps_that_follow_it(name, place, blocked):
    assert "our-step" in upstream(extended(steps(f"id: our-step, {place}"), name))[blocked]


def test_shipped_runbooks_keep_their_step_ids_and_leave_the_prefix_our_to_companies():
    for line in (Path(__file__).parents[3] / "replay/step_ids.txt").read_text().splitlines():
        name, *promised = line.split()
        runbook = LIBRARY.load_shipped(name)
        ids = [step.id for step in runbook.steps]
        assert set(promised) == set(ids), "add new steps to the file; never remove one"
        assert not [one for one in (*ids, *runbook.inputs) if one.startswith(("our-", "our_"))]


@pytest.mark.slow
@pytest.mark.parametrize("name", shipped_runbook_names())
def test_with_a_step_at_every_possible_place_each_shipped_step_is_unchanged(name):
    base, places = LIBRARY.load_shipped(name), []
    for anchor in (*base.phases, *(f"step/{step.id}" for step in base.steps)):
        for side in ("before", "after"):
            try:
                find_slot(base, anchor, (), is_before=side == "before")
            except Misplaced:
                continue
            places.append(f"id: our-{len(places)}, {side}: {anchor}")
    merged = extended(steps(*places), name)
    assert len(merged.added) == len(places) > 1
    for step in base.steps:
        now = merged.step(step.id)
        assert now.needs[: len(step.needs)] == step.needs
        same = replace(now, needs=step.needs, has_needs=step.has_needs, position=step.position)
        assert same == step


@pytest.mark.parametrize(
    ("base", "place", "limits"),
    [
        ("mhsm-standby-catch-up", "after: backup", (True, 120_000)),
        ("mhsm-standby-catch-up", "after: verify", (True, 120_000)),
        ("sqlserver-ekm-repoint", "before: switch", (True, 120_000)),
        ("sqlserver-ekm-repoint", "after: switch", (False, None)),
        ("mhsm-standby-refresh", "after: prove-copy", (True, None)),
        ("mhsm-standby-refresh", "after: prove-copy, required: true", (False, None)),
    ],
)
def test_an_unmarked_step_stops_no_catch_up_or_switch_and_starts_no_rollback(base, place, limits):
    step = extended(steps(f"id: x, {place}"), base).step("x")
    assert (step.optional, step.timeout_ms) == limits


@pytest.mark.parametrize(
    ("root", "path", "base", "is_limited"),
    [
        ("mhsm-region-failover", "rebuild", REBUILD, True),
        ("mhsm-region-failover", "rebuild/repoint", "sqlmi-repoint", True),
        ("mhsm-standby-takeover", "groups", "sqlmi-repoint-group", True),
        ("mhsm-standby-refresh", "link", "sqlmi-link-group", True),
        (REBUILD, "repoint", "sqlmi-repoint", False),
    ],
)
def test_the_last_step_of_a_child_is_limited_while_a_parent_has_keys_to_restore(
    root, path, base, is_limited
):
    last = [step.id for step in LIBRARY.load_shipped(base).steps if not step.clean_up][-1]
    ours = extended(steps(f"id: x, after: step/{last}, timeout: 5m", "id: z, required: true"), base)

    def load(name):
        return ours if name == base else LIBRARY.load_shipped(name)

    found = load(root)
    for step in path.split("/"):
        found = load_child(found, found.step(step), load, catalogue())
    for one in (found, load_planned(found.text, (), catalogue())):
        assert (one.step("x").optional, one.step("z").optional) == (is_limited, False)
        assert one.step("x").timeout_ms == (120_000 if is_limited else 300_000)


def test_an_added_gate_without_a_question_asks_its_title():
    runbook = extended("steps: [{id: x, title: Close it, after: switch, gate: {roles: [cab]}}]")
    assert runbook.step("x").gate.ask == "Close it"


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        (text_of(steps("id: x, after: verify")).replace(b"extends", b"extend"), "'extends'"),
        (text_of(steps("id: x, after: verify, read_only: true")), "`with`"),
    ],
)
def test_a_misspelled_or_misplaced_key_gets_one_error_with_its_remedy(text, remedy):
    (error,) = check(text, "ours.yaml", catalogue(), LIBRARY.load_shipped)
    assert remedy in error.message


@pytest.mark.parametrize(
    ("given", "codes"),
    [
        ("run: [x], environment: {TOKEN: $DNS_TOKEN}", {"literal-variable"}),
        ("run: [x], environment: {TOKEN: 'env:DNS_TOKEN'}", {"literal-variable"}),
        ("run: [curl, -H, Bearer $TOKEN]", {"literal-variable"}),
        ("run: [bash, smoke.sh]", {"relative-script"}),
        ("run: [/bin/sh, -c, echo $TOKEN, /opt/smoke.sh]", set()),
    ],
)
def test_lint_warns_of_what_only_works_in_a_terminal(given, codes):
    runbook = extended(f"steps: [{{id: x, after: verify, action: command, with: {{{given}}}}}]")
    found = {one.code for one in lint(runbook, catalogue())}
    assert found & {"literal-variable", "relative-script"} == codes


@pytest.mark.parametrize("name", ["candidate", "last_inventory"])
@pytest.mark.parametrize("base", [REBUILD, "mhsm-protect-again"])
def test_an_extension_keeps_an_input_whose_name_was_free_in_the_last_release(base, name):
    runbook = extended(f"inputs: {{{name}: {{type: string, default: ours}}}}", base)
    assert runbook.inputs[name].default == "ours"
