"""Which responses show that a written-off HSM or primary is back."""

import asyncio
from types import SimpleNamespace

import pytest

from drengine.actions.key_use import ask_written_off
from drengine.common.errors import AzureError

PRIMARY = "/managedinstances/mi-a"


def find(read, ask_databases=None):
    sql = SimpleNamespace(protector=read, ask_databases=ask_databases or read)
    cloud = SimpleNamespace(hsm=lambda _uri: SimpleNamespace(ask=read), sql=sql)
    return asyncio.run(
        ask_written_off.find_responding(cloud, ["old", PRIMARY], "managedhsm.azure.net")
    )


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (None, {"old", PRIMARY}),
        (AzureError("refused", status=403, service_code="AccessDenied"), {"old"}),
        (AzureError("a proxy refused", status=403), set()),
        (AzureError("a gateway failed", status=503, service_code="ServiceUnavailable"), set()),
        (AzureError("no connection", transient=True), set()),
    ],
)
def test_only_a_response_from_the_region_counts(error, expected):
    async def read(*_):
        if error:
            raise error

    assert find(read) == expected


def test_a_read_that_hangs_is_silence_and_hides_no_other_response(monkeypatch):
    async def read(*instance):
        if instance:
            await asyncio.Event().wait()

    monkeypatch.setattr(ask_written_off, "ASK_SECONDS", 0.2)
    assert find(read) == {"old"}
    assert find(read, ask_databases=lambda _: asyncio.sleep(0)) == {"old", PRIMARY}


@pytest.mark.parametrize(
    ("target", "role", "expected"),
    [("new", "Secondary", [PRIMARY, "old"]), ("new", "Primary", ["old"]), ("old", "Primary", [])],
)
def test_a_lost_secondary_and_the_name_of_the_target_are_not_asked(target, role, expected):
    inputs = {"written_off": "Old", "target_hsm": target, "written_off_instances": ["mi-a"]}
    plan = {"groups": [{"written_off": {"role": role, "partner": PRIMARY}}]}
    assert ask_written_off.list_written_off(SimpleNamespace(inputs=inputs, plan=plan)) == expected
