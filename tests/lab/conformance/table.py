"""Write which requests each client made: `python tests/lab/conformance/table.py`.

The table build/conformance/table.md has a row for each command that the last run of the suite
recorded there: its requests (names and ids of that run shortened) and its result. `ARM` is
management.azure.com; hosts are shown without their first label.
"""

import json
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
RECORDED = ROOT / "build" / "conformance"
SHORT = (
    (r"/subscriptions/[^/ ]+/resourceGroups/[^/ ]+", "{group}"),
    (r"/subscriptions/[^/ ]+", "{sub}"),
    (r"[0-9a-f]{8}-[0-9a-f-]{27}", "{id}"),
    (r"[0-9a-f]{32}", "{id}"),
    (r"mhsm-[A-Za-z0-9-]+-\d{16}", "{folder}"),
    (r"/providers/Microsoft\.", "/"),
    (r"(GET|PUT|POST|PATCH|DELETE|HEAD) (management\.azure\.com|azure\.com)", r"\1 ARM"),
    (r" microsoftonline\.com\{?", " login{"),
)


def shortened(request: str) -> str:
    for pattern, text in SHORT:
        request = re.sub(pattern, text, request)
    return request.replace("login{/", "login/").replace("login{", "login/{")


def rows() -> list[str]:
    seen: dict[tuple[str, str, bool], str] = {}
    for file in sorted(RECORDED.glob("*.json")):
        for row in json.loads(file.read_text()):
            works = row["expected"] == 0
            key = (row["client"], row["command"], works)
            asked = list(dict.fromkeys(shortened(one) for one in row["requests"]))
            result = "works" if works else f"refused as it should be (exit {row['expected']})"
            text = "; ".join(asked) or "none"
            command = row["command"].replace("|", "\\|")
            seen.setdefault(key, f"| `{command}` | {text} | {result} |")
    return list(seen.values())


def main() -> int:
    found = rows()
    if not found:
        sys.stderr.write(f"nothing is recorded in {RECORDED}: run tests/lab/conformance first\n")
        return 1
    file = RECORDED / "table.md"
    file.write_text("\n".join(["| command | requests | result |", "|---|---|---|", *found, ""]))
    sys.stdout.write(f"{file}: {len(found)} rows\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
