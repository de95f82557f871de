"""docs/reference/lab.md names every fault and disaster."""

from pathlib import Path
from typing import get_args

from drengine.lab.disasters import KINDS
from drengine.lab.faults import Kind

ROOT = Path(__file__).resolve().parents[3]
TEXT = (ROOT / "docs/reference/lab.md").read_text()


def test_every_kind_of_fault_and_disaster_is_described() -> None:
    for name in (*get_args(Kind), *KINDS):
        assert f"`{name}`" in TEXT, name
