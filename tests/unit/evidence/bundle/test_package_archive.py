"""Both verifiers refuse a hostile archive in little memory, and leave no file behind."""

import json
import os
import stat
import struct
import subprocess
import sys
import zlib
from zipfile import ZIP_BZIP2, ZIP_DEFLATED, ZipFile, ZipInfo

import pytest

from drengine.common.installation import template_folder
from drengine.evidence.bundle.package_archive import MAX_ENTRIES, MAX_UNPACKED_BYTES, STATEMENT

UNDER_A_CAP = """
import json, pathlib, resource, runpy, sys
from drengine.evidence.operations.package import verify_package

script = runpy.run_path(sys.argv[1])
resource.setrlimit(resource.RLIMIT_DATA, (200 << 20,) * 2)
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20,) * 2)
for path in map(pathlib.Path, sys.argv[2:]):
    assert script["main"](path, None) == 9
    reasons = [script["failures"].pop(), str(*verify_package(path, None).problems)]
    print(json.dumps(reasons), file=sys.stderr)
"""


def write_entry(path, name, content=b"x", **declared):
    """Write an archive whose list of entries declares these attributes of one file."""
    with ZipFile(path, "w") as archive:
        archive.writestr(STATEMENT, b"{}")
        entry = ZipInfo(name)
        archive.writestr(entry, content, ZIP_DEFLATED)
        for attribute, value in declared.items():
            setattr(entry, attribute, value)
    return path


def write_long_list(path, count):
    """Write a list of many entries, whose end claims that there is one."""
    entries = b"PK\1\2".ljust(46, b"\0") * count
    path.write_bytes(entries + struct.pack("<4s4H2LH", b"PK\5\6", 0, 0, 1, 1, len(entries), 0, 0))
    return path


@pytest.mark.slow
def test_hostile_archives_are_refused_under_a_memory_cap(tmp_path):
    second_name = struct.pack("<HHBL11s", 0x7075, 16, 1, zlib.crc32(b"Thumbs.db"), b"record.html")
    entries = [
        ("parent", "../../outside", {}),
        ("parent", "__MACOSX\\..\\..\\outside", {}),
        ("absolute", str(tmp_path / "outside"), {}),
        ("absolute", "C:outside", {}),
        ("ambiguous", "Thumbs.db", {"extra": second_name}),
        ("link", "link", {"external_attr": stat.S_IFLNK << 16}),
        ("same name", "twin", {"filename": STATEMENT}),
        ("same name", STATEMENT.upper(), {}),
        ("not a file of", "runs/NUL.txt", {}),
        ("not a file of", "a/" * 20 + "a", {}),
        ("Deflate", "packed", {"compress_type": ZIP_BZIP2}),
        ("encrypted", "locked", {"flag_bits": 1}),
        ("bytes", "huge", {"file_size": MAX_UNPACKED_BYTES}),
        ("CRC", "understated", {"content": bytes(4 << 20), "file_size": 1}),
    ]
    expected = {
        write_entry(tmp_path / f"{number}.zip", name, **declared): reason
        for number, (reason, name, declared) in enumerate(entries)
    }
    expected[write_long_list(tmp_path / "many.zip", MAX_ENTRIES + 1)] = "50,000 entries"
    expected[write_long_list(tmp_path / "more.zip", 1_000_000)] = "its list of entries"
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    done = subprocess.run(
        [sys.executable, "-c", UNDER_A_CAP, template_folder() / "verify.py", *expected],
        env={**os.environ, "TMPDIR": str(temporary)},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    for reason, line in zip(expected.values(), done.stderr.splitlines(), strict=True):
        assert [reason in problem for problem in json.loads(line)] == [True, True], line
    assert set(tmp_path.rglob("*")) == {*expected, temporary}
