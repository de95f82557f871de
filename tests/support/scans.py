"""Run `drengine scan` in a lab."""

import json
import subprocess

from drengine.lab import commands
from support import launcher
from support.schemas import conforming


def run_scan(lab, *options: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = commands.env(lab.home) | variables
    command = launcher.command("scan", *options)
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def scan(lab, *options: str, **variables: str) -> dict:
    """Return the JSON of a scan, after checking it against its schema and its exit code."""
    done = run_scan(lab, *options, "-o", "json", **variables)
    document = conforming("scan", json.loads(done.stdout))
    assert done.returncode == (10 if document["findings"] else 0), done.stderr
    return document


def ids_of(document: dict, *levels: str) -> set[str]:
    """Return the ids of the findings, or of those of some levels."""
    return {row["id"] for row in document["findings"] if not levels or row["level"] in levels}
