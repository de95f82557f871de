"""A job's title is the first sentence of its task, so each task of the code must begin with one."""

import ast
from pathlib import Path

import pytest

import drengine
from drengine.engine.state.tasks import ManualTask
from drengine.runs.history.jobs import group_jobs
from drengine.runs.history.task_checklist import Task

pytestmark = pytest.mark.expensive

NAME = "contoso-1.example"
"""Stands for each value that a text is formatted with."""


def list_wordings(node, function):
    """Return the texts that an expression may have, as far as its function spells them out."""
    match node:
        case ast.Constant(value=str(text)):
            return [text]
        case ast.JoinedStr(values=parts):
            return ["".join(p.value if isinstance(p, ast.Constant) else NAME for p in parts)]
        case ast.IfExp(body=first, orelse=second):
            return list_wordings(first, function) + list_wordings(second, function)
        case ast.Name(id=name):
            assignments = [one for one in ast.walk(function) if isinstance(one, ast.Assign)]
            values = [one.value for one in assignments if ast.unparse(one.targets[0]) == name]
            return [text for value in values for text in list_wordings(value, ast.Pass())]
    return []


def list_task_texts(source):
    for function in ast.walk(ast.parse(source)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        for call in ast.walk(function):
            if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "ManualTask":
                by_keyword = [one.value for one in call.keywords if one.arg == "text"]
                for argument in (*call.args[2:3], *by_keyword):
                    yield from list_wordings(argument, function)


def has_whole_title(text):
    (job,) = group_jobs([Task("MT-1", ManualTask("own", "", text), ())])
    title = job.title
    is_cut_at_abbreviation = title.endswith((" e.g", " i.e", " etc", " vs"))
    is_balanced = title.count("(") == title.count(")") and title.count('"') % 2 == 0
    says_something = len(title.split()) >= 3 or NAME in title
    is_beginning = text.lower().startswith(title.lower())
    return is_beginning and is_balanced and says_something and not is_cut_at_abbreviation


def test_each_task_that_the_code_spells_out_has_a_whole_sentence_as_its_title():
    sources = (path.read_text("utf-8") for path in Path(drengine.__file__).parent.rglob("*.py"))
    texts = [text for one in sources if "ManualTask(" in one for text in list_task_texts(one)]

    assert len(texts) > 50
    assert [text for text in texts if not has_whole_title(text)] == []


@pytest.mark.parametrize(
    "text",
    ["grant a role, e.g. Reader", 'wait until it shows "Done. Next" again', "wait. Then resume"],
)
def test_a_text_that_would_be_cut_badly_is_noticed(text):
    assert not has_whole_title(text)
