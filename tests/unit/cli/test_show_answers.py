"""While hundreds of requests are answered, stderr shows that it goes on."""

import asyncio

import pytest
from support.machine_time import MachineTime

from drengine.cli import show_answers as module
from drengine.cli.show_answers import show_answers


@pytest.fixture(autouse=True)
def _time_stands_still(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "time", MachineTime())


async def read_until_shown(capsys: pytest.CaptureFixture[str]) -> tuple[str, str]:
    """Keep reading the HSM until a line is shown; return stdout and stderr."""
    out = err = ""
    async with show_answers("reading the HSM"):
        while "responses" not in err:
            await asyncio.sleep(0.001)
            captured = capsys.readouterr()
            out, err = out + captured.out, err + captured.err
    captured = capsys.readouterr()
    return out + captured.out, err + captured.err


async def test_a_log_says_now_and_then_how_many_requests_were_answered(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(module, "_LOG_SECONDS", 0.001)
    out, err = await read_until_shown(capsys)
    assert out == ""
    assert "reading the HSM: 0 responses after " in err.splitlines()[0]


async def test_a_terminal_has_one_line_that_is_redrawn_and_gone_at_the_end(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(module, "_TERMINAL_SECONDS", 0.001)
    monkeypatch.setattr(module.output, "is_plain", lambda _: False)
    _, shown = await read_until_shown(capsys)
    assert "reading the HSM: 0 responses after " in shown
    assert "\n" not in shown
    assert shown.endswith("\r\x1b[K")
