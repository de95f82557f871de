"""While hundreds of requests are answered, stderr shows that it goes on."""

from __future__ import annotations

import asyncio

import pytest

from drengine.cli import show_answers as module
from drengine.cli.show_answers import show_answers


async def test_a_log_says_now_and_then_how_many_requests_were_answered(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(module, "_LOG_SECONDS", 0.001)
    async with show_answers("reading the HSM"):
        await asyncio.sleep(0.05)
    captured = capsys.readouterr()
    assert captured.out == ""
    assert "reading the HSM: 0 answers after 0s" in captured.err.splitlines()[0]


async def test_a_terminal_has_one_line_that_is_redrawn_and_gone_at_the_end(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(module, "_TERMINAL_SECONDS", 0.001)
    monkeypatch.setattr(module.output, "is_plain", lambda _: False)
    async with show_answers("reading the HSM"):
        await asyncio.sleep(0.05)
    shown = capsys.readouterr().err
    assert "reading the HSM: 0 answers after 0s" in shown
    assert "\n" not in shown
    assert shown.endswith("\r\x1b[K")
