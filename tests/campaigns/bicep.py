"""Compile the alerts that `check --schedule` writes, and a practice's set-up. A warning fails."""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from drengine.common.installation import template_folder
from drengine.evidence.report.render import render_text


def compile_file(path: Path) -> dict:
    command = ["bicep", "build", "--stdout", str(path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode or done.stderr:
        sys.exit(done.stderr or done.stdout)
    return json.loads(done.stdout)


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "alerts.bicep")
        path.write_text(render_text("schedule/alerts.bicep.j2", label="tenant", is_scan=True))
        rules = compile_file(path)["variables"]["rules"]
    inputs = compile_file(template_folder() / "practice/practice.bicep")["outputs"]["inputs"]
    print("Compiled the practice's inputs:", ", ".join(inputs["value"]))
    print("Compiled without a warning:", ", ".join(rule["name"] for rule in rules))


if __name__ == "__main__":
    main()
