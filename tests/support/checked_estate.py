"""An estate in a lab with a kit and its people, and one machine that runs commands for it."""

import json
import shutil
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)

from drengine.ceremony.documents.domain import describe_domain
from drengine.drills.processes import Engine
from drengine.kit.format.config import Config
from drengine.kit.format.members import admit
from drengine.kit.identity import Identity, save_identity
from drengine.kit.manage_people import pending_join_requests
from drengine.kit.roles import gates_of, known_roles
from drengine.lab import commands
from support import kits, operator_site


@dataclass
class Estate:
    kit: kits.Site
    machine: operator_site.Site
    environment: dict[str, str]

    @property
    def home(self):
        return self.kit.home("runner")

    def wipe(self):
        shutil.rmtree(self.home.folder, ignore_errors=True)

    def check(self, *options):
        code, said = self.machine.run("check", "-o", "json", *options)
        found = json.JSONDecoder().raw_decode(said[said.index("{") :])[0]
        assert code == (0 if found.get("ready") else 10), said
        return found

    def key_file(self, name):
        path, lock = (
            self.kit.folder / name,
            BestAvailableEncryption(self.environment["PHRASE"].encode()),
        )
        path.touch(0o600)
        path.write_bytes(
            kits.private_key(name).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, lock)
        )
        return str(path)

    def work_as(self, name):
        save_identity(
            self.home, Identity(name, "p256", self.key_file(name), kits.public_key(name).public)
        )

    def enroll_custodians(self):
        domain = self.machine.status["security_domain"]
        for number, key in enumerate(domain["keys"]):
            person = ("--name", f"custodian{number}", "--contact", "+49", "--location", "safe")
            files = ("--custodian-key", key, "--sd-file", domain["file"], "--acknowledge")
            self.machine.do("join", *person, *files)
            self.wipe()
        with self.kit.open() as kit:
            people = kit.content.people
            for request in pending_join_requests(kit):
                people = admit(people, request, 0)
        self.kit.change(lambda content: replace(content, people=people))
        self.kit.write_config()


@contextmanager
def checked_estate(lab: Path, status, folder: Path, kit_address: str = ""):
    group = f"/subscriptions/{status['subscription']}/resourceGroups/{status['resource_group']}"
    container = "https://{account}.blob.core.windows.net/{container}".format_map(status["storage"])
    config = Config(
        hsm=f"{group}/providers/Microsoft.KeyVault/managedHSMs/{status['source_hsm']['name']}",
        container_url=container,
        storage_identity=status["identity"]["id"],
    )
    domain = describe_domain(Path(status["security_domain"]["file"]).read_bytes())
    content = kits.first_content(config=config, domain=domain, is_lab=True)
    for name in ("ines", "sam"):
        content = kits.with_person(content, name, *known_roles(gates_of(None))[2:])
    site = kits.Site(folder, content, kit_address, lab=lab)
    key = kits.private_key("job").private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    environment = commands.env(lab) | {
        "DRENGINE_HOME": str(site.home("runner").folder),
        "DRENGINE_CONFIG": str(site.write_config()),
        "DRENGINE_JOB_KEY_REF": "env:JOB_KEY",
        "DRENGINE_KEY_PASSPHRASE_REF": "env:PHRASE",
        "JOB_KEY": key.decode(),
        "PHRASE": "a long enough passphrase",
    }
    with closing(Engine(environment, folder / "engine.log")) as engine:
        yield Estate(site, operator_site.Site(None, status, folder, engine), environment)
