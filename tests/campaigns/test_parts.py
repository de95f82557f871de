"""`--part K/N` splits a replay."""

import argparse

import pytest

from campaigns.parts import add_part_option


def select(stories: str, *words: str) -> str:
    parser = argparse.ArgumentParser()
    add_part_option(parser)
    return "".join(parser.parse_args(words).part.select(stories, parser))


def test_the_parts_together_play_each_story_once():
    assert [select("abcdefg", "--part", f"{k}/3") for k in (1, 2, 3)] == ["adg", "be", "cf"]


def test_without_the_option_every_story_is_played():
    assert select("abc") == "abc"


@pytest.mark.parametrize("part", ["0/3", "4/3", "2", "1/0", "a/b", "3/3"])
def test_a_malformed_or_empty_part_is_refused(part):
    with pytest.raises(SystemExit, match="2"):
        select("ab", "--part", part)
