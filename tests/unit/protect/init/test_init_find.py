"""`init` finds the production HSM while the lists of HSMs fail."""

import asyncio
from types import SimpleNamespace
from typing import Any

from drengine.common.errors import AzureError
from drengine.estate.azure_resources import HsmSurvey
from drengine.protect.init import find

NEW: Any = SimpleNamespace(name="new", activation_status="Active")


def test_an_hsm_that_a_failing_list_hides_is_read_by_itself(monkeypatch):
    async def survey() -> HsmSurvey:
        outage = AzureError("listing answered 502", transient=True)
        return HsmSurvey(live=[], deleted=[], subscriptions=frozenset(), gaps={"s": outage})

    async def read_hsm(name: str) -> Any:
        return {"new": NEW}.get(name)

    hsms = SimpleNamespace(survey=survey, find=read_hsm)
    session = SimpleNamespace(cloud=SimpleNamespace(hsms=hsms))
    monkeypatch.setattr(find, "read_azure", lambda _, __, work, ___: asyncio.run(work(session)))
    warnings: list[str] = []
    setup: Any = SimpleNamespace(warn=warnings.append)

    assert find.active_hsms(setup, "new").live == [NEW]
    assert warnings == ["Not searched for HSMs: listing answered 502"]
    assert find.active_hsms(setup, "other").live == []
