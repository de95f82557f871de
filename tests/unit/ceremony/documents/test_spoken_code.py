"""Twelve spoken words: how they may be typed, and what a mistake is told."""

import pytest

from drengine.ceremony.documents.spoken_code import _WORDS, code_of, compare_words, words_of

DIGEST = "0001025863959697b3d5feff" + "00" * 20
OTHER = "11" * 32
WORDS = words_of(DIGEST).split()


def with_words(**replaced):
    return " ".join(replaced.get(f"at{number}", word) for number, word in enumerate(WORDS, 1))


def test_the_256_words_differ_in_their_first_four_letters():
    assert len({word[:4] for word in _WORDS}) == len(_WORDS) == 256


@pytest.mark.parametrize(
    "typed",
    [
        " ".join(WORDS),
        ", ".join(WORDS).upper(),
        "-".join(word[:4] for word in WORDS),
        "\N{NO-BREAK SPACE}".join(WORDS),
        "\N{ZERO WIDTH SPACE}\r\n\t".join(WORDS),
        " ".join(f"{number}. {word}" for number, word in enumerate(WORDS, 1)),
        "".join(f"{number}){word};" for number, word in enumerate(WORDS, 1)),
        "“" + " · ".join(WORDS) + ".”",
        with_words(at1="ac\N{SOFT HYPHEN}orn").replace("fi", "\N{LATIN SMALL LIGATURE FI}"),
    ],
)
def test_words_match_with_any_blanks_case_punctuation_and_numbering(typed):
    assert compare_words(typed, [OTHER, DIGEST]).digest == DIGEST


@pytest.mark.parametrize("separator", [" ", "", "-", ", "])
def test_digits_match_only_where_they_are_accepted(separator):
    assert code_of(DIGEST) == "0001 0258 6395 9697 b3d5 feff"
    typed = code_of(DIGEST).upper().replace(" ", separator)
    assert compare_words(typed, [DIGEST], accept_digits=True).digest == DIGEST
    assert not compare_words(typed, [DIGEST]).matches


@pytest.mark.parametrize(
    ("typed", "mistake"),
    [
        (with_words(at4="rocket"), "Word 4 is wrong."),
        (with_words(at4="rocket", at12="xyzzy"), "Words 4 and 12 are wrong."),
        (with_words(at2=WORDS[2], at3=WORDS[1]), "Words 2 and 3 are swapped."),
        (with_words(at7=""), "Word 7 is missing."),
        (with_words(at12=""), "Word 12 is missing."),
        (with_words(at5=f"{WORDS[4]} and"), "Word 6 is one too many."),
        (with_words(at1="", at2=""), "Expected twelve words, but got 10."),
        ("", "Expected twelve words, but got 0."),
        ("wolf xyzzy " + "wolf " * 10, "Word 2 is not in the word list."),
        ("0001 0258", ""),
    ],
)
def test_a_mistake_is_named_by_its_position(typed, mistake):
    comparison = compare_words(typed, [OTHER, DIGEST], accept_digits=True)
    assert (comparison.matches, comparison.describe_mistake()) == (False, mistake)


def test_nine_right_words_are_told_no_more_than_none():
    nine_right = compare_words(with_words(at1="wolf", at2="wolf", at3="wolf"), [DIGEST])
    assert nine_right == compare_words("wolf " * 12, [DIGEST])
    assert nine_right.describe_mistake() == ""


def test_from_the_fourth_attempt_near_and_far_guesses_get_the_same_answer():
    near, far = (compare_words(typed, [DIGEST]) for typed in (with_words(at4="wolf"), "wolf " * 12))
    assert near.describe_mistake(3) == "Word 4 is wrong."
    assert near.describe_mistake(4) == far.describe_mistake(4)
    assert near.describe_mistake(4).startswith("Don't guess")
