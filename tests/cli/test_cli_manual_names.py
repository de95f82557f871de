"""`drengine explain` reaches every page of the manual, and every rule of the scan."""

from __future__ import annotations

from pathlib import Path

import pytest

from drengine.common.installation import manual_pages

ROOT = Path(__file__).resolve().parents[2]
SCAN_RULES = (
    "key-disabled no-role inaccessible silent-store no-primary expiry no-purge-protection no-lock"
    " group-keys pair-versions pair-material one-region replication many-databases unread"
    " unread-identity unread-network unread-state unread-role unread-key unread-keys"
)


def test_no_page_hides_another_with_the_same_name():
    pages = [page for folder in ("docs", "runbooks") for page in (ROOT / folder).rglob("*.md")]
    assert sorted(page.stem for page in pages) == sorted(manual_pages())


@pytest.mark.parametrize("rule", SCAN_RULES.split())
def test_explain_finds_each_rule_of_the_scan(rule, command):
    # An ordinary word, such as "expiry", has better matches in other pages.
    words = [rule] if "-" in rule else ["scan", rule]
    matches = command("explain", *words, "-o", "json").document["matches"]
    assert {"page": "scan-and-alarm", "title": "Findings of the scan"} in matches
