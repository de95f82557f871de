"""Time a rebuild by `az` and by drengine at Azure's recorded durations; takes about 30 minutes.

Each recovery has its own lab, with default settings and the real clock. They run at the same time,
because they mostly wait. The time ends when the lab has switched the last protector.

- The limit is Azure's unavoidable operations in a row: creation, upload, pre-restore backup,
  restore, one link for each key version, and the two switches of a failover group.
- `az` runs the ten commands of Microsoft's disaster recovery page. Then it links every version and
  switches, one group after another. With equal groups only the first is played, and its time
  counts for each; playing all would take more than an hour.
- drengine runs a plan of the shipped runbook, with the `parallel` that `recover` proposes. Its
  people answer at once. It also runs Azure's pre-restore check, and verifies keys and roles.
- In an incident, `recover` sets `create_early` to false if the approver is at its terminal. With
  an approver elsewhere, it creates the HSM before the first approval, and enables purge protection
  afterwards. That update is pure loss if people answer at once, so it has a figure of its own.
- One rebuild has Resource Manager show the activation four minutes late. The limit stays the same.

`side-drengine` plays only drengine with three instances, with and without that lag: 17 minutes.
"""

import json
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final, NamedTuple

from ceremony_bench import az_command
from reporting import Figure, show
from support import launcher

from drengine.common.ids import run_id_of
from drengine.drills.people import PlayedPeople, create_cast
from drengine.engine.journal.sqlite import SqliteStore
from drengine.lab import commands
from drengine.lab.settings import Settings
from drengine.lab.spec import EstateSpec, GroupSpec, InstanceSpec, KeySpec
from drengine.recover.planner.plan_request import MAX_PROPOSED_PARALLEL
from drengine.runs.status.view import RunFollower

TARGET: Final = "contoso--hsm-new"
ROOT: Final = Path(__file__).parents[2]
DRENGINE: Final = launcher.real_command()
LOOK_SECONDS: Final = 0.1
LONGEST_SECONDS: Final = 3600.0
LAG_SECONDS: Final = 240
SWITCH: Final = "sql.protector.set"

SMALL: Final = EstateSpec()
LARGE: Final = EstateSpec(
    keys=(KeySpec("tde", versions=30),),
    standalone=(),
    groups=tuple(
        GroupSpec(
            name=f"fog-{number}",
            primary=InstanceSpec(f"sqlmi-{number}a", "westeurope", ("orders",), "tde"),
            secondary_name=f"sqlmi-{number}b",
            secondary_location="northeurope",
        )
        for number in range(6)
    ),
)


def limit_seconds(spec: EstateSpec) -> float:
    """Return how long Azure's unavoidable operations take in a row."""
    azure = Settings()
    keys_restored = azure.create_hsm + azure.sd_upload + azure.backup + azure.restore
    versions = max(key.versions for key in spec.keys)
    return keys_restored + versions * azure.mi_key + 2 * azure.mi_protector


class Twin:
    """One estate whose HSM is lost, ready to be recovered.

    Parameters:
        folder: holds the lab and every file of the recovery.
    """

    def __init__(self, folder: Path, spec: EstateSpec, lag_seconds: int = 0) -> None:
        self.folder = folder
        self.home = folder / "lab"
        self.spec = spec
        self.lab = commands.up(
            self.home, estate=spec, speed=1.0, settings={"activation_lag": lag_seconds}
        )
        self.environment = {**commands.env(self.home), "PYTHONPATH": str(ROOT), "COLUMNS": "200"}
        storage = self.lab["storage"]
        account, container = storage["account"], storage["container"]
        self.container_url = f"https://{account}.blob.core.windows.net/{container}"
        self.inventory = folder / "inventory.json"
        source, domain = self.lab["source_hsm"]["name"], self.lab["security_domain"]["file"]
        wanted = ["inventory", "--hsm", source, "--out", self.inventory, "--sd-file", domain]
        self.do([*DRENGINE, *wanted, "--container-url", self.container_url])
        commands.disaster(self.home, "purge")

    def do(self, command: list[Any]) -> str:
        """Run a command as a client of the lab; return what it printed."""
        words = [str(word) for word in command]
        done = subprocess.run(
            words,
            env=self.environment,
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise SystemExit(f"{words} ended with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout.strip()

    def seconds_until_switched(self, began: float, instances: int) -> float:
        """Return the seconds from `began` until the lab had switched that many protectors."""
        switches = [row for row in commands.log(self.home) if row["effect"] == SWITCH]
        if len(switches) != instances:
            raise SystemExit(f"{len(switches)} switches were sent for {instances} instances")
        return float(switches[-1]["wall_ms"]) / 1000 + Settings().mi_protector - began


@contextmanager
def twin(spec: EstateSpec = SMALL, lag_seconds: int = 0) -> Iterator[Twin]:
    """Give an estate that is taken down afterwards."""
    folder = Path(tempfile.mkdtemp(prefix="side-by-side-"))
    try:
        yield Twin(folder, spec, lag_seconds)
    finally:
        if (folder / "lab" / "identity.json").exists():
            commands.down(folder / "lab")
        shutil.rmtree(folder, ignore_errors=True)


class ByAz:
    """The commands of the page and of each instance, one process after the other."""

    def __init__(self, estate: Twin, az: Path) -> None:
        self._estate = estate
        self._az = str(az)
        inventory = json.loads(estate.inventory.read_bytes())
        self._instances = {instance["name"]: instance for instance in inventory["instances"]}

    def az(self, line: str, *more: str) -> str:
        return self._estate.do([self._az, *line.split(), *more, "-o", "tsv"])

    def restore_keys(self) -> None:
        """Carry out the procedure for the HSM."""
        self._security_domain()
        self._backup_and_restore()

    def _security_domain(self) -> None:
        lab, folder = self._estate.lab, self._estate.folder
        domain = lab["security_domain"]
        exchange, blob = folder / "exchange.cer", folder / "restore_blob.json"
        self.az(
            f"keyvault create --hsm-name {TARGET} -g {lab['resource_group']}"
            f" -l {lab['failover_groups'][0]['locations'][1]} --retention-days 90"
            f" --administrators {lab['object_id']} --enable-purge-protection true"
        )
        verb = "keyvault security-domain"
        self.az(f"{verb} init-recovery --hsm-name {TARGET} --sd-exchange-key {exchange}")
        self.az(
            f"{verb} restore-blob --sd-exchange-key {exchange} --sd-file {domain['file']}"
            f" --sd-file-restore-blob {blob} --sd-wrapping-keys",
            *domain["keys"][: domain["required"]],
        )
        self.az(f"{verb} upload --hsm-name {TARGET} --sd-file {blob} --restore-blob")

    def _backup_and_restore(self) -> None:
        storage = self._estate.lab["storage"]
        account, container = storage["account"], storage["container"]
        key = self.az(f"storage account keys list --query [0].value --account-name {account}")
        self.az(
            f"storage container create --account-name {account} --name {container} --account-key",
            key,
        )
        until = f"{datetime.now(UTC) + timedelta(minutes=500):%Y-%m-%dT%H:%MZ}"
        signing = (
            f"storage container generate-sas -n {container} --account-name {account}"
            f" --expiry {until} --permissions {{}} --account-key"
        )
        place = (
            f"--hsm-name {TARGET} --storage-account-name {account}"
            f" --blob-container-name {container}"
        )
        token = "--storage-container-SAS-token"
        writing = self.az(signing.format("crdw"), key)
        self.az(f"keyvault backup start {place} {token}", writing)
        reading = self.az(signing.format("rl"), key)
        folder = self._estate.lab["backup"]["folder"]
        self.az(f"keyvault restore start {place} --backup-folder {folder} {token}", reading)

    def switch(self, *names: str) -> None:
        """Link every key version to these instances, then switch them in the given order."""
        group = self._estate.lab["resource_group"]
        for name in names:
            for key in self._instances[name]["keys"]:
                if key["uri"]:
                    self.az(f"sql mi key create -g {group} --mi {name} -k", self._on_target(key))
        for name in names:
            protector = self._on_target(self._instances[name]["protector"])
            self.az(f"sql mi tde-key set -g {group} --mi {name} -t AzureKeyVault -k", protector)

    def _on_target(self, key: dict[str, str]) -> str:
        return key["uri"].replace(f"//{self._estate.spec.source_hsm}.", f"//{TARGET}.")


class ByDrengine:
    """The run of a plan; making the plan is not part of it, as reading the page is not."""

    def __init__(self, estate: Twin, run_class: str = "drill", *, is_early: bool = False) -> None:
        self._estate = estate
        self._is_early = is_early
        self._is_drill = run_class == "drill"
        self._trust = estate.folder / "trust"
        # An incident accepts no simulated approver's key, so its approvals are unsigned.
        self._cast = create_cast(self._trust) if self._is_drill else None
        self._plan = estate.folder / "plan.json"
        inputs = estate.folder / "inputs.json"
        inputs.write_text(json.dumps(self._inputs()), encoding="utf-8")
        wanted = ["plan", "mhsm-full-recovery", "--class", run_class, "--inputs", inputs]
        estate.do([*DRENGINE, *wanted, "--out", self._plan])
        self.run = run_id_of(str(json.loads(self._plan.read_bytes())["digest"]))

    def _inputs(self) -> dict[str, Any]:
        lab = self._estate.lab
        return {
            "source_hsm": lab["source_hsm"]["name"],
            "target_hsm": TARGET,
            "resource_group": lab["resource_group"],
            "location": lab["failover_groups"][0]["locations"][1],
            "inventory": str(self._estate.inventory),
            "sd_file": lab["security_domain"]["file"],
            "container_url": self._estate.container_url,
            "storage_identity": lab["identity"]["id"],
            # az looks once, if at all; a soak is a wait that the person chooses.
            "soak": "0s",
            "create_early": self._is_early,
            "parallel": MAX_PROPOSED_PARALLEL,
        }

    def recover(self) -> None:
        """Run the plan and play its people until the process has ended."""
        with self._running() as (running, step):
            until = time.monotonic() + LONGEST_SECONDS
            while running.poll() is None and time.monotonic() < until:
                step()
            running.terminate()
        if running.returncode:
            said = (self._estate.folder / "run.log").read_text()
            raise SystemExit(f"drengine run ended with {running.returncode}: {said}")

    def killed_after(self, effect: str) -> None:
        """Run the plan until the lab has accepted an effect; then end the process at once."""
        home = self._estate.home
        with self._running() as (running, step):
            while running.poll() is None:
                if any(seen.split()[0] == effect for seen in commands.effects(home)):
                    running.kill()
                    return
                step()
        raise SystemExit(f"the run ended with {running.returncode} before {effect}")

    @contextmanager
    def _running(self) -> Iterator[tuple[subprocess.Popen[bytes], Callable[[], None]]]:
        """Give the process of the run, and what plays its people once."""
        estate = self._estate
        words = ["run", str(self._plan), "--wait", "--no-copy"]
        if self._cast:
            words += ["--approvers", str(self._trust)]
        with (
            (estate.folder / "run.log").open("wb") as log,
            SqliteStore(estate.home / "drengine") as store,
            closing(
                PlayedPeople(
                    store, estate.lab, estate.environment, estate.folder, self._cast, self._is_drill
                )
            ) as people,
            subprocess.Popen(
                [*DRENGINE, *words], env=estate.environment, stdout=log, stderr=subprocess.STDOUT
            ) as running,
        ):
            follower = RunFollower(store, self.run)

            def step() -> None:
                follower.advance()
                people.answer(follower.view)
                time.sleep(LOOK_SECONDS)

            yield running, step


class AzSeconds(NamedTuple):
    """When `az` had switched the instances that were played, and when it would have all."""

    played: float
    total: float


def time_az(spec: EstateSpec, az: Path) -> AzSeconds:
    """Return the seconds until `az` has switched the last protector."""
    with twin(spec) as estate:
        script = ByAz(estate, az)
        began = time.time()
        script.restore_keys()
        group, *equal_groups = spec.groups
        group_began = time.time()
        script.switch(group.secondary_name, group.primary.name)
        group_seconds = time.time() - group_began
        for instance in spec.standalone:
            script.switch(instance.name)
        played = estate.seconds_until_switched(began, 2 + len(spec.standalone))
        return AzSeconds(played, played + len(equal_groups) * group_seconds)


def time_drengine(
    spec: EstateSpec, run_class: str, lag_seconds: int = 0, *, is_early: bool = False
) -> float:
    """Return the seconds until drengine has switched the last protector."""
    with twin(spec, lag_seconds) as estate:
        recovery = ByDrengine(estate, run_class, is_early=is_early)
        began = time.time()
        recovery.recover()
        return estate.seconds_until_switched(began, len(spec.instances))


def measure_drengine() -> list[Figure]:
    """Measure drengine with three instances, without and with the activation lag."""
    with ProcessPoolExecutor(max_workers=2) as pool:
        prompt = pool.submit(time_drengine, SMALL, "drill")
        lagging = pool.submit(time_drengine, SMALL, "drill", LAG_SECONDS)
    limit = limit_seconds(SMALL)
    return [
        Figure("3 instances: limit", limit, "s"),
        Figure("3 instances: drengine", prompt.result(), "s"),
        Figure("3 instances: drengine over limit", prompt.result() / limit, at_most=1.07),
        Figure("activation lag: drengine", lagging.result(), "s"),
        Figure("activation lag: drengine over limit", lagging.result() / limit, at_most=1.07),
    ]


def measure() -> list[Figure]:
    """Measure both estates; nothing where azure-cli is not installed."""
    az = az_command()
    if az is None:
        return []
    with ProcessPoolExecutor(max_workers=6) as pool:
        small_az = pool.submit(time_az, SMALL, az)
        small = pool.submit(measure_drengine)
        incident = pool.submit(time_drengine, SMALL, "incident")
        early = pool.submit(time_drengine, SMALL, "incident", is_early=True)
        large_az = pool.submit(time_az, LARGE, az)
        large = pool.submit(time_drengine, LARGE, "drill")
    large_limit = limit_seconds(LARGE)
    return [
        *small.result(),
        Figure("3 instances: az", small_az.result().total, "s"),
        Figure("3 instances: drengine, in an incident", incident.result(), "s"),
        Figure(
            "3 instances: incident over az",
            incident.result() / small_az.result().total,
            at_most=0.9,
        ),
        Figure("3 instances: incident with an early HSM", early.result(), "s"),
        Figure("12 instances: limit", large_limit, "s"),
        Figure("12 instances: az, extrapolated", large_az.result().total, "s"),
        Figure("12 instances: az, first group", large_az.result().played, "s"),
        Figure("12 instances: drengine", large.result(), "s"),
        Figure("12 instances: drengine over limit", large.result() / large_limit, at_most=1.1),
        Figure(
            "12 instances: drengine over az", large.result() / large_az.result().total, at_most=0.5
        ),
    ]


if __name__ == "__main__":
    show("Side by side", measure())
