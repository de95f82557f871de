"""The name of a new HSM is judged while a region is down, and while the run creates the HSM."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.fake_reads import context

from drengine.actions.facts.target_hsm import observe_target_name
from drengine.actions.lookup.target import RUN_TAG
from drengine.common.errors import AzureError


class HsmsInOutage:
    async def find(self, _name):
        return None

    async def check_name(self, _name):
        raise AzureError("AuthorizationFailed", status=403)

    async def deleted(self):
        raise AzureError("ProviderError", status=502, transient=True)


def observe(**inputs):
    ctx = context(SimpleNamespace(hsms=HsmsInOutage()))
    return asyncio.run(observe_target_name(replace(ctx, inputs={**ctx.inputs, **inputs})))


def test_a_rebuild_after_a_lost_region_does_not_wait_for_the_list_of_deleted_hsms():
    assert observe(written_off="source")["free"] is None


@pytest.mark.parametrize("inputs", [{}, {"written_off": "target", "source_hsm": "target"}])
def test_any_other_rebuild_waits_for_that_list(inputs):
    with pytest.raises(AzureError, match="ProviderError"):
        observe(**inputs)


class HsmsDuringCreation:
    """The run's own HSM appears after some reads."""

    def __init__(self, reads_before):
        self._exists = iter([False] * reads_before)

    async def find(self, _name):
        hsm = SimpleNamespace(id="/target", tags={RUN_TAG: "r-0123456789ab"})
        return hsm if next(self._exists, True) else None

    async def check_name(self, _name):
        return SimpleNamespace(available=not next(self._exists, True), reason="", message="")

    async def deleted(self):
        return []


@pytest.mark.parametrize("reads_before", [0, 1])
def test_an_hsm_that_the_run_creates_between_two_reads_is_known_as_its_own(reads_before):
    ctx = context(SimpleNamespace(hsms=HsmsDuringCreation(reads_before)))
    assert asyncio.run(observe_target_name(ctx))["run_tag"] == "r-0123456789ab"
