"""Templates stay readable: long decisions belong in Python, and HTML is indented."""

from drengine.common.installation import template_folder

MAX_LINE_LENGTH = 120


def test_no_line_of_a_template_style_sheet_or_script_is_too_long():
    files = [path for path in template_folder().rglob("*") if path.suffix in {".j2", ".css", ".js"}]
    too_long = [
        f"{path.name}:{number}"
        for path in files
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1)
        if len(line) > MAX_LINE_LENGTH
    ]
    assert files
    assert too_long == []
