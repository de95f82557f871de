"""`FirstRecord` and `PlanSummary` declare every member that a release wrote, or that is written."""

import asyncio
import gzip
import json
import tarfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import SimpleNamespace, UnionType
from typing import get_args, get_origin, get_type_hints, is_typeddict

import pytest
from support.memory_store import MemoryStore
from support.two_step_run import WHERE, Clock

from drengine.actions.registry import REGISTRY
from drengine.common.installation import tool_facts
from drengine.driver.create_run import create_run
from drengine.engine.state.first_record import FirstRecord
from drengine.engine.state.run import UnverifiedOperator
from drengine.host.runbooks.library import catalogue
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.planning.planner import make_plan
from drengine.runbook.types.plan import PLAN_SCHEMA
from drengine.runbook.types.plan_summary import PlanSummary
from drengine.runbook.types.runbook import RunClass

pytestmark = pytest.mark.expensive

HERE = Path(__file__).parent
RUNBOOK = """\
apiVersion: drengine/v1
kind: Runbook
name: own
title: T
steps:
  - {id: ask, gate: {ask: 'Stop?'}}
  - id: stop
    action: command
    with: {run: [echo, stop], check: [echo, stopped], environment: {MODE: quick}}
"""


@cache
def members_of(declared):
    return get_type_hints(declared)


def undeclared(value, declared, path="") -> Iterator[str]:
    """Yield the path of each member of `value` that its type lacks, at any depth."""
    origin, arguments = get_origin(declared), get_args(declared)
    if origin is UnionType:
        for alternative in filter(is_typeddict, arguments):
            yield from undeclared(value, alternative, path)
    elif is_typeddict(declared) and value is not None:
        for name, member in value.items():
            if name in members_of(declared):
                yield from undeclared(member, members_of(declared)[name], f"{path}.{name}")
            else:
                yield f"{path}.{name}"
    elif origin in (list, dict):
        for element in value.values() if origin is dict else value:
            yield from undeclared(element, arguments[-1], f"{path}[]")


def sample_files() -> Iterator[tuple[str, bytes]]:
    for path in HERE.glob("*/*.gz"):
        yield path.stem, gzip.decompress(path.read_bytes())
    for path in HERE.glob("*/*.tar.xz"):
        with tarfile.open(path) as archive:
            for file in archive:
                if file.isfile():
                    yield file.name, archive.extractfile(file).read()


@pytest.fixture(scope="module")
def samples():
    first_records, summaries = [], []
    for name, content in sample_files():
        if name.endswith(".jsonl") and b'"type":"run.created"' in content:
            first_records.append(json.loads(content.partition(b"\n")[0])["body"])
        elif name.endswith("plan.json") and PLAN_SCHEMA.encode() in content:
            summaries.append(json.loads(content)["summary"])
    return SimpleNamespace(first_records=first_records, summaries=summaries)


def test_an_undeclared_member_is_found_at_any_depth():
    summary = {"odd": 1, "gates": [{"odd": 1}], "foreach": {"each": {"faster": {"odd": 1}}}}
    assert list(undeclared(summary, PlanSummary)) == [
        ".odd",
        ".gates[].odd",
        ".foreach[].faster.odd",
    ]


def test_the_first_records_of_releases_are_declared(samples):
    assert len(samples.first_records) >= 50
    assert list(undeclared(samples.first_records, list[FirstRecord])) == []


def test_the_summaries_of_releases_are_declared(samples):
    assert len(samples.summaries) >= 12
    assert list(undeclared(samples.summaries, list[PlanSummary])) == []


def test_a_new_plan_and_its_first_record_are_declared():
    runbook = load_runbook(RUNBOOK, "own.yaml", catalogue())
    plan = asyncio.run(
        make_plan(
            runbook=runbook,
            given={},
            run_class=RunClass.DRILL,
            cloud=WHERE,
            created_at="2026-11-22T03:00:00.000Z",
            tool_version="0",
            load=None,
            discover=None,
            read_file=None,
            allow_lab_names=True,
            catalogue=catalogue(),
        )
    )
    assert plan.summary["commands"][0]["environment"]
    assert list(undeclared(plan.summary, PlanSummary)) == []

    store, version = MemoryStore(), {"number": 1, "digest": "0" * 64}
    env = SimpleNamespace(
        plan=plan,
        store=store,
        clock=Clock(),
        approvers="0" * 64,
        kit_version=version,
        registry=REGISTRY,
    )
    create_run(
        env,
        plan.run_id,
        runbook,
        part=plan.root,
        inputs={},
        initiator="operator:x",
        tool=tool_facts(),
        unverified=UnverifiedOperator("x"),
    )
    assert list(undeclared(next(store.read(plan.run_id)).body, FirstRecord)) == []
