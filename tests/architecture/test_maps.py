"""A folder with many modules has a map of them, in the docstring of its `__init__.py`.

A map names a module between backticks, or in the left column of a table.
"""

import ast
import re
from pathlib import Path

import pytest
from architecture.source import PACKAGE

MOST_WITHOUT_MAP = 15
IN_BACKTICKS = re.compile(r"`(\w+)(?:\.\w+)?`")
LEFT_COLUMN = re.compile(r"^ {0,4}((?:[\w/]+, )*[\w/]+),?(?:  |$)", re.MULTILINE)


def modules_of(folder: Path) -> set[str]:
    return {path.stem for path in folder.glob("*.py") if not path.stem.startswith("__")}


def names_on(text: str) -> set[str]:
    cells = LEFT_COLUMN.findall(text)
    return {*IN_BACKTICKS.findall(text), *(name for cell in cells for name in cell.split(", "))}


LARGE_FOLDERS = [
    str(path.parent.relative_to(PACKAGE))
    for path in sorted(PACKAGE.rglob("__init__.py"))
    if len(modules_of(path.parent)) > MOST_WITHOUT_MAP
]


@pytest.mark.parametrize("folder", LARGE_FOLDERS)
def test_every_module_of_a_large_folder_is_on_its_map(folder):
    text = ast.get_docstring(ast.parse((PACKAGE / folder / "__init__.py").read_bytes()))
    assert modules_of(PACKAGE / folder) - names_on(text) == set()


def test_a_word_in_a_sentence_or_a_description_names_no_module():
    text = "Start with `view.read_run` for a plan.\n\n    board, rows   the state of a run"
    assert names_on(text) == {"view", "board", "rows"}
