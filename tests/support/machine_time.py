"""A machine whose time moves only when a test moves it, or when the code under test sleeps."""

import asyncio
from dataclasses import dataclass


@dataclass
class MachineTime:
    """Replaces the module `time` in the module under test: `monkeypatch.setattr(it, "time", ...)`."""

    passed_ms: int = 0
    boot_epoch_ms: int = 1_800_000_000_000
    """Changing this sets the machine's clock, without any time passing."""

    def time(self) -> float:
        return (self.boot_epoch_ms + self.passed_ms) / 1000

    def time_ns(self) -> int:
        return (self.boot_epoch_ms + self.passed_ms) * 1_000_000

    def monotonic(self) -> float:
        return self.passed_ms / 1000

    def monotonic_ns(self) -> int:
        return self.passed_ms * 1_000_000

    def clock_gettime_ns(self, _clock: int) -> int:
        return self.monotonic_ns()

    async def sleep_async(self, seconds: float) -> None:
        """Let the other tasks run, and then jump to the end of the sleep."""
        until_ms = self.passed_ms + max(round(seconds * 1000), 1)
        await asyncio.sleep(0)
        self.passed_ms = max(self.passed_ms, until_ms)
