"""Which warnings a person sees, and how those of one cause are combined."""

import pytest

from drengine.common.cautions import (
    ALWAYS_SHOWN,
    Audience,
    Cause,
    Caution,
    join_unrecorded,
    select_cautions,
)

UNRECORDED = (Cause.NO_INVENTORY, Cause.UNCONFIRMED_DOMAIN, Cause.LOCK_OUT)


def test_warnings_of_one_cause_are_one_entry_that_keeps_every_text_for_the_details() -> None:
    cautions = [Caution(Cause.WITHOUT_KEY, f"Text {n}.", "No key", (f"mi{n}",)) for n in range(300)]
    (entry,) = select_cautions([*cautions, Caution(Cause.WITHOUT_KEY, "Other.")], Audience.OPERATOR)
    assert entry.summary.count("No key") == 1
    assert entry.summary.endswith("Other.")
    assert len(entry.summary) < 150
    assert all(caution.text in entry.text for caution in cautions)


def test_failed_checks_come_first_and_like_unclassified_warnings_stay_separate() -> None:
    unclassified = [Caution(None, "A."), Caution(None, "B.")]
    failed = [Caution(Cause.FAILED_CHECK, "C."), Caution(Cause.FAILED_CHECK, "D.")]
    entries = select_cautions(unclassified * 2 + failed, Audience.APPROVER, covered=list(Cause))
    assert entries == failed + unclassified


def test_an_approver_is_not_shown_what_only_the_operator_can_do() -> None:
    cautions = [Caution(Cause.CACHED_KEY, "A."), Caution(Cause.PIPELINES, "B.")]
    assert select_cautions(cautions, Audience.APPROVER) == []
    assert select_cautions(cautions, Audience.OPERATOR) == cautions


@pytest.mark.parametrize("absent", [None, *UNRECORDED])
def test_only_all_three_doubts_of_a_missing_inventory_become_one_entry(absent) -> None:
    doubts = [Caution(cause, f"<{cause}>") for cause in UNRECORDED if cause is not absent]
    other = Caution(Cause.DATA_LOSS, "<other>")
    *entries, last = join_unrecorded([*doubts, other])
    assert last == other
    if absent:
        assert entries == doubts
    else:
        (entry,) = select_cautions(entries, Audience.APPROVER)
        assert entry.text == " ".join([entry.summary, *(doubt.text for doubt in doubts)])


@pytest.mark.parametrize("cause", sorted(ALWAYS_SHOWN))
def test_no_audience_hides_a_cause_that_is_always_shown(cause: Cause) -> None:
    caution = Caution(cause, "A.", audience=Audience.DETAILS)
    assert select_cautions([caution], Audience.APPROVER) == [caution]
