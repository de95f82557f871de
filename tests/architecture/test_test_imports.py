"""No file imports a test file: what tests share is in a helper module."""

import re
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
# Parsing every test would take seconds.
IMPORT = re.compile(r"^ *(?:from [\w.]+ import \([^)]*\)|(?:from [\w.]+ )?import .*)", re.MULTILINE)


def imported_tests(source: str) -> list[str]:
    return re.findall(r"\btest_\w+", "\n".join(IMPORT.findall(source)))


def test_no_file_imports_a_test_file():
    imports = {
        str(path.relative_to(TESTS)): imported_tests(path.read_text(encoding="utf-8"))
        for path in TESTS.rglob("*.py")
    }
    assert {file: names for file, names in imports.items() if names} == {}


@pytest.mark.parametrize(
    "source",
    [
        "import cli.test_other",
        "from .test_other import RUN",
        "from . import test_other as other",
        "from cli import (\n    helper,\n    test_other,\n)",
        "def late():\n    from tests.cli.test_other import RUN",
    ],
)
def test_each_way_of_importing_a_test_file_is_noticed(source):
    assert imported_tests(source) == ["test_other"]
