"""Each kind of manual task has an ending, or the mark that only a person closes it."""

import ast
import importlib
from itertools import chain
from pathlib import Path

import pytest
from support import recovery_stories
from support.recovery_journals import INCIDENT, RECOVERY, RecoveryJournals

import drengine
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.tasks import ManualTask, store_tasks
from drengine.runbook.types.runbook import task_id
from drengine.runs.history.jobs import group_jobs
from drengine.runs.history.task_checklist import Task
from drengine.runs.history.task_kinds import KINDS_BY_ENDING, EndsWhen, find_ending
from drengine.runs.status.view import read_run

pytestmark = pytest.mark.expensive

PACKAGE = Path(drengine.__file__).parent
COMPUTED = {
    ("failback", "name"): ("keep-hsm", "attach-standby", "watch-hsm", "delete-hsm"),
    ("retire_key", "f'{verb}-key'"): ("link-key", "unlink-key"),
}
GET_KINDS_FROM_CALLER = {"stopped-instance", "unchecked"}


def is_call(node, name):
    return isinstance(node, ast.Call) and getattr(node.func, "id", "") == name


def read_kinds(path, call):
    name = call.args[0]
    if isinstance(name, ast.Constant):
        return [name.value]
    if (path.stem, ast.unparse(name)) in COMPUTED:
        return COMPUTED[path.stem, ast.unparse(name)]
    module = ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts)
    return [getattr(importlib.import_module(module), name.id)]


@pytest.fixture(scope="module")
def nodes():
    sources = {path: path.read_text(encoding="utf-8") for path in PACKAGE.rglob("*.py")}
    trees = {path: ast.parse(source) for path, source in sources.items() if "task_id(" in source}
    return [(path, node) for path, tree in trees.items() for node in ast.walk(tree)]


def test_every_kind_that_the_code_creates_is_listed_once(nodes):
    created = [read_kinds(path, node) for path, node in nodes if is_call(node, "task_id")]
    assert sorted(chain(*KINDS_BY_ENDING.values())) == sorted(set(chain(*created)))


def test_exactly_the_kinds_that_a_run_checks_say_what_it_must_check(nodes):
    checked = set(KINDS_BY_ENDING[EndsWhen.CHECKED]) - GET_KINDS_FROM_CALLER
    checked.add("take-inventory")  # its listed ending is for journals that give it no kinds
    for path, node in nodes:
        if is_call(node, "ManualTask") and is_call(node.args[0], "task_id"):
            has_kinds = any(keyword.arg == "kinds" for keyword in node.keywords)
            assert has_kinds == checked.issuperset(read_kinds(path, node.args[0])), path


def test_a_follow_up_that_misses_nothing_leaves_only_the_kinds_that_a_person_closes(tmp_path):
    endings = (EndsWhen.PERSON, EndsWhen.COMPARED, EndsWhen.PROTECTED)
    kinds = chain(*(KINDS_BY_ENDING[ending] for ending in endings))
    tasks = [ManualTask(task_id(kind), "", kind) for kind in kinds]
    with SqliteStore(tmp_path / "home") as store:
        estate = RecoveryJournals(store)
        story = estate.begin(RECOVERY, incident_at=INCIDENT)
        story.reads("keys", evidence=recovery_stories.KEYS)
        estate.follow_up(estate.finish(story.reads("work", outputs=store_tasks(tasks, ""))))
        left = {task.text for task in read_run(store, story.run).open_tasks}
    assert left == set(KINDS_BY_ENDING[EndsWhen.PERSON])


@pytest.mark.parametrize("kind", ["runbook", "of-a-plugin"])
def test_a_task_that_names_nothing_to_check_is_left_to_a_person(kind):
    assert find_ending(ManualTask(task_id(kind), "", "call the bank")) is EndsWhen.PERSON


def test_the_first_sentence_of_a_task_is_never_cut_off():
    sentence = (
        "Compare the keys, role assignments and network rules with your own records (Not read."
        " Access was denied), and set the firewall to default Deny if the old HSM was private"
    )
    (job,) = group_jobs([Task("MT-1", ManualTask("own", "", f"{sentence}. It is open"), ())])
    assert job.title == sentence
