"""The option `--part K/N`, which splits a long replay among several jobs."""

import argparse
import re
from collections.abc import Sequence
from typing import NamedTuple


class Part(NamedTuple):
    """Every Nth story, beginning with the Kth. The N parts play each story once."""

    number: int = 1
    of: int = 1

    @classmethod
    def parse(cls, text: str) -> Part:
        match = re.fullmatch(r"([0-9]+)/([0-9]+)", text)
        if not match or not 1 <= int(match[1]) <= int(match[2]):
            raise argparse.ArgumentTypeError(f"'{text}' isn't K/N with K from 1 to N, such as 2/3")
        return cls(int(match[1]), int(match[2]))

    def select[Story](
        self, stories: Sequence[Story], parser: argparse.ArgumentParser
    ) -> list[Story]:
        """Return this part's stories. An empty part is an error, because it would pass unseen."""
        if self.number > len(stories):
            parser.error(
                f"part {self.number}/{self.of} is empty; choose at most {len(stories)} parts"
            )
        return list(stories[self.number - 1 :: self.of])


def add_part_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--part",
        type=Part.parse,
        default=Part(),
        metavar="K/N",
        help="play only every Nth story, beginning with the Kth",
    )
