"""Look for secrets in the journals of a sealed bundle, which can no longer be masked."""

from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path

from drengine.common.canonical_json import decode
from drengine.common.json_values import mapping
from drengine.common.text import format_names
from drengine.runbook.command_output import has_unmasked_secret


def describe_apparent_secrets(bundle: Path, package: Path | None = None) -> list[str]:
    """Return a warning for each journal of an intact bundle that appears to hold a secret.

    A warning names the lines, and never quotes them. With `package`, it names paths within that.
    """
    has_secret = lru_cache(maxsize=4_096)(has_unmasked_secret)  # most texts are repeated
    warnings = []
    for journal in sorted(bundle.glob("journals/*.jsonl")):
        with journal.open("rb") as lines:
            places = [
                f"line {number}"
                for number, line in enumerate(lines, 1)
                if any(map(has_secret, _texts_in(decode(line)["body"])))
            ]
        if places:
            name = journal.relative_to(package) if package else journal
            warnings.append(
                f"{name} appears to hold a secret ({format_names(places)}). A sealed journal"
                " can't be changed: if it is a secret, rotate it before you share the package."
            )
    return warnings


def _texts_in(value: object) -> Iterator[str]:
    """Yield the texts in a record's body. An output comes with its name, which may reveal it."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, list):
        for member in value:
            yield from _texts_in(member)
    elif isinstance(value, dict):
        outputs = mapping(value.get("outputs"))
        yield from (f"{name}={text}" for name, text in outputs.items() if isinstance(text, str))
        # Requests are most of a journal, and every release has recorded them without secrets.
        yield from _texts_in([member for name, member in value.items() if name != "exchanges"])
