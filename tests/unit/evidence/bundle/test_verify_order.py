"""Both verifiers judge the order of requests and approvals alike."""

import runpy
from types import SimpleNamespace

import pytest

from drengine.common.installation import template_folder
from drengine.engine.state.records import Record
from drengine.engine.state.records import RecordType as R
from drengine.evidence.bundle.verify_order import GateOrder
from drengine.evidence.facts.planned import outline_of_part
from drengine.host.runbooks.library import find_shipped, shipped_runbook_names
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.yaml import parse_yaml, to_yaml

HOUR = 3_600_000
HEAD = "apiVersion: drengine/v1\nkind: Runbook\nname: some\ntitle: Some\nsteps:\n"
ROOT = f"""{HEAD}\
  - {{id: ask, gate: {{ask: 'Go?'}}}}
  - {{id: first, action: thing.change}}
  - {{id: each, runbook: some}}
  - {{id: delete, action: thing.delete, clean_up: true}}
"""
CHILD = f"{HEAD}  - {{id: switch, action: thing.switch}}\n"


def runbook_of(text: str):
    return outline_of_part(PlanPart("some", text, "0", {})).runbook


@pytest.fixture(scope="module")
def script():
    return runpy.run_path(str(template_folder() / "verify.py"))


class Journals:
    """The records of a run and its child, as this release or an earlier one writes them."""

    def __init__(self, *, is_earlier_release: bool = False) -> None:
        self.is_earlier_release = is_earlier_release
        self.now_ms = 0
        self.records: dict[str, list[Record]] = {"r": [], "r/each": []}
        steps = runbook_of(ROOT).steps
        root = {"parent": None, "path": [], "steps": [step.id for step in steps]}
        root["clean_up"] = {"delete": "thing.delete"}
        if not is_earlier_release:
            root["needs"] = {step.id: list(step.needs) for step in steps}
        self.add(R.RUN_CREATED, **root)
        self.add(R.RUN_CREATED, "r/each", parent="r", path=["each"], steps=["switch"])

    def add(self, kind: R, chain: str = "r", /, **body) -> None:
        self.now_ms += 1
        seq = len(self.records[chain])
        fields = {"mono_ms": 0, "wall_ms": None, "prev": "", "sha256": "", "actor": "engine"}
        record = Record(seq=seq, run=chain, type=kind, body=body, at_ms=self.now_ms, **fields)
        self.records[chain].append(record)

    def approve(self) -> None:
        self.add(R.GATE_REQUESTED, step="ask")
        self.add(R.GATE_APPROVED, step="ask", signer="key-a", expires=self.now_ms + 8 * HOUR)
        self.add(R.STEP_SUCCEEDED, step="ask")

    def keep(self) -> None:
        """Pass the gate again, with the approval of its last request."""
        self.add(R.GATE_REQUESTED, step="ask", context={"asked_again": {"kept": ["engine"]}})
        self.add(R.STEP_SUCCEEDED, step="ask")

    def void(self) -> None:
        self.add(R.GATE_VOIDED, step="ask")

    def revoke(self) -> None:
        self.add(R.NOTE, kit_version={}, revoked_keys=["key-a"])

    def expire(self) -> None:
        self.now_ms += 9 * HOUR

    def start_child(self) -> None:
        self.add(R.CHILD_STARTED, step="each", run="r/each")

    def _send(self, chain: str, step: str, kind: str) -> None:
        gates = [{"run": "r", "step": "ask", "seq": self.records["r"][-1].seq}]
        checked = {} if self.is_earlier_release else {"request_kind": kind, "gates": gates}
        self.add(R.INTENT, chain, step=step, **checked)

    def request(self) -> None:
        self._send("r", "first", "ordinary")

    def backup(self) -> None:
        self._send("r", "first", "protective")

    def switch(self) -> None:
        self._send("r/each", "switch", "switch")

    def clean_up(self) -> None:
        self.add(R.INTENT, step="delete")

    def problems(self) -> list[str]:
        order = GateOrder()
        problems = []
        for records, text in zip(self.records.values(), (ROOT, CHILD), strict=True):
            problems += order.begin(records[0], runbook_of(text))
            for record in records[1:]:
                problems += order.take(record)
        return [*problems, *(why for _, why in order.expiry_problems())]

    def problems_by_script(self, script) -> list[str]:
        chains = {}
        for (run, records), text in zip(self.records.items(), (ROOT, CHILD), strict=True):
            chain = chains[run] = SimpleNamespace(
                run=run,
                genesis=records[0].body,
                plan={"summary": {"gates": [{"step": "ask"}]}},
                part=lambda text=text: {"runbook": {"text": text}},
            )
            chain.order = script["GateOrder"](chain)
            for record in records:
                written = {"seq": record.seq, "type": str(record.type), "body": record.body}
                written["actor"] = record.actor
                chain.order.take(written, record.at_ms)
        script["failures"].clear()
        script["check_order"](chains)
        return [failure.partition(": ")[2] for failure in script["failures"]]


@pytest.mark.parametrize(
    ("events", "problem", "also_in_earlier_releases"),
    [
        ("approve request start_child switch", "", False),
        ("request approve", "before gate ask was approved", True),
        ("backup approve", "before gate ask was approved", True),
        ("start_child switch approve", "before gate ask was approved", True),
        ("start_child approve switch", "", False),
        ("clean_up", "", False),
        ("approve void request", "while the approval of gate ask was void", False),
        ("approve void backup", "", False),
        ("approve start_child revoke switch", "while the approval of gate ask was void", False),
        ("approve start_child switch revoke", "", False),
        ("approve start_child void approve switch", "", False),
        ("approve expire request", "after the approval of gate ask had expired", False),
        ("approve void keep request", "", False),
        ("approve void keep revoke request", "while the approval of gate ask was void", False),
        ("approve void keep expire request", "after the approval of gate ask had expired", False),
        ("approve request expire request", "", False),
        ("approve request expire start_child switch", "gate ask had expired", False),
        ("approve start_child switch expire switch request", "", False),
    ],
)
@pytest.mark.parametrize("is_earlier_release", [False, True])
def test_a_request_is_refused_if_its_gate_did_not_allow_it(
    script, is_earlier_release, events, problem, also_in_earlier_releases
):
    journals = Journals(is_earlier_release=is_earlier_release)
    for event in events.split():
        getattr(journals, event)()
    problems = journals.problems()
    is_refused = also_in_earlier_releases if is_earlier_release else bool(problem)
    assert [text.endswith(problem) for text in problems] == ([True] if is_refused else [])
    assert journals.problems_by_script(script) == problems


def test_a_first_record_with_another_order_than_the_plan_is_refused():
    journals = Journals()
    journals.records["r"][0].body["needs"]["first"] = []
    assert len(journals.problems()) == 1


@pytest.mark.parametrize("name", shipped_runbook_names())
def test_the_script_reads_the_needs_of_a_shipped_runbook_without_a_yaml_parser(script, name):
    text = find_shipped(name).text.decode()
    needs = {step.id: list(step.needs) for step in runbook_of(text).steps}
    in_file = [step["id"] for step in parse_yaml(text, name).value["steps"]]
    # An extension's merged runbook is written by `to_yaml`.
    for written in (text, text.replace("\n", "\r\n"), to_yaml(parse_yaml(text, name).value)):
        assert script["needs_in_yaml"](written, in_file) == needs


def test_the_script_does_not_guess_the_needs_of_a_layout_that_it_cannot_read(script):
    assert script["needs_in_yaml"]('{"steps": [{"id": "ask"}]}', ["ask"]) is None
    assert script["needs_in_yaml"](CHILD, ["switch", "another"]) is None
