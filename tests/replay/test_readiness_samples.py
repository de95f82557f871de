"""A check's result and an acceptance that an earlier version stored still count.

The sample is a kit with an inventory that has a gap, and with two checks. An operator accepted the
gap between them. Never rewrite it.
"""

import tarfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from drengine.estate.consumers.key_users import GAP_SUBJECTS
from drengine.evidence.report.readiness import gap_id
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit.inventories import newest_inventory
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions
from drengine.runs.past_checks.history import HsmHistory

SAMPLE = Path(__file__).parent / "readiness/2026-12-29.tar.xz"
HSM, GAP_ID, NEXT_DAY_MS = "contoso-hsm", "gap-8054a1d7fa", 1_795_600_000_000


@pytest.fixture
def kit(tmp_path, monkeypatch):
    with tarfile.open(SAMPLE) as archive:
        archive.extractall(tmp_path, filter="data")
    monkeypatch.setattr(Home, "clock", lambda _: SimpleNamespace(now_ms=lambda: NEXT_DAY_MS))
    options = KitOptions(address=str(tmp_path / "kit"), words=(tmp_path / "words").read_text())
    with open_kit(Home(tmp_path / "home", None), options, SignIn(), KitUse.CHANGE) as opened:
        yield opened


def test_an_accepted_gap_is_still_shown_because_the_result_has_all_that_was_observed(kit):
    result = HsmHistory.read(kit, HSM).assess()
    assert [finding.rule for finding in result.todo] == ["custodians"]
    assert [(each.finding.id, each.acceptance.by) for each in result.accepted] == [(GAP_ID, "otto")]


def test_the_inventory_and_the_result_give_the_gap_the_id_that_was_accepted(kit):
    subjects = newest_inventory(kit, HSM)[GAP_SUBJECTS]
    assert HsmHistory.read(kit, HSM).last.subjects == subjects
    assert [gap_id(subject) for subject in subjects.values()] == [GAP_ID]
