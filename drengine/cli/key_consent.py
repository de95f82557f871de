"""Ask a custodian whether to use a key file that other users may read."""

from collections.abc import Callable

from drengine.cli import output
from drengine.cli.asking import ask_line
from drengine.common.errors import ShareError


def accepts_open_permissions(error: ShareError, ask: Callable[[str], str] = ask_line) -> bool:
    """Show why a key file isn't private, and return whether the person types their consent."""
    lines = [
        f"⚠ {error.message}. To make it private:",
        f"  {error.hint_without_option or error.hint}",
        "That doesn't work on a read-only drive, or on a Windows drive in WSL.",
        "You can also accept the file as it is. In a ceremony, the evidence records that.",
    ]
    output.say_wrapped(lines, err=True)
    answer = ask("To use this key anyway, type accept. Enter tries again")
    return answer.strip().lower() == "accept"
