"""A request that waits for a person in the kit, and the keyboard on which they answer it."""

import io

from drengine.common.canonical_json import digest
from drengine.engine.trust.approval import REQUEST_SCHEMA, Asked

RUN, SHA = "r-000000000001", "0123456789abcdef" * 4
FAILED = [{"rule": "H06", "severity": "block", "message": "no such region"}]


def request(run=RUN, run_class="incident", **changed):
    shown = {"step": "go", "ask": "Go?", "facts": {}, "roles": ["dba", "commander"], **changed}
    asked = Asked(run, SHA, run_class, False, "go", 4, digest(shown), SHA, shown["facts"])
    return {"schema": REQUEST_SCHEMA, "shown": shown, "asked": asked.to_json()}


class Keyboard(io.StringIO):
    def isatty(self):
        return True
