"""Count Azure's responses on stderr, to show that a long series of reads makes progress."""

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Sized
from contextlib import asynccontextmanager
from typing import Final

from drengine.azure.request_log import collect_exchanges
from drengine.cli import output
from drengine.common.text import format_duration

_TERMINAL_SECONDS: Final = 1.0
_LOG_SECONDS: Final = 30.0
_ERASE_LINE: Final = "\r\x1b[K"


@asynccontextmanager
async def show_answers(activity: str) -> AsyncIterator[None]:
    """Show on stderr how many responses from Azure have arrived, until the block ends.

    A terminal has one line that is redrawn; a log gets a line every 30 seconds.
    """
    with collect_exchanges() as responses:
        counter = asyncio.create_task(_print_count(activity, responses))
        try:
            yield
        finally:
            counter.cancel()
            await asyncio.wait([counter])


async def _print_count(activity: str, responses: Sized) -> None:
    """Print the number of responses and the elapsed time repeatedly, until cancelled."""
    began = time.monotonic()
    is_log = output.is_plain(sys.stderr)
    try:
        while True:
            await asyncio.sleep(_LOG_SECONDS if is_log else _TERMINAL_SECONDS)
            elapsed = format_duration(round((time.monotonic() - began) * 1000))
            text = f"● {activity}: {len(responses):,} responses after {elapsed}"
            if is_log:
                output.say_to_stderr(text)
            else:
                sys.stderr.write(
                    _ERASE_LINE + output.fit_to_encoding(output.make_printable(text), sys.stderr)
                )
                sys.stderr.flush()
    finally:
        if not is_log:
            sys.stderr.write(_ERASE_LINE)
            sys.stderr.flush()
