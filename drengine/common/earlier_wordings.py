"""Read the few wordings that a released format has as its only record of a fact.

They are in stored requests, notes, errors and transcripts. Their producers import the words from
here. After a rewording, the readers must still know the stored words.
"""

import re
from typing import Final

NO_RETURN: Final = " This is a point of no return. "
REVERSIBLE: Final = " A failback reverses this. "
DONE: Final = "Done:"
TIMED_OUT: Final = "it took too long and was ended"
WROTE: Final = "; the command wrote: "

_QUOTATION: Final = re.compile(rf"(: exit code -?\d+|: {TIMED_OUT}): .*|{WROTE}.*", re.DOTALL)


def question_first(ask: str) -> str:
    """Move the warning that `question_at` put before a gate's question to the end.

    This is for a line whose end may be cut off. A question without a warning is unchanged.
    """
    warning, separator, question = ask.partition(REVERSIBLE if REVERSIBLE in ask else NO_RETURN)
    return f"{question} {warning}{separator}".rstrip() if separator else ask


def is_done_note(note: str) -> bool:
    """Whether a note marks a manual task as done."""
    return note.startswith(DONE)


def without_output(message: str) -> str:
    """Return a recorded message up to where it quotes a command's output.

    Every release has put the output into its errors, for the operator. Stops, skips and manual
    tasks repeat those errors, so no member of a record marks the place.
    """
    return _QUOTATION.sub(r"\1", message)


def without_tool_name(remark: str) -> str:
    """Return a remark of a ceremony's transcript, with its author only if that was a person."""
    return remark.removeprefix("drengine: ")


def is_of_kind(consumer: str, kind: str) -> bool:
    """Whether an entry of a signed list of consumers, `KIND NAME`, has this kind."""
    return consumer.startswith(f"{kind} ")
