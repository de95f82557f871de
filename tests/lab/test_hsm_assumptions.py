"""The lab can show an activation late, drop a deleted HSM's tags and lower a folder's name."""

from types import SimpleNamespace
from typing import Any

import pytest

from drengine.lab.arm import hsm, resource
from drengine.lab.hsm.operations import folder_name
from drengine.lab.settings import Settings, from_document


@pytest.mark.parametrize(("case", "name"), [("kept", "ContosoHSM"), ("lower", "contosohsm")])
def test_a_backup_folder_has_the_letter_case_of_the_setting(case: str, name: str) -> None:
    settings = from_document({"backup_folder_case": case})
    assert folder_name("ContosoHSM", 0, settings) == f"mhsm-{name}-1970010100000000"


@pytest.mark.parametrize(
    ("settings", "tags"), [(Settings(), {"a": "b"}), (Settings(deleted_hsm_tags="dropped"), {})]
)
def test_a_deleted_hsm_has_its_tags_unless_they_are_dropped(settings: Settings, tags: Any) -> None:
    lab = SimpleNamespace(settings=settings, reached=set())
    call: Any = SimpleNamespace(match={"subscription": "s"}, lab=lab)
    was = {"id": "/h", "name": "h", "location": "uksouth", "properties": {}, "tags": {"a": "b"}}
    shown = hsm._render_deleted(call, {"resource": was, "deleted_ms": 0, "purge_ms": 1})
    assert shown["properties"]["tags"] == tags
    assert lab.reached == {"deleted_hsm_tags"}


def test_resource_manager_shows_an_activation_only_after_the_lag() -> None:
    active = {"phase": "active", "shown_active_ms": 150_000}
    shown = [resource._activation_status(active, now_ms) for now_ms in (149_999, 150_000)]
    assert shown == ["NotActivated", "Active"]
