"""Prints the test files that took longest in all: `expensive.py JUNIT_REPORT...`."""  # noqa: INP001 - a script

from __future__ import annotations

import sys
from collections import defaultdict
from typing import Final
from xml.etree import ElementTree as ET

SHOWN: Final = 10


def main(reports: list[str]) -> None:
    """Add up the elapsed time of each file's tests and their fixtures, and print the largest."""
    seconds: dict[str, float] = defaultdict(float)
    for report in reports:
        try:
            root = ET.parse(report).getroot()  # noqa: S314 - pytest has just written it
        except (OSError, ET.ParseError):
            continue  # the run stopped before this suite ended
        for test in root.iter("testcase"):
            seconds[test.get("file", "unknown")] += float(test.get("time", "0"))
    total = sum(seconds.values())
    if not total:
        return
    print(f"== most expensive test files, of {total:.0f} s in all workers")  # noqa: T201
    for file in sorted(seconds, key=seconds.__getitem__, reverse=True)[:SHOWN]:
        print(f"{seconds[file]:6.0f} s {seconds[file] / total:6.1%}  {file}")  # noqa: T201


if __name__ == "__main__":
    main(sys.argv[1:])
