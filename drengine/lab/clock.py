"""The lab's virtual clock.

At speed 0 the clock is stepped: time moves only when it is advanced. With `skips_waits`, drengine's
commands advance it whenever they wait for the lab.

Virtual time is `virtual_ms + (wall clock - wall_ms) * speed`, with the three numbers in
`<lab home>/clock.json`. Other programs can read that file and compute the same time.
The file is replaced atomically, so a reader never sees half of it.
"""

import json
import os
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

STANDSTILL_SECONDS = 3600.0
"""How long to wait, while the clock does not move, before reading it again."""

_FileStamp = tuple[int, int]
"""The modification time and inode of a file. Each setting is written to a new file."""


@dataclass(frozen=True, slots=True)
class ClockSetting:
    """The straight line that maps wall time to virtual time."""

    wall_ms: int
    virtual_ms: int
    speed: float
    skips_waits: bool = False

    def virtual(self, wall_ms: float) -> int:
        """Return the virtual time at a wall time, both in epoch milliseconds."""
        return int(self.virtual_ms + (wall_ms - self.wall_ms) * self.speed)


class LabHomeClock:
    """The virtual clock of one lab home. The clock's file is created if it is missing."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._lock = threading.Lock()
        # One attribute, so that no thread sees the stamp of one file with the setting of another.
        self._known: tuple[_FileStamp, ClockSetting] | None = None
        if not file.exists():
            wall_ms = int(time.time() * 1000)
            self._write(ClockSetting(wall_ms, wall_ms, 1.0))

    def now_ms(self) -> int:
        """Return virtual time in epoch milliseconds."""
        return self._read().virtual(time.time() * 1000)

    @property
    def speed(self) -> float:
        """How many virtual seconds pass in one wall second."""
        return self._read().speed

    @property
    def skips_waits(self) -> bool:
        """Whether commands move this clock over their waits."""
        return self._read().skips_waits

    def skip_waits(self) -> None:
        """Stop the clock, and let commands move it until it is given a speed again.

        It stops at the next half second, so that times round in the same way in every lab. On a
        whole second, the time of a loss could equal that of its plan, which means "not given".
        """
        with self._lock:
            wall_ms = int(time.time() * 1000)
            now_ms = self._read().virtual(wall_ms)
            stop_ms = now_ms + (500 - now_ms) % 1000
            self._write(ClockSetting(wall_ms, stop_ms, 0.0, skips_waits=True))

    def wall_delay(self, virtual_ms: int) -> float:
        """Return how many wall seconds remain until a virtual time; never negative.

        If the clock is stopped (speed 0) and the time is in the future, return
        `STANDSTILL_SECONDS`.
        """
        remaining_seconds = max(0.0, (virtual_ms - self.now_ms()) / 1000.0)
        speed = self.speed
        if speed == 0:
            return STANDSTILL_SECONDS if remaining_seconds else 0.0
        return remaining_seconds / speed

    def set(
        self,
        *,
        speed: float | None = None,
        now_ms: int | None = None,
        advance_ms: int | None = None,
    ) -> None:
        """Change the speed or the time from now on; an omitted value stays as it is.

        Raises:
            ValueError: the speed is negative.
        """
        with self._lock:
            wall_ms = int(time.time() * 1000)
            current = self._read()
            new_speed = current.speed if speed is None else float(speed)
            if new_speed < 0:
                raise ValueError(f"clock speed must not be negative, found {new_speed}")
            virtual = current.virtual(wall_ms) if now_ms is None else now_ms
            stops_now = now_ms is None and current.speed > 0 and new_speed == 0
            if stops_now and virtual % 1000 == 0:
                virtual += 1  # not on a whole second, for the reason in `skip_waits`
            skips_waits = current.skips_waits and speed is None
            self._write(ClockSetting(wall_ms, virtual + (advance_ms or 0), new_speed, skips_waits))

    def _read(self) -> ClockSetting:
        """Return the clock's setting, reading the file again only if it has changed."""
        stamp = _stamp_of(self._file.stat())
        known = self._known
        if known is not None and known[0] == stamp:
            return known[1]
        document = json.loads(self._file.read_bytes())
        setting = ClockSetting(
            document["wall_ms"],
            document["virtual_ms"],
            document["speed"],
            document.get("skips_waits", False),
        )
        self._known = (stamp, setting)
        return setting

    def _write(self, setting: ClockSetting) -> None:
        """Replace the clock's file atomically."""
        document = {
            "wall_ms": setting.wall_ms,
            "virtual_ms": setting.virtual_ms,
            "speed": setting.speed,
        }
        if setting.skips_waits:
            document["skips_waits"] = True
        handle, temporary = tempfile.mkstemp(dir=self._file.parent, prefix=".clock-")
        with os.fdopen(handle, "wb") as stream:
            stream.write(json.dumps(document).encode())
        # Readers detect a change by the modification time. The file system's own timestamps move
        # in ticks of several milliseconds, and a stepped clock is set more often than that.
        now_ns = time.time_ns()
        os.utime(temporary, ns=(now_ns, now_ns))
        written = Path(temporary)
        stamp = _stamp_of(written.stat())
        written.replace(self._file)
        self._known = (stamp, setting)


def _stamp_of(status: os.stat_result) -> _FileStamp:
    return (status.st_mtime_ns, status.st_ino)
