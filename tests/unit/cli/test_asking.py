"""What is typed before a decision appears doesn't answer it, except through a pipe."""

import io
import os
import pty
import select
from contextlib import contextmanager

import pytest

from drengine.cli.asking import ask, ask_choice, ask_line, ask_number, ask_text, ask_yes

QUESTION = "Go on"


class QuickPerson(io.StringIO):
    """A screen whose reader answers at the moment the question appears."""

    def __init__(self, keyboard, answer):
        super().__init__()
        self._keyboard, self._answer = keyboard, answer

    def write(self, text):
        if QUESTION in text:
            os.write(self._keyboard, f"{self._answer}\n".encode())
        return super().write(text)


@contextmanager
def typing(ends, early, answer):
    keyboard, device = ends
    original = os.dup(0)
    os.dup2(device, 0)
    os.write(keyboard, f"{early}\n".encode())
    select.select([device], [], [])
    try:
        with os.fdopen(device) as stdin, pytest.MonkeyPatch.context() as patch:
            patch.setattr("sys.stdin", stdin)
            patch.setattr("sys.stderr", QuickPerson(keyboard, answer))
            yield
    finally:
        os.dup2(original, 0)
        os.close(original)
        os.close(keyboard)


@pytest.mark.parametrize(
    ("question", "early", "answer", "expected"),
    [
        (lambda: ask_yes(QUESTION), "y", "n", False),
        (lambda: ask_yes(QUESTION), "", "y", True),
        (lambda: ask_choice(QUESTION, "y", "n"), "y", "", ""),
        (lambda: ask_choice(QUESTION, "y", "n"), "", " Y ", "y"),
        (lambda: ask_number(QUESTION, 2, default=1), "", "2", 2),
        (lambda: ask_line(QUESTION), "", "03:10", "03:10"),
        (lambda: ask(QUESTION, str, "latest"), "", "older", "older"),
    ],
)
def test_a_decision_takes_the_answer_that_follows_its_question(question, early, answer, expected):
    with typing(pty.openpty(), early, answer):
        assert question() == expected


@pytest.mark.parametrize(
    "question",
    [
        lambda: ask_text(QUESTION),
        lambda: ask(QUESTION, str),
        lambda: ask(QUESTION, str, "", is_pasted=True),
    ],
)
def test_a_code_can_be_pasted_before_its_question(question):
    with typing(pty.openpty(), "pasted code", "later"):
        assert question() == "pasted code"


def test_a_pipe_answers_in_advance():
    with typing(reversed(os.pipe()), "y", "n"):
        assert ask_yes(QUESTION)
