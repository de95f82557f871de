"""Facts at a gate take few lines, and stay JSON."""

import json

from drengine.runs.decisions.question import format_json, request_lines


def test_what_fits_into_a_line_is_on_one() -> None:
    groups = [
        {"name": f"sqlmi-{n}", "databases": ["Löhne", 'a "b"'], "keys": ["k" * 60]} for n in (1, 2)
    ]
    shown = format_json({"groups": groups, "empty": [], "none": None})
    assert json.loads(shown) == {"groups": groups, "empty": [], "none": None}
    assert '      "databases": ["Löhne", "a \\"b\\""],' in shown.splitlines()
    assert max(map(len, shown.splitlines())) <= 96
    assert format_json({"exists": False}) == '{"exists": false}'


def test_sentences_are_shown_as_a_list() -> None:
    facts = {"changes": {"by_run": ["create the lock keep"], "names": ["a", "b"]}}
    assert [*request_lines({"ask": "Go?", "facts": facts})][2:] == [
        "    by run:",
        "      - create the lock keep",
        '    {"names": ["a", "b"]}',
    ]
