"""Find the commands that a text names."""

import re
from functools import cache

import click

from drengine.cli.main import COMMANDS, cli

NAMED = re.compile(r"(?<![\w./-])drengine ([a-z][a-z-]*)(?: ([a-z][a-z-]*))?")
QUOTED = re.compile(r"(?<=[`'])drengine ([a-z][a-z-]*)(?: ([a-z][a-z-]*))?")
"""In a document of many sentences: what stands in quotes."""

_WORDS = (
    "again asks can checks computes could does has holds in is itself keeps knows made makes never nor"
    " only raises reads refuses runs sends set takes tells than that tries uses verifies waits was with"
    " writes"
)
PROSE = frozenset(_WORDS.split())
LABELS = ("canary", "challenge", "lab operator", "lab authority")
"""What follows the program's name in a sentence, and what bears its name."""


@cache
def subcommands():
    context = click.Context(cli)
    groups = {name: cli.get_command(context, name) for name in COMMANDS}
    return {
        name: set(group.list_commands(click.Context(group)))
        for name, group in groups.items()
        if isinstance(group, click.Group)
    }


def unknown_in(text, named=NAMED):
    """Return what a text names as a command and is none."""
    if "drengine " not in text:  # much quicker than the pattern
        return
    for word, second in named.findall(text):
        if word in PROSE or f"{word} {second}".strip() in LABELS:
            continue
        if word not in COMMANDS:
            yield f"drengine {word}"
        elif word in subcommands() and second and second not in subcommands()[word]:
            yield f"drengine {word} {second}"


def unquoted_in(text):
    """Return whether a value stands in a command without having been quoted for a shell."""
    found = re.search(r"drengine ([a-z-]+) ", text)
    return found is not None and found[1] in COMMANDS and "\0" in text[found.start() :]
