"""One thing changes between two daily checks, which run with only the job's roles.

A harmful change is named by the next check and again a week later, and ends when az has run the
printed remedy. CI plays one change; `make readiness` plays all, and thirty ordinary days.
"""

import json
import os
import re
import uuid
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import pytest
from campaigns.estates.teams import AZ, Teams
from support.checked_estate import checked_estate
from support.daily_job import (
    HSM,
    LOCAL_ROLES,
    as_job,
    check_tomorrow,
    printed_roles,
    put_local_role,
)

from drengine.common.ids import run_id_of
from drengine.estate.differences.records import Kind
from drengine.estate.hsm.roles import ADMINISTRATOR, CRYPTO_OFFICER, DAILY_JOB
from drengine.lab import commands
from drengine.lab.clock import LabHomeClock
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

IS_CAMPAIGN = bool(os.environ.get("EVERY_DAY"))
DAY = 86_400
UNRELATED = {"K09", "custodians", "domain-file", "drill"}
"""The findings of an estate without purge protection, custodians and rehearsals."""

ESTATE = EstateSpec(
    keys=(
        KeySpec("tde"),
        KeySpec("former"),
        KeySpec("app", "EC-HSM", 256, "P-256"),
        KeySpec("files"),
    ),
    groups=(),
    standalone=(InstanceSpec("mi", "westeurope", ("sales",), "former"),),
    storage_accounts=(ConsumerSpec("contoso-files", "westeurope", "files"),),
)


@dataclass
class Site:
    """A lab, its operator's machine, and the daily job's."""

    lab: Any
    estate: Any
    job: Any
    teams: Teams

    def send(self, method: str, path: str, body: Any = None) -> Any:
        url = f"https://{HSM}.managedhsm.azure.net{path}?api-version=7.6"
        if path.startswith("/subscriptions/"):
            url = f"https://management.azure.com{path}"
        status, _, answer = self.lab.call(method, url, body)
        assert status < 300, answer
        return answer

    def az(self, line: str) -> None:
        group = self.lab.status["resource_group"]
        result = self.teams.run_as_operator(line.format(at=f"--hsm-name {HSM} -g {group}"))
        commands.set_clock(self.lab.home, speed=300)
        assert result.returncode == 0, f"{line}: {result.stderr}"

    def findings(self, days: int = 1, *, as_operator: bool = False) -> list[dict[str, Any]]:
        result = check_tomorrow(self.lab, self.estate if as_operator else self.job, days)
        return [finding for finding in result["findings"] if finding["rule"] not in UNRELATED]

    def in_days(self, days: int) -> int:
        return LabHomeClock(self.lab.home / "clock.json").now_ms() // 1000 + days * DAY

    def assign(self, role: str, principal: str) -> None:
        definition = f"Microsoft.KeyVault/providers/Microsoft.Authorization/roleDefinitions/{role}"
        properties = {"roleDefinitionId": definition, "principalId": principal}
        put_local_role(self.lab, "roleAssignments", uuid.uuid4(), properties)

    def remove_role(self, scope: str, is_meant: Callable[[dict[str, str]], bool]) -> None:
        listing = LOCAL_ROLES.replace("/providers", f"{scope}/providers") + "/roleAssignments"
        assignments = self.lab.call("GET", f"{listing}?api-version=7.6")[2]["value"]
        (assignment,) = (entry for entry in assignments if is_meant(entry["properties"]))
        path = f"{assignment['properties']['scope'].rstrip('/')}/providers/Microsoft.Authorization"
        self.send("DELETE", f"{path}/roleAssignments/{assignment['name']}")

    def rotate_protector(self) -> None:
        """Switch the instance to a new version of `tde`. Its earlier protectors stay linked."""
        replace(self.estate.machine, lab=self.lab).rotate_protector(HSM)

    def read_identity(self, path: str) -> str:
        return str(self.send("GET", path)["identity"]["principalId"])

    def finish_operations(self) -> None:
        commands.set_clock(self.lab.home, advance_seconds=600)
        self.lab.wait_for_due_jobs()


@pytest.fixture(scope="module")
def lab(start_lab):
    yield from start_lab(estate=ESTATE, speed=300, settings={"enforce_recovery_level": False})


@pytest.fixture(scope="module")
def site(tools, lab, tmp_path_factory):
    tools(str(AZ))
    with (
        checked_estate(lab.home, lab.status, tmp_path_factory.mktemp("changes")) as estate,
        as_job(lab, estate, *printed_roles(estate), DAILY_JOB) as job,
    ):
        site = Site(lab, estate, job, Teams(lab.home, ()))
        site.assign(CRYPTO_OFFICER, lab.status["object_id"])
        site.rotate_protector()
        assert site.findings() == []
        yield site


def purge_key(site: Site) -> None:
    site.send("DELETE", "/keys/app")
    site.send("DELETE", "/deletedkeys/app")


def set_attribute(key: str, name: str, days: int) -> Callable[[Site], object]:
    return lambda site: site.send(
        "PATCH", f"/keys/{key}", {"attributes": {name: site.in_days(days)}}
    )


def remove_consumers_role(site: Site) -> None:
    group = site.estate.kit.content.config.hsm.partition("/providers/")[0]
    path = f"{group}/providers/Microsoft.Storage/storageAccounts/contoso-files"
    principal = site.read_identity(f"{path}?api-version=2023-05-01")
    site.remove_role("/keys", lambda role: role["principalId"] == principal)


def remove_region(site: Site) -> None:
    site.az("az keyvault region add {at} --region uksouth")
    assert site.findings() == []
    site.az("az keyvault region remove {at} --region uksouth")


def remove_identity(site: Site) -> None:
    hsm = site.estate.kit.content.config.hsm
    site.send("PATCH", f"{hsm}?api-version=2026-02-01", {"identity": {"type": "None"}})
    site.finish_operations()


def put_lock(site: Site, method: str = "PUT") -> None:
    lock = f"{site.estate.kit.content.config.hsm}/providers/Microsoft.Authorization/locks/keep"
    body = {"properties": {"level": "CanNotDelete"}} if method == "PUT" else None
    site.send(method, f"{lock}?api-version=2020-05-01", body)


def remove_lock(site: Site) -> None:
    put_lock(site)
    assert site.findings() == []
    put_lock(site, "DELETE")


@dataclass(frozen=True)
class Change:
    """A harmful change, and the finding that must name it.

    Attributes:
        words: what its message and advice must contain.
        remedy: matches the commands in its advice. Without one, `undo` does what the advice says.
    """

    kind: Kind
    make: Callable[[Site], object]
    rule: str
    words: tuple[str, ...]
    is_failure: bool = False
    remedy: str = r":\s(?:\S*drengine lab exec -- )?(az [^#\n]*?)(?:;?\n|;?$| +#)"
    undo: Callable[[Site], object] | None = None
    stops_the_job: bool = False


CHANGES = {
    "linked key deleted": Change(
        Kind.KEY_MISSING,
        lambda site: site.send("DELETE", "/keys/former"),
        "lost-keys",
        ("former/", "instance mi", "mi/sales", "deletedKeys/read", f"is mhsm-{HSM}-"),
        is_failure=True,
    ),
    "key purged": Change(
        Kind.KEY_MISSING, purge_key, "lost-keys", ("app/",), remedy=r"restore it:\n.*?(az .*);"
    ),
    "key disabled": Change(
        Kind.KEY_UNUSABLE,
        lambda site: site.send("PATCH", "/keys/app", {"attributes": {"enabled": False}}),
        "lost-keys",
        ("app/", "is disabled"),
    ),
    "key postponed": Change(
        Kind.KEY_UNUSABLE, set_attribute("app", "nbf", 60), "lost-keys", ("app/", "not valid yet")
    ),
    "linked key expired": Change(
        Kind.KEY_UNUSABLE,
        set_attribute("former", "exp", 0),
        "lost-keys",
        ("former/", "has expired"),
        is_failure=True,
    ),
    "operation removed": Change(
        Kind.KEY_ATTRIBUTE,
        lambda site: site.send("PATCH", "/keys/app", {"key_ops": ["verify"]}),
        "lost-keys",
        ("app/", "doesn't allow sign"),
    ),
    "consumer's role removed": Change(
        Kind.ROLE_MISSING, remove_consumers_role, "lost-role", ("contoso-files",)
    ),
    "job's role removed": Change(
        Kind.ROLE_MISSING,
        lambda site: site.remove_role("", lambda role: DAILY_JOB in role["roleDefinitionId"]),
        "lost-role",
        ("the daily job",),
        stops_the_job=True,
    ),
    "region removed": Change(Kind.REGION_MISSING, remove_region, "lost-region", ("uksouth",)),
    "identity removed": Change(
        Kind.IDENTITY_MISSING, remove_identity, "backup-identity", ("identity",), is_failure=True
    ),
    "lock removed": Change(
        Kind.RESOURCE_MISSING, remove_lock, "lost-lock", ("keep",), undo=put_lock
    ),
}
SAMPLE = "linked key deleted"

HARMLESS = {
    *(Kind.KEY_EXTRA, Kind.KEY_USABLE_AGAIN, Kind.ROLE_EXTRA, Kind.REGION_EXTRA),
    *(Kind.IDENTITY_EXTRA, Kind.RESOURCE_EXTRA, Kind.REPLICATION_SEEDING),
}
REPLACEMENT = {Kind.ACTIVATION, Kind.CREATION_TIME}
"""A replacement destroys the lab's HSM. `test_cli_check` plays it, with its remedy."""

NOT_IN_THE_LAB = {Kind.KEY_MATERIAL, Kind.TENANT, Kind.REGION_NOT_SERVING, Kind.REPLICATION_STOPPED}
"""No request to the lab causes only one of these. Unit tests cover their findings."""


def test_each_kind_of_difference_is_played_or_needs_no_play():
    played = {change.kind for change in CHANGES.values()}
    assert played | HARMLESS | REPLACEMENT | NOT_IN_THE_LAB == set(Kind)


@pytest.mark.parametrize("name", CHANGES if IS_CAMPAIGN else [SAMPLE])
@pytest.mark.long
def test_a_harmful_change_is_named_for_a_week_and_its_remedy_ends_it(site, name):
    change = CHANGES[name]
    change.make(site)
    if change.stops_the_job:
        assert [finding["rule"] for finding in site.findings()] == ["backup", "check"]

    def find(days: int) -> dict[str, Any]:
        findings = site.findings(days, as_operator=change.stops_the_job)
        named = [finding for finding in findings if finding["rule"] == change.rule]
        assert len(named) == 1, findings
        return named[0]

    first, later = find(1), find(7)
    try:
        assert [word for word in change.words if word not in str(later.values())] == [], later
        assert (later["since_ms"], later["stops_recovery"]) == (
            first["since_ms"],
            change.is_failure,
        )
        printed = site.estate.machine.run("ready", "-o", "json")[1]
        (ready,) = json.loads(printed[printed.index("{") :])["hsms"]
        assert later in ready["findings"]
    finally:
        if change.undo:
            change.undo(site)
        else:
            commands_printed = re.findall(change.remedy, later["advice"])[0]
            site.az(re.sub(r"\S*drengine lab exec -- ", "", commands_printed))
    assert site.findings() == []


if IS_CAMPAIGN:

    def test_thirty_days_of_rotations_new_keys_and_new_consumers_give_no_finding(site):
        def add_version(day: int) -> None:
            for attributes in ({"exp": site.in_days(3)}, {}):  # the older one expires
                body = {"kty": "EC-HSM", "crv": "P-256", "attributes": attributes}
                site.send("POST", "/keys/app/create", body)
                commands.set_clock(site.lab.home, advance_seconds=day + 1)

        events = (
            add_version,
            lambda day: site.send("POST", f"/keys/new-{day}/create", {"kty": "oct-HSM"}),
            lambda _: site.rotate_protector(),
            lambda _: site.assign(ADMINISTRATOR, str(uuid.uuid4())),
            lambda day: commands.disaster(site.lab.home, "instance-added", f"mi-{day}"),
        )
        for day in range(30):
            events[day % len(events)](day)
            result = check_tomorrow(site.lab, site.job)
            assert {finding["rule"] for finding in result["findings"]} <= UNRELATED, result
            assert ("new administrator" in str(result["known"])) == (day % len(events) == 3)
            assert "the keys that open the database backups" in str(result["known"])
            assert "the keys that open" not in str(result["recommendations"])
            assert result["backup"]["test"] == "passed"

    def test_a_retired_version_is_no_finding_and_an_acceptance_covers_no_later_loss(site):
        machine = site.estate.machine
        site.estate.work_as("olga")
        inputs = {"hsm": HSM, "key": "app", "versions": "all", "watch": "0s"}
        plan = machine.plan("plan", "key-retirement", **inputs)
        run = run_id_of(plan["digest"])
        machine.run("run", machine.folder / "plan.json")
        key = ("--key", site.estate.key_file("ines"), "--valid", "999h", "--yes")
        machine.do(
            "approve", run, "approve-disable", "--as", "ines", "--role", "security-officer", *key
        )
        machine.do("resume", run)
        assert site.findings() == []

        site.send("DELETE", "/keys/app")
        (deleted,) = site.findings()
        site.estate.work_as("olga")
        machine.do("check", "--accept", deleted["id"], "--note", "no longer used")
        site.send("DELETE", "/keys/former")
        (later,) = site.findings()
        assert ("former/" in later["message"], "app/" in later["message"]) == (True, False)
        site.send("POST", "/deletedkeys/former/recover")
        assert site.findings() == []

    def test_the_printed_commands_get_an_instance_off_its_expiring_protector(site):
        def follow_advice(pattern: str) -> None:
            (finding,) = site.findings()
            for line in re.findall(rf"(?m)({pattern}.*);$", finding["advice"]):
                site.az(line.replace("DATE", "2099-01-01T00:00:00Z"))

        site.rotate_protector()
        set_attribute("tde", "exp", 20)(site)
        follow_advice("az keyvault key create")
        follow_advice("az sql mi")
        (finding,) = site.findings()
        assert finding["message"].startswith("the linked key version")
        site.az(re.findall(r"az keyvault.* --expires", finding["advice"])[0] + " 2099-01-01")
        assert site.findings() == []
