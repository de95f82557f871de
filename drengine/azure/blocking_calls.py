"""Call a function that can block, but wait only for a limited time.

The Azure CLI's libraries have no time limit. A result that comes too late is dropped, and its
thread does not keep the process alive.
"""

import asyncio
import sys
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, redirect_stdout, suppress
from threading import Thread
from typing import Any


async def on_thread[T](call: Callable[[], T], seconds: float) -> T:
    """Run `call` on a daemon thread, and return its result.

    Raises:
        TimeoutError: it took longer than `seconds`; the thread continues.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def settle(value: T | None, error: BaseException | None) -> None:
        """Give the future the call's result or error, unless the wait has already timed out."""
        if future.done():
            return
        if error is not None:
            future.set_exception(error)
        else:
            future.set_result(value)  # type: ignore[arg-type] # None only with an error

    def run() -> None:
        value: T | None = None
        error: BaseException | None = None
        try:
            value = call()
        except BaseException as caught:  # noqa: BLE001 (the caller handles it)
            error = caught
        with suppress(RuntimeError):  # the loop has ended meanwhile
            loop.call_soon_threadsafe(settle, value, error)

    Thread(target=run, name="blocking call", daemon=True).start()
    await asyncio.wait([future], timeout=seconds)
    if not future.done():
        future.cancel()
        raise TimeoutError
    return future.result()


def restoring_stdout() -> AbstractContextManager[object]:
    """Restore `sys.stdout` after the block: a hanging Azure CLI sign-in leaves it redirected."""
    return redirect_stdout(sys.stdout)


def run_in_loop[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine as `asyncio.run` does, but don't wait for the executor's threads at the end.

    The loop resolves host names on threads. If no DNS server responds, that takes up to a minute,
    and `asyncio.run` would wait for it, even after a request to stop.
    """
    with asyncio.Runner() as runner:
        runner.get_loop().set_default_executor(DaemonThreads())
        return runner.run(work)


class DaemonThreads(ThreadPoolExecutor):
    """An executor that runs each call on its own daemon thread, which doesn't delay exit."""

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Start `fn` on a new daemon thread, and return the future of its result."""
        future: Future[T] = Future()

        def run() -> None:
            if not future.set_running_or_notify_cancel():
                return
            try:
                future.set_result(fn(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 (the caller handles it)
                future.set_exception(error)

        Thread(target=run, name="blocking call", daemon=True).start()
        return future
