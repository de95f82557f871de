"""`drengine explain` reaches every page of the manual, and every rule of the scan."""

from pathlib import Path

import pytest

from drengine.cli.runbooks.search import search_manual
from drengine.common.installation import manual_pages
from drengine.estate.access.chain import CauseKind

ROOT = Path(__file__).resolve().parents[2]
SCAN_RULES = (
    "key-disabled no-role inaccessible silent-store no-primary expiry no-purge-protection no-lock"
    " group-keys pair-versions pair-material one-region replication partner-silent two-primaries many-databases unread"
    " unread-identity unread-network unread-state unread-role unread-key unread-keys awaits-reseeding"
    " two-copies"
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


@pytest.mark.parametrize("rule", [*SCAN_RULES.split(), *CauseKind])
def test_explain_shows_the_row_for_an_id_as_the_scan_prints_it(rule):
    (row,) = search_manual(f"{rule}:contoso--hsm/Microsoft.Sql")
    assert row.heading == "Findings of the scan"
    assert f"`{rule}`" in row.text or "| a cause" in row.text
