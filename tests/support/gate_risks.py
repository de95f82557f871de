"""Find the risks of a gate's real request that a pipe shows, and a terminal of 100x35 doesn't."""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from itertools import pairwise
from pathlib import Path

from drengine.cli.decisions.request_text import render_request
from drengine.common.azure_ids import GUID
from drengine.common.cautions import Audience, select_cautions
from drengine.engine.journal.sqlite import FILE_NAME, SqliteStore
from drengine.engine.trust.approval import Asked
from drengine.runs.decisions.offline import RequestFile
from support.gate_facts import shipped_gates
from support.snapshots import PIPE, WIDE, screen_text

TERMINAL = replace(WIDE, height=35)
RISKS = {
    "a loss": r"\blos(t|es?|s)\b|destroy|drops?\b|missing|lack|offline|online again",
    "a final step": r"(can't|cannot) be undone|permanently",
    "a forced failover": r"\bforced? ",
    "access that returns": r"regain|access again",
    "a compromised key": r"compromised",
    "a temporary role": r"temporar|remove (it|them) afterwards",
    "a lock-out": r"lock-out",
    "an open firewall": r"(all|every) network",
    "a value without a signature": r"unsigned|not signed",
}
"""A short wording may use other words than the full one, but must name the same kind of risk."""

_LOSES = re.compile(r"\b(is|are|be) (permanently )?lost\b|\bloses?\b|\bdestroy")


ASKED_IN = {
    "test_custodians_are_replaced_by_the_runbook": ("custodian-rekey",),
    "test_a_compromised_key_gets_a_new_version": ("key-retirement/approve-replace",),
    "test_one_recover_finishes_the_procedure": ("mhsm-full-recovery/approve-adoption",),
    "test_in_a_landing_zone_the_estate_is_as_before": ("mhsm-protect-again/approve-changes",),
    "test_lost_copies_are_dropped_once": ("mhsm-protect-again/approve-reseed",),
    "test_an_hsm_with_another_region_is_not_rebuilt": ("mhsm-region-failover/declare",),
    "test_secondaries_come_first": ("sqlserver-ekm-repoint",),
    # Only `make situations` plays these two.
    "test_a_whole_key_that_nothing_needs_is_deleted": ("key-retirement/approve-delete",),
    "test_where_the_original_is_gone": (
        "mhsm-failback/approve-new",
        "mhsm-failback/approve-upload",
    ),
    "test_the_drill_leads_from_the_situation_to_evidence_that_verifies[mhsm-full-recovery]": (
        "sqlmi-repoint",
    ),
}
"""The start of a test's name -> gates or runbooks. Each other gate asks in its runbook's drill."""

NEVER_ASKED = ("mhsm-protect-again/approve-missing", "sqlmi-repoint-group/approve-repoint")
"""The gates that no situation reaches. They are rendered only with sample facts."""


@cache
def name_tests() -> dict[str, str]:
    """Return each shipped gate -> the start of the name of the test in which it must ask."""
    tests = {asking: test for test, all_asking in ASKED_IN.items() for asking in all_asking}
    names = {}
    for gate, _ in shipped_gates():
        runbook = gate.partition("/")[0]
        drill = f"test_the_drill_leads_from_the_situation_to_evidence_that_verifies[{runbook}]"
        if gate not in NEVER_ASKED:
            names[gate] = tests.get(gate) or tests.get(runbook, drill)
    return names


def assert_gates_show_risks(folder: Path, test: str) -> None:
    """Check the requests in all journals below a folder. They must include the test's gates."""
    requests = list(read_requests(folder))
    hidden = [(gate, risk) for gate, body in requests for risk in list_hidden_risks(body)]
    assert not hidden, hidden
    expected = {gate for gate, name in name_tests().items() if test.startswith(name)}
    missing = expected - {gate for gate, _ in requests}
    assert not missing, f"these gates did not ask: {missing}"


def read_requests(folder: Path) -> Iterator[tuple[str, dict]]:
    """Yield `RUNBOOK/STEP` and the body of each request in evidence and in state directories."""
    journals = [path.read_bytes().splitlines() for path in folder.rglob("journals/*.jsonl")]
    for database in folder.rglob(FILE_NAME):
        with SqliteStore(database.parent, only_reads=True) as store:
            journals += [list(store.lines(row.run)) for row in store.runs()]
    for first, *lines in filter(None, journals):
        for record in (json.loads(line) for line in lines if b'"gate.requested"' in line):
            runbook = json.loads(first)["body"]["runbook"]["name"]
            body = record["body"]
            signed = {name: body[name] for name in body.keys() - {"digest", "exchanges"}}
            yield f"{runbook}/{body['step']}", signed


def list_hidden_risks(body) -> Iterator[str]:
    """Yield what the first screen of a recorded request lacks."""
    asked = Asked("r-1", "", "incident", True, body["step"], 1, "", "", body["facts"])
    request = RequestFile(asked, body)
    pipe, terminal = (
        " ".join(screen_text(render_request(request, layout)).split())
        for layout in (PIPE, TERMINAL)
    )

    def is_shown(*wordings):
        return any(" ".join(text.split()).rstrip(".") in terminal for text in wordings if text)

    for caution in select_cautions(request.screen.cautions, Audience.APPROVER):
        if not is_shown(caution.text, caution.summary, caution.count_note):
            yield caution.text
        elif _LOSES.search(caution.text) and not re.search(RISKS["a loss"], caution.summary):
            yield f"a loss that only the full wording has: {caution.text}"
    for change in request.screen.changes:
        if not is_shown(change.text, change.short, change.count_note, change.known_holder):
            yield change.text
    for risk, words in RISKS.items():
        said = re.search(rf".{{0,80}}({words}).{{0,40}}", pipe, re.IGNORECASE)
        if said and not re.search(words, terminal, re.IGNORECASE):
            yield f"{risk}: {said[0]}"
    named = {known["id"] for known in body.get("context", {}).get("names", ())}
    for before, word in pairwise(pipe.split()):  # a resource id has a subscription's id inside
        principal = "" if before.endswith("subscription") else word.strip("().,:;")
        if GUID.fullmatch(principal) and principal not in named and principal not in terminal:
            yield f"the unknown principal {principal}"
