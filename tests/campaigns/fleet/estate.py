"""A lab in which many HSMs are lost, with a plan for each and a stage for the workers."""

import json
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from support.brokers import RabbitMQ, Redis
from support.postgres_server import running

from campaigns.faults.judge import ONCE
from campaigns.faults.stage import MEMORY
from campaigns.fleet.stage import Stage, stage
from drengine.lab import commands
from drengine.lab.spec import EstateSpec
from drengine.runs.status.result import result_from_evidence
from drengine.runs.status.view import read_run

BROKERS = {"rabbitmq": RabbitMQ, "redis": Redis}
SPEED = 20.0
SWITCH = "sql.protector.set"


class Lost(NamedTuple):
    """The stage, and by the name of each new HSM the plan that makes it."""

    fleet: Stage
    plans: Mapping[str, Path]
    planning_seconds: float

    def wrong(self) -> list[str]:
        """Return what is wrong afterwards, by the evidence and the lab's log of calls."""
        store = self.fleet.store
        wrong = []
        for row in store.runs():
            if row.status != "finished":
                wrong.append(f"{row.run} is {row.status}")
            elif "/" not in row.run:
                verdict = result_from_evidence(store, read_run(store, row.run)).verdict
                wrong += [] if verdict.startswith("recovered") else [f"{row.run}: {verdict}"]
        instances = [each["name"] for each in self.fleet.lab["instances"]]
        for effect, names in {**dict.fromkeys(ONCE, self.plans), SWITCH: instances}.items():
            counts: Counter[str] = self.fleet.effects(effect)
            print(f"{effect:20} {sum(counts.values())} times for {len(names)}", flush=True)
            wrong += [f"{effect} of {name}: {counts[name]}" for name in names if counts[name] != 1]
        return wrong


@contextmanager
def lost(estate: EstateSpec, broker: str, settings: Mapping[str, Any]) -> Iterator[Lost]:
    """Build a lab, lose all its HSMs, and plan their recovery."""
    with ExitStack() as ends:
        folder = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="fleet-", dir=MEMORY)))
        home = folder / "lab"
        settings = {"hsm_quota": estate.hsms + 1, **settings}
        commands.up(home, estate=estate, speed=1.0, settings=settings, ends_with_caller=True)
        ends.callback(commands.down, home)
        on_disk = running(tempfile.gettempdir())
        servers = ends.enter_context(on_disk).url, ends.enter_context(BROKERS[broker](folder / "b"))
        fleet = ends.enter_context(stage(home, folder, *servers))
        sources = [part.source_hsm for part in (estate, *estate.others)]
        for source in sources:
            commands.disaster(home, "hsm-purged", source)
        commands.set_clock(home, speed=SPEED)  # a plan reads each instance, within Azure's budget
        began = time.monotonic()
        with ThreadPoolExecutor(2) as two:
            plans = dict(two.map(lambda source: _plan(fleet, source), sources))
        yield Lost(fleet, plans, time.monotonic() - began)


def _plan(fleet: Stage, source: str) -> tuple[str, Path]:
    lab, target = fleet.lab, source.replace("--hsm", "--new")
    storage = lab["storage"]
    inputs = {
        "source_hsm": source,
        "target_hsm": target,
        "resource_group": lab["resource_group"],
        "location": "northeurope",
        "sd_file": lab["security_domain"]["file"],
        "container_url": f"https://{storage['account']}.blob.core.windows.net/{storage['container']}",
        "storage_identity": lab["identity"]["id"],
        "parallel": 25,
        "soak": "1m",
    }
    file, plan = fleet.folder / f"{target}.inputs.json", fleet.folder / f"{target}.json"
    file.write_text(json.dumps(inputs))
    fleet.do("plan", "mhsm-full-recovery", "--class", "drill", "--inputs", file, "--out", plan)
    return target, plan
