"""The package of a year, beside that of one event; and that of ten years, beside one year's.

Each year has the three events of `campaigns.year`, played in a lab, and one real check. That check's
result is signed again for each other day. Every package is written by a new process on a machine
that has only just joined the kit, so nothing comes from a cache.
"""

import json
import os
import re
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from campaigns.year import story
from campaigns.year.truth import day_of
from reporting import Figure, show
from support import launcher
from support.kits import signer

from drengine.common.canonical_json import canonical, sha256_hex
from drengine.common.times import DAY_MS
from drengine.kit.format.records import CHECKS, sign_record

ROUNDS = 3
YEARS = range(story.YEAR - 9, story.YEAR + 1)
CHECKED_DAY = "03-05"


@dataclass(frozen=True, slots=True)
class Cost:
    processor_seconds: float
    peak_mb: float


def repeat_check(year: story.Year) -> None:
    """Sign the year's one check again for each other day, with its times and its backup's name."""
    with year.estate.kit.open("runner") as kit:
        record = next(kit.records(CHECKS, by_job=True))
        result = kit.get_object(record.body["result"]).decode()
    for day in set(story.EVERY_DAY) - {CHECKED_DAY}:
        shift_ms = story.ms_of(f"{day} 02:00", year.number) // DAY_MS * DAY_MS
        shift_ms -= record.at_ms // DAY_MS * DAY_MS
        document = json.loads(
            re.sub(f"{day_of(record.at_ms):%Y%m%d}", f"{year.number}{day.replace('-', '')}", result)
        )
        document["check"]["at_ms"] += shift_ms
        document["check"]["ended_ms"] += shift_ms
        data = canonical(document)
        body = {**record.body, "result": sha256_hex(data)}
        name, signed = sign_record(kit.id, CHECKS, body, record.at_ms + shift_ms, signer("job"))
        (year.estate.kit.root / name).write_bytes(signed)
        (year.estate.kit.root / "objects" / body["result"]).write_bytes(data)


def measure_package(folder: Path, environment: Mapping[str, str], *words: str) -> Cost:
    """Return what a package costs Olga on a new machine."""
    home, package = folder / "homes/measured", folder / "measured.zip"
    shutil.rmtree(home, ignore_errors=True)
    package.unlink(missing_ok=True)
    options = {"env": {**environment, "DRENGINE_HOME": str(home)}, "stdout": subprocess.DEVNULL}
    subprocess.run(launcher.command("join", "--key", folder / "olga"), check=True, **options)
    line = launcher.real_command("report", *words, "--package", str(package))
    with subprocess.Popen(line, **options) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"{words} ended with the status {status}")
    return Cost(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def median_cost(folder: Path, environment: Mapping[str, str], *words: str) -> Cost:
    costs = [measure_package(folder, environment, *words) for _ in range(ROUNDS)]
    seconds = statistics.median(cost.processor_seconds for cost in costs)
    return Cost(seconds, max(cost.peak_mb for cost in costs))


def compare(event: Cost, year: Cost, decade: Cost) -> list[Figure]:
    return [
        Figure("one event, processor time", event.processor_seconds, "s"),
        Figure("a year, processor time", year.processor_seconds, "s"),
        Figure("ten years, processor time", decade.processor_seconds, "s"),
        Figure("a year, ratio", year.processor_seconds / event.processor_seconds, at_most=10),
        Figure("ten years, ratio", decade.processor_seconds / year.processor_seconds, at_most=10),
        Figure("ten years, peak memory", decade.peak_mb, "MB", at_most=400),
    ]


def measure() -> list[Figure]:
    with (
        tempfile.TemporaryDirectory(prefix="bench-period-") as name,
        story.new_year(Path(name), YEARS[0]) as year,
    ):
        place = (year.folder, year.program.environment)
        for number in YEARS:
            story.play(year, [CHECKED_DAY], number)
            repeat_check(year)
            if number == YEARS[0]:
                event = median_cost(*place, year.events["incident"].runs[-1])
                first_year = median_cost(*place, "--period", str(number))
        decade = median_cost(*place, "--period", f"{YEARS[0]}-01-01..{YEARS[-1]}-12-31")
        return compare(event, first_year, decade)


if __name__ == "__main__":
    show("A period", measure())
