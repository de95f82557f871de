"""Run the daily check of a `checked_estate` as an identity that has only the job's roles."""

import re
import uuid
from contextlib import closing, contextmanager
from dataclasses import replace

from drengine.drills.processes import Engine
from drengine.lab import commands
from drengine.protect.schedule.job_access import KEY_VALIDATION, KIT_WRITER
from support.lab_identity import add_identity
from support.managed_identity import managed_identity

HSM = "contoso--hsm"
VALIDATION_ROLE = "drengine-key-validation-"
LOCAL_ROLES = f"https://{HSM}.managedhsm.azure.net/providers/Microsoft.Authorization"


def printed_roles(estate):
    """Return the Azure roles and the HSM's data actions that `check --schedule` asks for."""
    printed = estate.machine.do("check", "--schedule", "cron")
    roles = re.findall(r"^#   (.+) on (/\S+)$", printed, re.MULTILINE)
    return roles, re.findall(r"Microsoft\.KeyVault/managedHsm/\S+", printed)


def put_local_role(lab, kind, name, properties):
    url = f"{LOCAL_ROLES}/{kind}/{name}?api-version=7.6"
    status, _, answer = lab.call("PUT", url, {"properties": properties})
    assert status < 300, answer
    return answer


@contextmanager
def as_job(lab, estate, azure_roles, data_actions, role_id="", *, may_validate=True):
    """Yield the estate on a machine whose managed identity has exactly these roles.

    Without `may_validate`, it lacks the role that validates keys.
    """
    custom = {
        name: [role.action]
        for name, _ in azure_roles
        for role in (KEY_VALIDATION, KIT_WRITER)
        if name.startswith(role.name)
    }
    if not may_validate:
        azure_roles = [(name, scope) for name, scope in azure_roles if VALIDATION_ROLE not in name]
    principal = add_identity(lab.home, azure_roles, custom)
    role = {"roleName": principal, "permissions": [{"dataActions": data_actions}]}
    definition = put_local_role(lab, "roleDefinitions", role_id or uuid.uuid4(), role)
    assignment = {"roleDefinitionId": definition["id"], "principalId": principal}
    put_local_role(lab, "roleAssignments", uuid.uuid4(), assignment)
    folder = estate.machine.folder / principal  # two engines would overwrite each other's log
    folder.mkdir()
    with (
        managed_identity(estate.environment, principal) as environment,
        closing(Engine(environment, folder / "engine.log")) as engine,
    ):
        yield replace(estate, machine=replace(estate.machine, folder=folder, engine=engine))


def check_tomorrow(lab, job, days=1):
    commands.set_clock(lab.home, advance_seconds=days * 86_400)
    job.wipe()
    return job.check()


def rotate_first_instance(lab):
    """Switch an instance to a new version of `tde`, once every region has that."""
    url = f"https://{HSM}.managedhsm.azure.net/keys/tde/create?api-version=7.6"
    kid = lab.call("POST", url, {"kty": "RSA-HSM", "key_size": 2048})[2]["key"]["kid"]
    name = f"{HSM}_tde_{kid.rpartition('/')[2]}"
    instance = f"https://management.azure.com{lab.status['instances'][0]['id']}"
    changes = {f"keys/{name}": {"uri": kid}, "encryptionProtector/current": {"serverKeyName": name}}
    commands.set_clock(lab.home, advance_seconds=400)
    for path, change in changes.items():
        url = f"{instance}/{path}?api-version=2021-11-01"
        lab.call("PUT", url, {"properties": {"serverKeyType": "AzureKeyVault", **change}})
        commands.set_clock(lab.home, advance_seconds=120)
        lab.wait_for_due_jobs()
        assert lab.call("GET", url)[2].get("properties", {}).get("uri") == kid
