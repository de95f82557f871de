"""No single failing source hides an outage from the scan's alarm or the probe.

Each case is an outage, a source, its failure and a watcher, after one healthy run. CI plays a
seeded sample, and `make test-long` plays all.
"""

import json
import random
import shutil
import time
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import product
from threading import Thread
from typing import NamedTuple

import pytest
from support.checked_estate import checked_estate
from support.daily_job import HSM
from support.kits import signer
from support.webhook import SECRET

from drengine.kit.inventories import put_inventory
from drengine.lab import commands
from drengine.lab.spec import (
    ConsumerSpec,
    EstateSpec,
    GroupSpec,
    InstanceSpec,
    KeySpec,
    SubscriptionSpec,
    VaultSpec,
)

pytestmark = pytest.mark.slow

WEST, NORTH, FAR = "westeurope", "northeurope", "swedencentral"
ESTATE = EstateSpec(
    keys=(KeySpec("tde"), KeySpec("app")),
    subscriptions=(SubscriptionSpec("far"),),
    vaults=(
        VaultSpec("kv--ne", NORTH, (KeySpec("fog"),), uses_roles=True),
        VaultSpec("kv--we", WEST, copy_of="kv--ne", uses_roles=True),
        VaultSpec("kv--files", WEST, (KeySpec("files"),)),
    ),
    groups=(
        GroupSpec(
            "fog", InstanceSpec("mi-ne", NORTH, ("sales",), "fog", vault="kv--ne"), "mi-we", WEST
        ),
    ),
    standalone=(
        InstanceSpec("mi-a", WEST, ("orders",), "tde"),
        InstanceSpec("mi-far", FAR, ("hr",), "app", subscription="far"),
    ),
    sql_servers=(InstanceSpec("sql-a", WEST, ("shop",), "app"),),
    postgres_servers=(ConsumerSpec("pg-a", WEST, "app"),),
    storage_accounts=(ConsumerSpec("files", WEST, "files", vault="kv--files"),),
)
CONSUMERS = 7
ALARM, PROBE = "alarm", "probe"
WITH_MI_FAR = ("subscription", "region")


class Outage(NamedTuple):
    """A disaster of the lab, how long ago it was, and the end of the key of its incident.

    Attributes:
        needs: the sources without which no read can prove it.
    """

    disaster: str
    target: str
    incident: str
    minutes: int = 1
    needs: tuple[str, ...] = ()


NO_KEY = f"hsm/{HSM}/no-key"
OUTAGES = {
    "none": Outage("", "", ""),
    "key-disabled": Outage("key-disabled", "tde", NO_KEY, minutes=12),
    "key-deleted": Outage("key-deleted", "tde", NO_KEY),
    "role-removed": Outage("access-revoked", "mi-a", NO_KEY),
    "server-inaccessible": Outage("access-revoked", "sql-a", NO_KEY, minutes=12),
    "postgres-inaccessible": Outage("identity-deleted", "pg-a", NO_KEY, minutes=70),
    "far-identity-deleted": Outage("identity-deleted", "mi-far", NO_KEY, needs=WITH_MI_FAR),
    "hsm-deleted": Outage("hsm-deleted", HSM, NO_KEY),
    "hsm-purged": Outage("hsm-purged", HSM, NO_KEY),
    "vault-key-disabled": Outage("key-disabled", "kv--files:files", "vault/kv--files/no-key"),
    "vault-deleted": Outage(
        "vault-deleted", "kv--files", "vault/kv--files/no-key", needs=("deleted-vaults",)
    ),
    "vault-silent": Outage("vault-outage", "kv--files", "vault/kv--files/silent-store"),
    "primary-lost": Outage(
        "region-lost", f"{NORTH}:sql", "group/fog/no-primary", needs=("groups",)
    ),
}
SOURCES = {
    "graph": ".*/Microsoft.ResourceGraph/resources",
    "subscriptions": "/subscriptions",
    "permissions": ".*/permissions",
    "instances": ".*/managedInstances",
    "servers": ".*/servers",
    "accounts": ".*/storageAccounts",
    "disk-sets": ".*/diskEncryptionSets",
    "groups": ".*/instanceFailoverGroups",
    "hsms": ".*/managedHSMs",
    "deleted-hsms": ".*/deletedManagedHSMs",
    "vaults": "/subscriptions/[^/]+/resources",
    "deleted-vaults": ".*/deletedVaults",
    "subscription": "/subscriptions/{far}(/.*)?",
    "region": f".*/(mi-far|locations/{FAR})(/.*)?",
    "activity-log": ".*/eventtypes/management/values",
}
FAILURES = {
    "403": {"name": "forbidden"},
    "429-provider": {"name": "throttled", "retry_after": "30"},
    "429-action": {"name": "throttled-action"},
    "429-tenant": {"name": "throttled-tenant", "retry_after": "60"},
    "429-subscription": {"name": "throttled-subscription"},
    "429-graph": {"name": "throttled-graph"},
    "5xx": {"name": "gateway-timeout"},
    "hanging": {"kind": "withhold", "seconds": 90},
}
WAITED_FOR = ("429-subscription", "429-graph", "hanging")


def list_cases():
    """Return every case. The sample has three outages, and only one failure that is waited for."""
    chance = random.Random(1)
    quick = [row for row in product(SOURCES, FAILURES) if row[1] not in WAITED_FOR]
    sample = {("key-disabled", "graph", "429-graph")}
    for outage in ("key-disabled", *chance.sample(sorted(OUTAGES), 2)):
        sample |= {(outage, *row) for row in chance.sample(quick, 2)}
    return [
        pytest.param(*case, watcher, marks=() if case in sample else pytest.mark.long)
        for case in product(OUTAGES, SOURCES, FAILURES)
        for watcher in (ALARM, PROBE)
        # The probe watches only its HSM.
        if watcher == ALARM or OUTAGES[case[0]].incident in ("", NO_KEY)
    ]


@dataclass
class Run:
    """What a watcher has sent. `alarms` has each incident's key, and the seconds until it came."""

    began: float = field(default_factory=time.monotonic)
    code: int = 0
    screen: str = ""
    alarms: dict[str, float] = field(default_factory=dict)
    unknown: int = 0
    heartbeats: int = 0


class Watchers:
    """Both jobs on one machine, with a receiver of their messages and heartbeats."""

    def __init__(self, estate, folder):
        self.estate, self.folder, self.last = estate, folder, Run()
        watchers = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                run = watchers.last
                run.unknown += event["type"].endswith(".unknown")
                if event["type"].endswith(".unusable"):
                    run.alarms.setdefault(event["data"]["incident"], time.monotonic() - run.began)
                self.send_response(200)
                self.end_headers()

            def do_GET(self):
                watchers.last.heartbeats += 1
                self.send_response(200)
                self.end_headers()

            def log_message(self, *_):
                pass

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        Thread(target=self.server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{self.server.server_port}/"
        addresses = [{"webhook": url, "secret": f"file:{folder}/secret"}]
        for name, text in {"secret": SECRET, "beat": url, "to": json.dumps(addresses)}.items():
            (folder / name).touch(0o600)
            (folder / name).write_text(text)
        estate.kit.sign_config(notify=addresses)

    def run(self, watcher):
        scan = ("scan", "--notify", self.folder / "to", "--fail-on", "outage")
        words = scan if watcher == ALARM else ("check", "--probe")
        self.last = run = Run()
        beat = f"file:{self.folder}/beat"
        run.code, run.screen = self.estate.machine.run(*words, "--heartbeat", beat)
        return run

    def save_state(self):
        shutil.copytree(self.estate.home.folder, self.folder / "healthy")

    def restore_state(self):
        self.estate.wipe()
        shutil.copytree(self.folder / "healthy", self.estate.home.folder)


@contextmanager
def watched_lab(start_lab, folder):
    with (
        contextmanager(start_lab)(estate=ESTATE, speed=0, settings={"graph_lag": 0}) as lab,
        checked_estate(lab.home, lab.status, folder) as estate,
    ):
        watchers = Watchers(estate, folder)
        with watchers.server:
            estate.machine.do("inventory", "--hsm", HSM, "--out", folder / "inventory.json")
            with estate.kit.open() as kit:
                put_inventory(kit, HSM, (folder / "inventory.json").read_bytes(), signer("job"))
                kit.flush()
            commands.set_clock(lab.home, advance_seconds=3600)
            yield lab, watchers
            watchers.server.shutdown()


@pytest.fixture(scope="module")
def struck(request, start_lab, tmp_path_factory):
    """An outage, in a lab whose watchers have had one healthy run."""
    outage = OUTAGES[request.param]
    with watched_lab(start_lab, tmp_path_factory.mktemp("watchers")) as (lab, watchers):
        for run in map(watchers.run, (ALARM, PROBE)):
            assert (run.code, run.alarms, run.heartbeats) == (0, {}, 1), run.screen
        watchers.save_state()
        if outage.disaster:
            commands.disaster(lab.home, outage.disaster, outage.target)
        commands.set_clock(lab.home, advance_seconds=60 * outage.minutes)
        lab.wait_for_due_jobs()
        yield outage, lab, watchers


@pytest.mark.parametrize(
    ("struck", "source", "failure", "watcher"), list_cases(), indirect=["struck"], scope="module"
)
def test_an_outage_gets_its_alarm_in_a_minute_or_else_the_watcher_says_that_it_cannot_tell(
    struck, source, failure, watcher
):
    outage, lab, watchers = struck
    far = next(row["id"] for row in lab.status["instances"] if row["id"].endswith("/mi-far"))
    path = SOURCES[source].replace("{far}", far.split("/")[2])
    commands.clear_faults(lab.home)
    commands.add_fault(lab.home, host="management.*", path=path, count=0, **FAILURES[failure])
    watchers.restore_state()

    run = watchers.run(watcher)

    if outage.incident and source not in outage.needs:
        ending = outage.incident if watcher == ALARM else ""
        seconds = [at for key, at in run.alarms.items() if key.endswith(ending)]
        assert (run.code, len(seconds), len(run.alarms)) == (10, 1, 1), run.screen
        assert seconds[0] < 60
    elif outage.incident or source in WITH_MI_FAR:
        assert (run.code, run.alarms, run.heartbeats) == (12, {}, 0), run.screen
        assert run.unknown == 1 or watcher == PROBE  # which waits for further probes
    else:
        assert run.alarms == {}, run.screen


def test_on_a_healthy_day_the_alarm_reads_each_known_consumer_at_most_once_more(
    start_lab, tmp_path
):
    with watched_lab(start_lab, tmp_path) as (lab, watchers):
        counts = []
        for _ in range(2):
            before = lab.last_seq()
            assert watchers.run(ALARM).code == 0, watchers.last.screen
            calls = commands.log(lab.home, before)
            paths = [row["path"] for row in calls if row["host"].startswith("management.")]
            counts.append(sum(not path.endswith("/encryptionScopes") for path in paths))
    without_memory, with_memory = counts
    assert with_memory <= without_memory + CONSUMERS
