"""How many minutes pass until the probe reports an accident, and what one probe costs.

The job has the roles that `check --schedule` prints, with or without the permission to validate.
The lab's clock advances a minute before each probe, and stands while it works. Each accident happens
right after a probe has read its instance, and a blocked network right after its validation.
The case `private` has private endpoints, and also runs `check --if-due` every second minute.
"""

import itertools
import math
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from lab.conftest import start_lab
from reporting import Figure, show
from support.checked_estate import checked_estate
from support.daily_job import HSM, as_job, printed_roles, put_local_role, rotate_first_instance
from support.kits import signer
from support.webhook import SECRET, Hook

from drengine.estate.hsm.roles import CRYPTO_USER
from drengine.kit.inventories import put_inventory
from drengine.lab import commands
from drengine.lab.clock import LabHomeClock
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec, SubscriptionSpec

KEYS = 32
PATIENCE_MINUTES = 25
CASES = {"small": (32, True), "reader": (32, False), "large": (300, True)}
"""The number of instances, and whether the job may validate."""


class Probes:
    """One probe a minute, and the requests and real seconds of each."""

    def __init__(self, lab, job, hook):
        self.lab, self.job, self.hook = lab, job, hook
        self.requests, self.seconds, self.harmed = [], [], set()
        self._seq = lab.last_seq()

    def run(self):
        commands.set_clock(self.lab.home, advance_seconds=60)
        self.lab.wait_for_due_jobs()
        self.hook.taken.clear()
        started = time.monotonic()
        self.job.machine.run("check", "--probe")
        self.seconds.append(time.monotonic() - started)
        calls = commands.log(self.lab.home, self._seq)
        self._seq = calls[-1]["seq"]
        own = [call for call in calls if call["principal"] == self.job.machine.folder.name]
        self.requests.append([call["path"] for call in own if call["path"]])

    def harm(self, disaster, after="/inaccessibleManagedDatabases"):
        """Harm an instance that the last probe has asked; return the minutes until its alarm."""
        asked = {path.split("/")[-2] for path in self.requests[-1] if after in path}
        name = min(asked - self.harmed)
        self.harmed.add(name)
        commands.disaster(self.lab.home, disaster, name)
        return self.wait_for(f"{name} lacked its key")

    def rotate(self):
        """Rotate a protector; return the minutes until the check that backs it up has ended.

        The timer starts as late as it can. The lab's clock runs in real time during the check.
        """
        rotate_first_instance(self.lab)
        clock = LabHomeClock(self.lab.home / "clock.json")
        rotated_ms = clock.now_ms()
        for _ in range(3):
            self.run()
        commands.set_clock(self.lab.home, speed=1)
        self.job.machine.run("check", "--if-due")
        commands.set_clock(self.lab.home, speed=0)
        minutes = (clock.now_ms() - rotated_ms) / 60_000
        _, said = self.job.machine.run("check", "--probe")
        self._seq = self.lab.last_seq() - 1
        return math.inf if "No backup" in said else minutes

    def wait_for(self, words):
        for minute in range(1, PATIENCE_MINUTES + 1):
            self.run()
            if words in str(self.hook.events):
                return minute
        return math.inf


@contextmanager
def probed_estate(count: int, may_validate: bool, **landing_zone) -> Iterator[Probes]:
    keys = (KeySpec("tde"), *(KeySpec(f"tde-{number}") for number in range(1, KEYS)))
    # The job's machine is in the hub of the second region.
    regions = itertools.cycle(["westeurope", "northeurope"] if landing_zone else ["westeurope"])
    instances = tuple(
        InstanceSpec(f"mi-{number:03}", next(regions), ("sales",), key.name)
        for number, key in zip(range(count), itertools.cycle(keys))
    )
    spec = EstateSpec(
        keys=keys, distinct_materials=1, groups=(), standalone=instances, **landing_zone
    )
    settings = {"sql_is_trusted_service": False} if landing_zone else {}
    with ExitStack() as stack:
        folder, hook = Path(stack.enter_context(tempfile.TemporaryDirectory())), Hook()
        stack.callback(stack.enter_context(hook.server).shutdown)
        lab = stack.enter_context(contextmanager(start_lab)(estate=spec, settings=settings))
        commands.set_clock(lab.home, speed=1)
        estate = stack.enter_context(checked_estate(lab.home, lab.status, folder))
        (secret := folder / "secret").touch(0o600)
        secret.write_text(SECRET)
        address = {"webhook": f"http://{hook.address}/", "secret": f"file:{secret}"}
        estate.kit.sign_config(notify=[address])
        estate.machine.do("inventory", "--hsm", HSM, "--out", folder / "inventory.json")
        with estate.kit.open() as kit:
            put_inventory(kit, HSM, (folder / "inventory.json").read_bytes(), signer("job"))
            kit.flush()
        roles = printed_roles(estate)
        job = stack.enter_context(as_job(lab, estate, *roles, may_validate=may_validate))
        commands.set_clock(lab.home, speed=0, advance_seconds=600)  # for the job's roles
        yield Probes(lab, job, hook)


def measure_private() -> list[Figure]:
    hubs = {"connectivity_subscription": "net", "dns_subscription": "net"}
    zone = {**hubs, "subscriptions": (SubscriptionSpec("net"),), "purge_protection": True}
    with probed_estate(KEYS, True, **zone) as probes:
        home = probes.lab.home
        probes.run()
        commands.set_clock(home, advance_seconds=600)  # the next probe validates
        outage = {"status": 503, "code": "ServiceUnavailable", "host": ".*managedhsm.*"}
        commands.add_fault(home, kind="status", who="all", count=0, **outage)
        probes.run()
        messages = len(probes.hook.events)
        commands.clear_faults(home)
        for _ in range(3):
            probes.run()
            messages += len(probes.hook.events)
        backup_minutes = probes.rotate()
        commands.disaster(home, "dns-record-deleted", "westeurope")
        dns_minutes = probes.wait_for("DNS record")
    return [
        Figure("private: messages for one minute of 503s", messages, at_most=0),
        Figure("private: new version until its backup", backup_minutes, "min", at_most=10),
        Figure("private: deleted DNS record", dns_minutes, "min", at_most=12),
    ]


def measure_case(case: str) -> list[Figure]:
    if case == "private":
        return measure_private()
    count, may_validate = CASES[case]
    with probed_estate(count, may_validate) as probes:
        probes.run()
        assert not probes.hook.events
        minutes = {"blocked network": probes.harm("network-cut", after="/validate")}
        minutes["removed role"] = probes.harm("access-revoked")
        definition = (
            f"Microsoft.KeyVault/providers/Microsoft.Authorization/roleDefinitions/{CRYPTO_USER}"
        )
        stranger = {"roleDefinitionId": definition, "principalId": str(uuid.uuid4())}
        put_local_role(probes.lab, "roleAssignments", uuid.uuid4(), stranger)
        minutes["role, beside a possible group"] = probes.harm("access-revoked")
        commands.disaster(probes.lab.home, "key-disabled", "tde-31")
        minutes["disabled key"] = probes.wait_for("is disabled")
        commands.disaster(probes.lab.home, "access-revoked")  # the most that a probe has to read
        for _ in range(2):
            probes.run()

    goals = {"removed role": 2, "disabled key": 2} if count <= KEYS else {}
    if case == "small":
        goals["blocked network"] = 12
    to_arm = [sum(path.startswith("/subscriptions") for path in paths) for paths in probes.requests]
    to_hsm = [len(paths) - arm for paths, arm in zip(probes.requests, to_arm, strict=True)]
    return [
        *(
            Figure(f"{case}: {name}", late, "min", goals.get(name))
            for name, late in minutes.items()
        ),
        Figure(f"{case}: routine requests to ARM", to_arm[1]),
        Figure(f"{case}: most requests to ARM", max(to_arm)),
        Figure(f"{case}: most requests to the HSM", max(to_hsm)),
        Figure(f"{case}: slowest probe", max(probes.seconds), "s", at_most=60),
    ]


def measure(cases=(*CASES, "private")) -> list[Figure]:
    return [figure for case in cases for figure in measure_case(case)]


if __name__ == "__main__":
    show("The probe", measure(sys.argv[1:]) if sys.argv[1:] else measure())
