"""Refuse, or warn about, YAML values that were probably meant differently.

The parser lists these values in `YamlTree.ambiguous`. A command that signs or validates a file
refuses them. A command that may run during an incident only warns, and reads the file as the YAML
specification defines.
"""

from collections.abc import Iterable

from drengine.common.errors import DrError
from drengine.host.reporter import Reporter


def refuse_ambiguities(ambiguities: Iterable[DrError]) -> None:
    """Raise the error of the first ambiguous value, if there is one."""
    for ambiguity in ambiguities:
        raise ambiguity


def warn_of_ambiguities(ambiguities: Iterable[DrError], reporter: Reporter) -> None:
    """Report a warning for each ambiguous value."""
    for ambiguity in ambiguities:
        reporter.warning(f"⚠ {ambiguity.message}. {ambiguity.hint}")
