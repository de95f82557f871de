"""The managed identity of a scheduled job in a lab, whose roles a test sets exactly."""

import json
import re
import subprocess
import uuid
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from campaigns.estates.teams import AZ

from drengine.lab import commands, entra
from drengine.lab.arm import rights, roles, subscription
from drengine.lab.clock import LabHomeClock
from drengine.lab.hsm import roles as local_roles
from drengine.lab.store import Store
from support.lab_identity import define_role

_AZ_WORKER = Path(__file__).parents[1] / "lab" / "conformance" / "az_worker.py"
_BUILT_IN_IDS = {name: role for role, (name, _) in local_roles.BUILT_IN.items()}
_CUSTOM_IDS = {
    "drengine-daily-job": "5f0c7a52-93d1-4b6e-8c47-d2e1a90b3f68",
    "drengine-daily-job-signing": "b3e41c09-6a7d-4f25-9e80-17c5d4a2f6b3",
}


@dataclass(frozen=True)
class Role:
    """A role on an Azure scope, or with `hsm` a local one. Only a custom role has `actions`."""

    name: str
    scope: str
    hsm: str = ""
    actions: frozenset[str] = frozenset()


def parse_roles(printed: str) -> list[set[Role]]:
    """Return the roles of each job from what `check --schedule` or `scan --schedule` prints."""
    jobs = []
    for block in printed.split("its identity would get these roles\n")[1:]:
        lines = block.partition("\n\n")[0]
        custom = dict(re.findall(r"(?m)^#   (\S+) is a custom role with only (\S+)$", lines))
        job = {
            Role(name, scope, actions=frozenset(custom.get(name, "").split()))
            for name, scope in re.findall(r"(?m)^#   (.+) on (/\S+)$", lines)
        }
        in_hsms = re.findall(r"(?m)^#   (.+) in ([\w-]+)(/keys/[\w-]+)?(?:: (.+))?$", lines)
        for name, hsm, scope, actions in in_hsms:
            job.add(Role(name, scope or "/", hsm, frozenset(actions.split())))
        jobs.append(job)
    return jobs


@contextmanager
def changing(lab):
    """Yield a transaction on the lab's state."""
    clock = LabHomeClock(lab.home / "clock.json")
    with closing(Store(lab.home / "lab.db", clock.now_ms)) as store, store.transaction() as tx:
        yield tx


@contextmanager
def real_az(environment):
    """Yield a function that runs az with some words. One process serves all, which is faster."""
    with subprocess.Popen(
        [AZ.with_name("python"), "-W", "ignore", _AZ_WORKER],
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:

        def az(*words):
            print(json.dumps(words), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield az


class JobIdentity:
    """A user-assigned identity. It also has a secret, with which drengine and az sign in."""

    def __init__(self, lab, name: str) -> None:
        self._lab = lab
        self._client, self._secret = str(uuid.uuid4()), str(uuid.uuid4())
        self._tenant = commands.env(lab.home)["AZURE_TENANT_ID"]
        group = "/subscriptions/{subscription}/resourceGroups/{resource_group}".format_map(
            lab.status
        )
        resource_id = f"{group}/providers/{subscription.IDENTITY_TYPE}/{name}"
        identity = subscription.new_identity(resource_id, "westeurope", self._tenant)
        self.principal = identity["principalId"]
        self.sign_in = {
            "DRENGINE_AUTH": "environment",
            "AZURE_CLIENT_ID": self._client,
            "AZURE_CLIENT_SECRET": self._secret,
        }
        with changing(lab) as tx:
            tx.put(subscription.IDENTITY, resource_id.lower(), identity)
            entra.register_app(tx, self._client, self.principal, self._secret)
            rights.limit_principal(tx, self.principal)

    def hold(self, wanted) -> None:
        """Replace all roles of the identity, with immediate effect."""
        with changing(self._lab) as tx:
            roles.revoke_all(tx, self.principal)
            for key, assignment in list(tx.find(local_roles.ASSIGNMENT)):
                if assignment["principal"] == self.principal:
                    tx.delete(local_roles.ASSIGNMENT, key)
            existing = {role["name"] for _, role in tx.find(rights.CUSTOM_ROLE)}
            for role in wanted:
                if role.hsm:
                    self._assign_in_hsm(tx, role)
                    continue
                if role.actions and role.name not in existing:
                    define_role(tx, role.name, role.actions)
                roles.assign(tx, role.name, self.principal, role.scope)

    def _assign_in_hsm(self, tx, role: Role) -> None:
        role_id = (_BUILT_IN_IDS | _CUSTOM_IDS)[role.name]
        if role.actions:
            definition = {
                "name": role_id,
                "roleName": role.name,
                "description": "",
                "assignableScopes": ["/"],
                "permissions": [{"dataActions": sorted(role.actions)}],
            }
            tx.put(local_roles.DEFINITION, f"{role.hsm}/{role_id}", definition)
        who = {"principal_id": self.principal, "definition": role_id, "scope": role.scope}
        local_roles.assign(tx, role.hsm, **who, immediate=True)

    def read_roles(self) -> set[Role]:
        """Return the roles that the identity has now."""
        names = {role_id: name for name, role_id in (_BUILT_IN_IDS | _CUSTOM_IDS).items()}
        held = set()
        with changing(self._lab) as tx:
            for key, local in tx.find(local_roles.ASSIGNMENT):
                if local["principal"] == self.principal:
                    hsm, role_id = key.partition("/")[0], local["definition"]
                    custom = tx.get(local_roles.DEFINITION, f"{hsm}/{role_id}")
                    actions = custom["permissions"][0]["dataActions"] if custom else ()
                    held.add(Role(names[role_id], local["scope"], hsm, frozenset(actions)))
            for _, assignment in tx.find(roles.ASSIGNMENT):
                if assignment["principal"] == self.principal:
                    custom = tx.get(rights.CUSTOM_ROLE, assignment["role"])
                    name = custom["name"] if custom else roles.ROLES[assignment["role"]]
                    actions = custom["actions"] + custom["data_actions"] if custom else ()
                    held.add(Role(name, assignment["scope"], actions=frozenset(actions)))
        return held

    @contextmanager
    def az(self):
        """Yield real az, signed in as this identity."""
        profile = {"AZURE_CONFIG_DIR": str(self._lab.home / f"az-{self.principal}")}
        with real_az(commands.env(self._lab.home) | profile) as az:
            account = ("-u", self._client, "-p", self._secret, "--tenant", self._tenant)
            login = az("login", "--service-principal", *account)
            assert login["code"] == 0, login["err"]
            yield az
