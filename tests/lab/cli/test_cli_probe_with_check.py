"""The probe beside the daily check, with only the roles that --schedule prints."""

import json
import uuid
from dataclasses import dataclass
from typing import Any

import pytest
from support.checked_estate import checked_estate
from support.daily_job import HSM, as_job, printed_roles, put_local_role, rotate_first_instance
from support.webhook import SECRET, Hook

from drengine.estate.hsm.roles import CRYPTO_USER
from drengine.lab import commands
from drengine.lab.hsm.roles import DEFINITION_PREFIX
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]

ESTATE = EstateSpec(
    keys=(KeySpec("tde"),),
    groups=(),
    standalone=(InstanceSpec("mi", "northeurope", ("sales",), "tde"),),
    storage_accounts=(ConsumerSpec("files", "northeurope", "tde"),),
    second_region="northeurope",
    purge_protection=True,
)


@dataclass
class Jobs:
    lab: Any
    estate: Any
    job: Any
    hook: Hook

    def run(self, *options, minutes=1):
        commands.set_clock(self.lab.home, advance_seconds=60 * minutes)
        self.hook.taken.clear()
        _, said = self.job.machine.run("check", *options, "-o", "json")
        return json.JSONDecoder().raw_decode(said[said.index("{") :])[0]

    def probe(self, minutes=1):
        """Return the status of a later probe, and the kinds of its messages."""
        status = self.run("--probe", minutes=minutes)["status"]
        return status, [event["type"].rpartition(".")[2] for event in self.hook.events]

    def rotate(self):
        rotate_first_instance(self.lab)

    def accept(self, name):
        self.estate.work_as("olga")
        self.estate.machine.do("check", "--accept", name, "--note", "on purpose")


@pytest.fixture(scope="module")
def lab(start_lab):
    yield from start_lab(estate=ESTATE, speed=60)


@pytest.fixture(scope="module")
def jobs(lab, tmp_path_factory):
    folder, hook = tmp_path_factory.mktemp("jobs"), Hook()
    (secret := folder / "secret").touch(0o600)
    secret.write_text(SECRET)
    with hook.server, checked_estate(lab.home, lab.status, folder) as estate:
        address = {"webhook": f"http://{hook.address}/", "secret": f"file:{secret}"}
        estate.kit.sign_config(notify=[address])
        with as_job(lab, estate, *printed_roles(estate)) as job:
            jobs = Jobs(lab, estate, job, hook)
            jobs.run(minutes=15)
            assert jobs.probe() == ("usable", [])
            yield jobs
        hook.server.shutdown()


def test_a_new_version_is_backed_up_once_an_hour_and_otherwise_reported_once(jobs):
    assert jobs.run("--if-due")["due"] is False
    jobs.rotate()
    assert jobs.probe() == ("usable", [])
    assert jobs.run("--if-due")["backup"]["folder"]
    assert "No backup" not in str(jobs.run("--probe"))
    jobs.rotate()
    assert jobs.probe() == ("usable", [])
    assert "once an hour" in jobs.run("--if-due")["reason"]
    assert [jobs.probe(60), jobs.probe()] == [("usable", ["unprotected"]), ("usable", [])]


def test_a_lost_role_ends_when_a_group_or_the_revocation_is_accepted(jobs):
    def accept_lost_role(name, prefix):
        findings = jobs.run()["findings"]
        (lost,) = (row for row in findings if row["rule"] == "lost-role" and name in row["message"])
        jobs.accept(lost["id"].replace("role-", prefix))
        assert jobs.probe() == ("usable", ["usable"])
        assert "accepted" in jobs.hook.events[0]["data"]["title"]

    commands.disaster(jobs.lab.home, "access-revoked", "mi")
    assert jobs.probe() == ("unusable", ["unusable"])
    accept_lost_role(" mi ", "role-")

    commands.disaster(jobs.lab.home, "access-revoked", "files")
    assert jobs.probe() == ("unusable", ["unusable"])
    group = {"roleDefinitionId": DEFINITION_PREFIX + CRYPTO_USER, "principalId": str(uuid.uuid4())}
    put_local_role(jobs.lab, "roleAssignments", uuid.uuid4(), group)
    assert jobs.probe() == ("unusable", [])
    accept_lost_role(" files ", "group-")


def test_the_keys_are_still_read_when_the_first_of_two_regions_is_lost(jobs):
    commands.disaster(jobs.lab.home, "region-lost", "westeurope")
    assert "westeurope doesn't respond" in str(jobs.run("--probe")["details"])
    keys = f"https://{HSM}.managedhsm.azure.net/keys/tde/versions?api-version=7.6"
    for version in jobs.lab.call("GET", keys)[2]["value"]:
        url = f"{version['kid']}?api-version=7.6"
        assert jobs.lab.call("PATCH", url, {"attributes": {"enabled": False}})[0] == 200
    assert jobs.probe() == ("unusable", ["unusable"])
