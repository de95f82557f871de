import pytest

from drengine.common.text import format_duration
from drengine.runbook.durations import parse_duration


@pytest.mark.parametrize(
    ("text", "milliseconds"),
    [
        ("4h", 14_400_000),
        ("30m", 1_800_000),
        ("90s", 90_000),
        ("1h30m", 5_400_000),
        ("2d", 172_800_000),
        ("1d2h3m4s", 93_784_000),
        ("0s", 0),
        ("20 min", 1_200_000),
        ("1h 30m", 5_400_000),
        ("4 hours", 14_400_000),
        (" 4H ", 14_400_000),
    ],
)
def test_durations_are_milliseconds(text: str, milliseconds: int) -> None:
    assert parse_duration(text) == milliseconds


@pytest.mark.parametrize(
    "text", ["", "4", "h", "30m1h", "-1h", "1.5h", "1h1h", "1h30", "4 months", "٤h", "PT4H"]
)
def test_anything_else_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="expected a duration"):
        parse_duration(text)


@pytest.mark.parametrize("ms", [0, 12_000, 90_000, 1_800_000, 3_900_000, 180_000_000])
def test_a_duration_is_accepted_as_it_is_shown(ms: int) -> None:
    assert parse_duration(format_duration(ms)) == ms
