"""A period is read as people type it, or refused with its cause and an example that works."""

import pytest

from drengine.common.errors import UsageError
from drengine.common.times import utc_ms
from drengine.evidence.period.period import parse_period

NOW_MS = utc_ms("2028-02-10T00:00:00.000Z")


@pytest.mark.parametrize(
    ("texts", "name", "first", "last"),
    [
        (["2027", " 2027 "], "2027", "2027-01-01", "2027-12-31"),
        (["2027Q1", "2027-q1", "Q1-2027", "q1 2027", "Q1/2027"], "2027-Q1", "2027-01-01", "2027-03-31"),
        (["2027 Q4"], "2027-Q4", "2027-10-01", "2027-12-31"),
        (["2028-2", "02/2028", "Feb 2028", "2028-FEBRUARY"], "2028-02", "2028-02-01", "2028-02-29"),
        (
            ["2027-1-5..2027-3-1", "2027-01-05 to 2027-03-01", "2027-01-05/2027-03-01"],
            "2027-01-05..2027-03-01", "2027-01-05", "2027-03-01",
        ),
        ([], "2028-02-10..2028-02-10", "2028-02-10", "2028-02-10"),
        ([], "2018-01-01..2027-12-31", "2018-01-01", "2027-12-31"),
    ],
)  # fmt: skip
def test_a_period_has_its_whole_days_in_utc(texts, name, first, last):
    (period,) = {parse_period(text, NOW_MS) for text in (name, *texts)}
    assert (period.name, str(period.first_day), str(period.last_day)) == (name, first, last)
    assert period.start_ms == utc_ms(f"{first}T00:00:00.000Z")
    assert period.end_ms == utc_ms(f"{last}T23:59:59.999Z") + 1


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "isn't a year"),
        ("last quarter", "isn't a year"),
        ("2027-01-05", "isn't a year"),
        ("../2027", "isn't a year"),
        ("2027-Q5", "Q1 to Q4"),
        ("2027-Q0", "Q1 to Q4"),
        ("2027-13", "no month 13"),
        ("2027-02-29..2027-03-01", "no day 2027-02-29"),
        ("2027-03-02..2027-03-01", "ends before it begins"),
        ("2028-Q2", "future"),
        ("2028-02-11..2028-02-12", "future"),
        ("9999", "future"),
        ("0000", "before the year 2000"),
        ("1999", "before the year 2000"),
        ("2018-01-01..2028-01-01", "longer than 10 years"),
    ],
)
def test_an_impossible_period_gets_its_cause_and_valid_examples(text, cause):
    with pytest.raises(UsageError, match=cause) as refusal:
        parse_period(text, NOW_MS)
    examples = refusal.value.hint.partition(": ")[2].replace(" or ", ", ").split(", ")
    names = [parse_period(example, NOW_MS).name for example in examples]
    assert names == ["2028", "2027-Q4", "2028-02", "2028-01-01..2028-02-10"]
