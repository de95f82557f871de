"""Fixtures of the evidence tests: stores, and stories told to them."""

from __future__ import annotations

import importlib.util
import sys
from functools import lru_cache
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.memory_store import MemoryStore
from support.stamp_authority import Authority

from drengine.evidence.bundle import verify_folder
from drengine.evidence.facts.collect import collect

HERE = Path(__file__).parent


def load(name):
    known = f"evidence_{name}"
    if known not in sys.modules:
        spec = importlib.util.spec_from_file_location(known, HERE / f"{name}.py")
        sys.modules[known] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules[known])
    return sys.modules[known]


@pytest.fixture(scope="module", autouse=True)
def _parse_each_report_once():
    """Hundreds of tests verify copies of one bundle, and its report takes a third of that time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(verify_folder, "read_numbers", lru_cache(4)(verify_folder.read_numbers))
        yield


@pytest.fixture(scope="session")
def tell():
    """Everything that tells stories."""
    return SimpleNamespace(
        **{**vars(load("story")), **vars(load("tales")), **vars(load("hostile"))}
    )


@pytest.fixture
def store():
    return MemoryStore()


@pytest.fixture
def journals():
    """Return run id -> records, as `collect` takes them."""

    def read(store):
        return {row.run: list(store.read(row.run)) for row in store.runs()}

    return read


@pytest.fixture
def plain_run(tell, store):
    """A drill that recovered without a hitch."""
    return tell.recover(tell.Story(store, tell.make_plan()))


@pytest.fixture
def troubled_run(tell, store):
    """A drill in which everything went wrong that may, and that recovered."""
    return tell.troubled(tell.Story(store, tell.make_plan()))


@pytest.fixture
def facts(journals, store):
    """Collect the facts of a story told to `store`."""

    def collected(story):
        return collect(story.plan, journals(store), story.register)

    return collected


@pytest.fixture(scope="session")
def cast(tmp_path_factory):
    """People with keys, and a trust folder of theirs."""
    return load("forging").Cast(tmp_path_factory.mktemp("cast") / "trust")


@pytest.fixture(scope="session")
def alone(forging):
    """Run the single file that ships in bundles: `alone(bundle, trust, *earlier)`."""
    return forging.alone


@pytest.fixture(scope="session")
def make_bundle(tell, cast):
    """Seal a story with signed decisions; by default the plain one."""
    from dataclasses import replace

    from drengine.evidence.bundle.seal import SealRequest, seal

    def make(folder, tale=None, plan=None, signer=None, again=None, start=None, **more):
        cast.number = 0
        store = MemoryStore()
        begun = tell.START_MS if start is None else start
        story = tell.Story(store, plan or tell.make_plan(), cast=cast, start=begun)
        (tale or tell.recover)(story)
        request = SealRequest(
            run=story.run,
            out=folder / story.run,
            signer=signer or cast.sealer,
            **more,
        )
        if again is not None:
            seal(store, replace(request, out=again))
        return seal(store, request)

    return make


@pytest.fixture(scope="session")
def honest(make_bundle, tmp_path_factory):
    """A sealed bundle that nobody has touched; not to be changed."""
    return make_bundle(tmp_path_factory.mktemp("honest"))


@pytest.fixture(scope="session")
def forging(tools):
    """Everything that forges. Without openssl, verify.py would refuse the honest bundles, too."""
    tools("openssl")
    return load("forging")


@pytest.fixture
def forger(honest, tmp_path, cast, make_bundle, tell, forging):
    """A copy of the honest bundle, in the hands of a forger."""

    def make(folder):
        return make_bundle(folder, plan=tell.make_plan(target_hsm="contoso-two"))

    return forging.Forger(honest, tmp_path, cast, make)


@pytest.fixture(scope="session")
def make_authority(tools):
    """Make a time-stamp authority in a folder."""
    tools("openssl")
    return Authority
