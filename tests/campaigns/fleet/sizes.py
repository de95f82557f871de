"""`make fleet-sizes`: 3 workers recover 1, 4 and 40 HSMs with 50 instances each."""

import argparse
import sys
import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import psutil
import psycopg
from support import launcher

from campaigns.fleet.estate import SPEED, Lost, lost
from campaigns.fleet.stage import Stage
from drengine.azure.rate_limits import PER_SECOND
from drengine.lab import commands
from drengine.lab.spec import scaled_estate

WORKERS, SLOTS = 3, 4
CATCHING_UP_SPEED, LATE_SECONDS = 2.0, 30.0
# One process plays all instances: their own checks of keys would take most of its time.
SETTINGS = {"arm_budgets": True, "check_cycle": 7 * 86_400}
HEAD = """\
| HSMs | instances | makespan | by the lab's clock | by Azure's budget | workers' CPU | lab's CPU | machine busy | memory a run | requests | records | database writes a second | database |
|---|---|---|---|---|---|---|---|---|---|---|---|---|"""


class Watch:
    """What the workers' processes use."""

    def __init__(self, fleet: Stage) -> None:
        self._workers = [psutil.Process(each.process.pid) for each in fleet.workers]
        self.cpu: dict[int, float] = {}
        self.most_mb = 0.0
        self._lab = psutil.Process(fleet.lab["pid"])
        self._lab_before = sum(self._lab.cpu_times()[:2])
        psutil.cpu_percent()  # starts its measurement

    def lab_cpu(self) -> float:
        return sum(self._lab.cpu_times()[:2]) - self._lab_before

    def look(self) -> None:
        for worker in self._workers:
            for process in (worker, *worker.children()):
                with suppress(psutil.NoSuchProcess):
                    self.cpu[process.pid] = sum(process.cpu_times()[:2])
                    self.most_mb = max(self.most_mb, process.memory_info().rss / 2**20)


def ask(fleet: Stage, sql: str) -> int:
    with psycopg.connect(fleet.env["DRENGINE_DATABASE"]) as db:
        return int(db.execute(sql.encode()).fetchone()[0])


def written(fleet: Stage) -> int:
    """Count the commits that wrote something durable or not: each takes a transaction's number."""
    return ask(fleet, "SELECT pg_snapshot_xmax(pg_current_snapshot())::text")


def planning(estate: Lost) -> str:
    """Return what all plans needed, and the kinds of request that they sent most often."""
    fleet = estate.fleet
    sent = Counter(
        call["path"].rpartition("/")[2]
        for call in fleet.calls()
        if call["principal"] == fleet.lab["object_id"]
    )
    most = ", ".join(f"{name} {count:,}" for name, count in sent.most_common(5))
    return f"planned in {estate.planning_seconds:.0f} s with {sent.total():,} requests ({most})"


def recover(estate: Lost, top_speed: float) -> str:
    """Let workers recover all; return a row of the table."""
    fleet = estate.fleet
    before = max((call["seq"] for call in fleet.calls()), default=0)
    for number in range(WORKERS):
        fleet.start(f"worker-{number}", "--runs", str(SLOTS))
    fleet.do("fleet", "submit", *estate.plans.values())
    watch, began, writes = Watch(fleet), time.monotonic(), written(fleet)
    began_ms, speed, said = commands.status(fleet.home)["clock"]["now_ms"], 0.0, 0
    while left := [row for row in fleet.store.runs() if row.status != "finished"]:
        if stopped := [row.run for row in left if row.status == "stopped"]:
            raise SystemExit(fleet.do("status", stopped[0], code=None))
        is_late = commands.late_seconds(fleet.home) > LATE_SECONDS
        if speed != (speed := CATCHING_UP_SPEED if is_late else top_speed):
            commands.set_clock(fleet.home, speed=speed)
        fleet.answer_all()
        watch.look()
        if said != (said := int(time.monotonic() - began) // 60):
            cpu = f"CPU: workers {sum(watch.cpu.values()):.0f} s, lab {watch.lab_cpu():.0f} s"
            print(f"  {said} min: {len(left)} runs and child runs are open; {cpu}", flush=True)
        time.sleep(1)
    seconds, writes = time.monotonic() - began, written(fleet) - writes
    rows, busy = fleet.store.runs(), psutil.cpu_percent()
    lab_ms = commands.status(fleet.home)["clock"]["now_ms"] - began_ms
    sent = Counter(
        (call["host"], call["method"]) == ("management.azure.com", "GET")
        for call in fleet.calls()
        if call["seq"] > before and call["principal"] == fleet.lab["object_id"]
    )
    cells = (
        len(estate.plans),
        f"{len(fleet.lab['instances']):,}",
        f"{seconds / 60:.1f} min",
        f"{lab_ms / 60_000:.0f} min",
        f"{sent[True] / PER_SECOND / 60:.0f} min",
        f"{sum(watch.cpu.values()):,.0f} s",
        f"{watch.lab_cpu():,.0f} s",
        f"{busy:.0f}%",
        f"{watch.most_mb:.0f} MB",
        f"{sent.total():,}",
        f"{sum(row.head.seq + 1 for row in rows):,}",
        f"{writes / seconds:.0f}",
        f"{ask(fleet, 'SELECT pg_database_size(current_database())') / 2**20:.0f} MB",
    )
    return f"| {' | '.join(map(str, cells))} |"


def main() -> int:
    """Print the table; return 0 where nothing is wrong."""
    parser = argparse.ArgumentParser(prog="python -m campaigns.fleet.sizes", description=__doc__)
    parser.add_argument("--hsms", type=int, nargs="+", default=[1, 4, 40])
    parser.add_argument("--instances", type=int, default=50)
    parser.add_argument("--speed", type=float, default=SPEED, help="the lab's clock at most")
    parser.add_argument("--plan-only", action="store_true", help="measure only the planning")
    options = parser.parse_args()
    groups = (options.instances + 1) // 2
    one = scaled_estate(keys=groups, instances=options.instances, databases=2 * groups)
    one = replace(one, distinct_materials=1)  # quicker to build
    table, wrong = [HEAD], []
    for count in options.hsms:
        began = time.monotonic()
        with lost(replace(one, hsms=count), "rabbitmq", SETTINGS) as estate:
            estate.fleet.worker_program = launcher.real_command()  # their memory is measured
            built = time.monotonic() - began - estate.planning_seconds
            print(f"{count} HSMs: built in {built:.0f} s, {planning(estate)}", flush=True)
            if options.plan_only:
                continue
            table.append(recover(estate, options.speed))
            print("\n".join(table), flush=True)
            wrong += estate.wrong()
    if not options.plan_only:
        print("\n".join(wrong[:20]) or "nothing doubled, nothing lost")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
