import pytest

from drengine.common.text import format_duration, visible
from drengine.common.times import minutes, whole_minutes
from drengine.evidence import text as words


@pytest.mark.parametrize(
    ("ms", "text"),
    [
        (None, "—"),
        (0, "0s"),
        (400, "<1s"),
        (12_000, "12s"),
        (60_000, "1 min"),
        (270_000, "4m30s"),
        (4_320_000, "1h12m"),
        (3_600_000, "1h"),
        (86_400_000, "1d"),
        (90_000_000, "1d01h"),
        (50 * 3_600_000, "2d02h"),
        (-60_000, "-1 min"),
    ],
)
def test_durations_read_as_people_write_them(ms, text):
    assert format_duration(ms) == text


@pytest.mark.parametrize(
    ("ms", "text"),
    [(87_780_000, "1d01h"), (86_400_000, "1d"), (3_601_000, "1h01m"), (59_200, "1 min"), (0, "0s")],
)
def test_an_upper_bound_is_never_rounded_down(ms, text):
    assert words.duration_at_most(ms) == text


@pytest.mark.parametrize(
    ("ms", "up", "down"),
    [(40_000, "1 min", "40s"), (270_000, "5 min", "4 min"), (50 * 3_600_000, "2d02h", "2d02h")],
)
def test_a_duration_that_is_rounded_to_minutes_has_the_same_format(ms, up, down):
    assert (minutes(ms), whole_minutes(ms)) == (up, down)


def test_times_are_utc():
    assert words.utc(1_795_341_600_123) == "2026-11-22 10:00:00Z"
    assert words.clock(1_795_341_600_123) == "10:00"


def test_text_that_hides_or_reorders_is_written_out():
    assert visible("a\u202eb\u0000c\u200bd\ufeff") == "a⟦U+202E⟧b⟦U+0000⟧c⟦U+200B⟧d⟦U+FEFF⟧"
    assert visible("👨\u200d👩 a\u200db 👨\u200d") == "👨\u200d👩 a⟦U+200D⟧b 👨⟦U+200D⟧"
    assert visible("zwei\nZeilen\tund ümläut 日本") == "zwei\nZeilen\tund ümläut 日本"


def test_a_long_digest_is_shortened_visibly():
    assert words.short("ab" * 32) == "abababababab…"
    assert words.short("abc") == "abc"
