"""`check` and `status` after 1,000 daily checks, beside the same after ten.

One real check in a lab is repeated, a day earlier each time: its journal, plan and inventory in the
home, and its signed records and objects in the kit and in the home's copy of it. The lab's backup
container doesn't grow. The processor time of a probe is compared with that of a check, too.
"""

import resource
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from reporting import Figure, show
from support import launcher
from support.checked_estate import Estate, checked_estate
from support.kits import signer

from drengine.common.canonical_json import sha256_hex
from drengine.common.ids import RunId
from drengine.common.times import DAY_MS
from drengine.engine.state.records import Draft
from drengine.kit.format.records import sign_record
from drengine.lab import commands

ROUNDS = 5


def add_history(estate: Estate, days: int) -> None:
    found = estate.check()
    with estate.home.open() as store, estate.kit.open("runner") as kit:
        records, plan = list(store.read(found["run"])), store.get_document(found["run"], "plan")
        folders = ("checks", f"inventories/{found['hsm']}")
        newest = {folder: next(kit.records(folder, by_job=True)) for folder in folders}
        for day in range(1, days):
            run, ago_ms, files = RunId(f"r-{day:012x}"), day * DAY_MS, {}
            first, *rest = (Draft(r.type, r.actor, r.body, r.at_ms - ago_ms, 0) for r in records)
            store.put_document(run, "plan", plan)
            store.create(run, str(first.body["title"]), "routine", first)
            lease = store.acquire(run, estate.home.process_name())
            store.append(lease, store.head(run), rest)
            store.set_status(lease, "finished", None)
            store.release(lease)
            for folder, record in newest.items():
                body = dict(record.body)
                for key in body.keys() - {"offline"}:
                    data = (kit.get_object(body[key]) or b"") + b" " * day
                    body[key] = store.put_object(data) if key == "sha256" else sha256_hex(data)
                    files[f"objects/{body[key]}"] = data
                name, data = sign_record(kit.id, folder, body, record.at_ms - ago_ms, signer("job"))
                files[name] = data
            for name, data in files.items():
                for root in (estate.kit.root, kit.local.files.root):
                    (root / name).write_bytes(data)


def seconds(estate: Estate, *words: str) -> float:
    began, command = time.perf_counter(), launcher.real_command(*words)
    done = subprocess.run(command, env=estate.environment, capture_output=True, check=False)
    if done.returncode not in (0, 10) or b"stopped" in done.stderr:
        raise SystemExit(done.stderr.decode())
    return time.perf_counter() - began


def compare(few: Estate, many: Estate, name: str) -> list[Figure]:
    pairs = [(seconds(few, name), seconds(many, name)) for _ in range(ROUNDS)]
    return [
        Figure(f"{name} after 10", statistics.median(a for a, _ in pairs), "s"),
        Figure(f"{name} after 1,000", statistics.median(b for _, b in pairs), "s"),
        Figure(f"{name}, ratio", statistics.median(b / a for a, b in pairs), at_most=2),
    ]


def processor_seconds(estate: Estate, *words: str) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds(estate, *words)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def compare_probe(estate: Estate, lab: Path) -> list[Figure]:
    """Compare a check with the mean of ten probes a minute apart, of which one reads the kit."""
    check = statistics.median(processor_seconds(estate, "check") for _ in range(3))
    probes = []
    for _ in range(10):
        commands.set_clock(lab, speed=0, advance_seconds=60)
        probes.append(processor_seconds(estate, "check", "--probe"))
    probe = statistics.mean(probes)
    return [
        Figure("processor time of a check", check, "s"),
        Figure("processor time of a probe", probe, "s"),
        Figure("probe, ratio", probe / check, at_most=0.2),
    ]


def measure() -> list[Figure]:
    with tempfile.TemporaryDirectory(prefix="bench-checks-") as name:
        lab = Path(name) / "lab"
        status = commands.up(lab, fast=True)
        try:
            with (
                checked_estate(lab, status, Path(name) / "few") as few,
                checked_estate(lab, status, Path(name) / "many") as many,
            ):
                add_history(few, 10)
                add_history(many, 1000)
                figures = [*compare(few, many, "status"), *compare(few, many, "check")]
                return [*figures, *compare_probe(few, lab)]
        finally:
            commands.down(lab)


if __name__ == "__main__":
    show("Daily checks", measure())
