"""The messages that the troubleshooting page quotes are those that drengine prints."""

from __future__ import annotations

import ast
import re

from manual.examples import ROOT

OF_OTHER_PROGRAMS = {
    "THESE PACKAGES DO NOT MATCH THE HASHES",
    "No matching distribution found",
    "ensurepip is not available",
    "Client address is not authorized",
}


def test_every_quoted_message_is_in_the_source():
    page = (ROOT / "docs" / "troubleshooting.md").read_text("utf-8")
    headings = "\n".join(re.findall(r"^### .*", page, re.MULTILINE))
    quoted = set(re.findall(r'"(.+?)"', headings)) - OF_OTHER_PROGRAMS
    trees = [ast.parse(path.read_text("utf-8")) for path in (ROOT / "drengine").rglob("*.py")]
    constants = [node for tree in trees for node in ast.walk(tree) if type(node) is ast.Constant]
    texts = "\n".join(str(constant.value) for constant in constants)
    assert len(quoted) > 20
    # The name of the configuration file is a variable in its messages.
    parts = {part for message in quoted for part in message.split("drengine.yaml")}
    assert {part for part in parts if part not in texts} == set()
