"""Nothing is left half done, and no secret is shipped."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FILES = sorted((ROOT / "drengine").rglob("*.py"))


def test_nothing_is_left_half_done():
    mark = re.compile(r"\b(?:TODO|FIXME|XXX|NotImplementedError)\b")
    marks = {str(path.relative_to(ROOT)): mark.findall(path.read_text("utf-8")) for path in FILES}
    assert {file: found for file, found in marks.items() if found} == {}


def test_no_file_carries_a_private_key_or_a_path_of_a_machine():
    secret = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY-----\s+[A-Za-z0-9+/]{40}")
    place = re.compile(rb"/(?:home|root|Users)/[a-z0-9_]+/")
    shipped = [
        p
        for name in ("drengine", "runbooks", "templates", "docs")
        for p in sorted((ROOT / name).rglob("*"))
        if p.is_file() and "__pycache__" not in p.parts
    ]
    bad = [
        str(path.relative_to(ROOT))
        for path in shipped
        if secret.search(data := path.read_bytes()) or place.search(data)
    ]
    assert bad == []
