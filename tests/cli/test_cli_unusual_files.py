"""Files with escapes, and files that would take minutes or gigabytes to read naively."""

import json
import os

import pytest

from drengine.common.errors import DrError, RunbookError
from drengine.common.files import read_file
from drengine.common.text import BACKSLASH_HINT, plain_blanks, strip_quotes
from drengine.evidence.bundle.hsm_signature import prepare_hsm_signature
from drengine.evidence.bundle.layout import MANIFEST
from drengine.host.home import Home
from drengine.host.runbooks.validate import validate
from drengine.lab import estatefile
from drengine.runbook.loading.check_whole import USE_FEWER
from drengine.runbook.yaml import parse_yaml
from drengine.runs.decisions.override import read_evidence

pytestmark = pytest.mark.expensive

HEAD = "apiVersion: drengine/v1\nkind: Runbook\nname: r{}\ntitle: T\ndescription: D\nsteps:\n"
NOTE = "- {id: a, title: A, delivery: {kind: note, ask: it}}\n"


def test_json_with_an_escaped_emoji_is_read():
    value = {"a": "😀", "b": r"\ud83d\ude00", "c": "\\😀"}
    assert parse_yaml(json.dumps(value), "f").value == value


@pytest.mark.parametrize("path", [r"C:\Users\ada", r"C:\dr", r"C:\backup"])
def test_a_windows_path_in_double_quotes_gets_a_hint(path):
    with pytest.raises(RunbookError) as caught:
        parse_yaml(f'a: "{path}"', "f")
    assert caught.value.hint == BACKSLASH_HINT


@pytest.mark.parametrize("piece", ["\xa0", " ", '\\"'])
def test_a_long_run_inside_a_line_is_kept(piece):
    line = f"x: [a\xa0{piece * 300_000}b"
    assert plain_blanks(line) == strip_quotes(line) == line


@pytest.mark.parametrize(
    "read",
    [
        estatefile.read,
        read_evidence,
        lambda file: read_file(file, "it", max_bytes=1 << 35),
        lambda file: prepare_hsm_signature(file.parent, "key"),
    ],
)
def test_a_huge_file_is_refused_by_its_size(tmp_path, read):
    (file := tmp_path / MANIFEST).touch()
    os.truncate(file, 1 << 36)  # sparse
    with pytest.raises(DrError, match=r"(more|larger) than"):
        read(file)
    file.unlink()


@pytest.mark.parametrize(
    ("when", "hints"), [("", [USE_FEWER]), (", when: \"${run.class == 'drill'}\"", [])]
)
def test_ten_million_paths_are_refused_unless_a_plan_may_skip_them(tmp_path, when, hints):
    for n in range(8):
        calls = "".join(f"- {{id: s{i}, title: S, runbook: r{n + 1}{when}}}\n" for i in range(10))
        (tmp_path / f"r{n}.yaml").write_text(HEAD.format(n) + (calls if n < 7 else NOTE))
    _, errors = validate(Home.from_environment(), str(tmp_path / "r0.yaml"))
    assert [error.hint for error in errors] == hints


def test_validate_reports_a_ticket_number_that_became_a_comment(tmp_path):
    (file := tmp_path / "r0.yaml").write_text(HEAD.format(0).replace(": T", ": Close #47") + NOTE)
    assert [error.line for error in validate(Home.from_environment(), str(file))[1]] == [4]
