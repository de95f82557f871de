"""Fixtures of the evidence tests: stores, and stories told to them."""

from functools import lru_cache

import pytest
from support import forged_bundles, recovery_stories
from support.journal_story import START_MS, Story, make_plan
from support.memory_store import MemoryStore
from support.stamp_authority import Authority

from drengine.evidence.bundle import verify_folder
from drengine.evidence.facts.collect import collect


@pytest.fixture(scope="module", autouse=True)
def _parse_each_report_once():
    """Hundreds of tests verify copies of one bundle, and its report takes a third of that time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(verify_folder, "read_numbers", lru_cache(4)(verify_folder.read_numbers))
        yield


@pytest.fixture
def store():
    return MemoryStore()


@pytest.fixture
def read_journals():
    """Return run id -> records, as `collect` takes them."""

    def read(store):
        return {row.run: list(store.read(row.run)) for row in store.runs()}

    return read


@pytest.fixture
def plain_run(store):
    """A drill that recovered without a hitch."""
    return recovery_stories.recover(Story(store, make_plan()))


@pytest.fixture
def troubled_run(store):
    """A drill in which everything went wrong that may, and that recovered."""
    return recovery_stories.troubled(Story(store, make_plan()))


@pytest.fixture
def collect_facts(read_journals, store):
    """Collect the facts of a story told to `store`."""

    def collected(story):
        return collect(story.plan, read_journals(store), story.register)

    return collected


@pytest.fixture(scope="session")
def signers(tmp_path_factory):
    """People with keys, and a trust folder of theirs."""
    return forged_bundles.Signers(tmp_path_factory.mktemp("cast") / "trust")


@pytest.fixture(scope="session")
def verify_standalone(forging):
    """Run the single file that ships in bundles: `verify_standalone(bundle, trust, *earlier)`."""
    return forging.verify_standalone


@pytest.fixture(scope="session")
def make_bundle(signers):
    """Seal a story with signed decisions; by default the plain one."""
    from dataclasses import replace

    from drengine.evidence.bundle.seal import SealRequest, seal

    def make(folder, tale=None, plan=None, signer=None, again=None, start=None, **more):
        signers.number = 0
        store = MemoryStore()
        begun = START_MS if start is None else start
        story = Story(store, plan or make_plan(), cast=signers, start=begun)
        (tale or recovery_stories.recover)(story)
        request = SealRequest(
            run=story.run,
            out=folder / story.run,
            signer=signer or signers.sealer,
            **more,
        )
        if again is not None:
            seal(store, replace(request, out=again))
        return seal(store, request)

    return make


@pytest.fixture(scope="session")
def intact_bundle(make_bundle, tmp_path_factory):
    """A sealed bundle that nobody has touched; not to be changed."""
    return make_bundle(tmp_path_factory.mktemp("honest"))


@pytest.fixture(scope="session")
def forging(tools):
    """Everything that forges. Without openssl, verify.py would refuse the honest bundles, too."""
    tools("openssl")
    return forged_bundles


@pytest.fixture
def forger(intact_bundle, tmp_path, signers, make_bundle, forging):
    """A copy of the honest bundle, in the hands of a forger."""

    def make(folder):
        return make_bundle(folder, plan=make_plan(target_hsm="contoso-two"))

    return forging.Forger(intact_bundle, tmp_path, signers, make)


@pytest.fixture(scope="session")
def make_authority(tools):
    """Make a time-stamp authority in a folder."""
    tools("openssl")
    return Authority
