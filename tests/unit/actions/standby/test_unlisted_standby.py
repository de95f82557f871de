"""A plan suggests a recovery without the standby only if there is evidence that it is gone."""

import asyncio
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from support.fake_reads import context

from drengine.actions.standby.mark import discover_standby
from drengine.common.errors import InputError
from drengine.estate.azure_resources import DeletedHsm, HsmTrace

REBUILD = "drengine recover --hsm source"


@dataclass
class Hsms:
    """A tenant whose lists show no live HSM."""

    is_name_available: bool = False
    soft_deleted: tuple[DeletedHsm, ...] = ()

    async def all(self):
        return []

    async def deleted(self):
        return self.soft_deleted

    async def check_name(self, _):
        return SimpleNamespace(available=self.is_name_available)

    async def trace(self, *_):
        return HsmTrace(why_unknown="a role is missing")


def hint_of(hsms: Hsms) -> str:
    ctx = context(SimpleNamespace(hsms=hsms), values={"hsm": "standby", "source_hsm": "source"})
    with pytest.raises(InputError) as refusal:
        asyncio.run(discover_standby(ctx))
    return refusal.value.hint


def test_a_standby_whose_name_is_available_is_gone():
    assert REBUILD in hint_of(Hsms(is_name_available=True))


def test_a_standby_that_may_be_hidden_is_reported_with_the_cause():
    hint = hint_of(Hsms())
    assert "a role is missing" in hint
    assert REBUILD not in hint


def test_a_soft_deleted_standby_is_to_be_undeleted():
    hint = hint_of(Hsms(soft_deleted=(DeletedHsm("standby", "northeurope", "", "", False, ""),)))
    assert "az keyvault recover --hsm-name standby --location northeurope" in hint
    assert "enableSoftDelete" in hint
