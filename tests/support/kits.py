"""Build a kit in a folder, with people whose keys are in memory."""

from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path

from drengine.engine.trust.approvers import TrustedPublicKey
from drengine.engine.trust.keys import keyid_of, make_key, public_pem
from drengine.engine.trust.signatures import key_signer
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit.config_file import save_config
from drengine.kit.format.config import Config
from drengine.kit.format.members import JoinRequest, admit, change_roles
from drengine.kit.format.version import Content, People
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions
from drengine.kit.publish import countersign, create_kit, publish

GROUP = "/subscriptions/11111111-1111-1111-1111-111111111111/resourceGroups/security"
CONFIG = Config(
    hsm=f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs/contoso-hsm",
    container_url="https://contosobackups.blob.core.windows.net/hsm",
)
DOMAIN = {"sha256": "ab" * 32, "required": 2, "custodians": [f"{x * 42}A" for x in "abc"]}


@cache
def private_key(_name):
    return make_key()


def signer(name):
    return key_signer(private_key(name))


def public_key(name):
    pem = public_pem(private_key(name))
    return TrustedPublicKey("p256", keyid_of(pem), pem)


def with_person(content, name, *roles):
    people = admit(content.people, JoinRequest(name, public_key(name), 0), 0)
    return replace(content, people=change_roles(people, name, 0, add=roles))


def first_content(**changed):
    """olga is owner and operator, and the daily job has the key "job"."""
    content = Content(CONFIG, People(job_keys=(public_key("job"),)), DOMAIN)
    return with_person(replace(content, **changed), "olga", "owner", "operator")


# The Azure CLI's library keeps the first profile that a process has loaded, and a worker of
# pytest meets many labs.
SIGN_IN = SignIn("environment")


@dataclass
class Site:
    """A kit, and a home for each name."""

    folder: Path
    content: Content = field(default_factory=first_content)
    address: str = ""
    lab: Path | None = None

    def __post_init__(self):
        self.root = self.folder / "kit"
        self.root.mkdir(parents=True)
        self.address = self.address or str(self.root)
        with create_kit(self.home(), self.address, self.content, signer("olga"), SIGN_IN) as kit:
            self.chain = kit.chain

    @property
    def words(self):
        return self.chain[-1].words

    def home(self, name="olga"):
        return Home(self.folder / "homes" / name, self.lab)

    def open(self, name="olga", use=KitUse.CHANGE, **options):
        return open_kit(self.home(name), KitOptions(address=self.address, **options), SIGN_IN, use)

    def change(self, change, by="olga", second=""):
        with self.open() as kit:
            if (proposal := publish(kit, change, signer(by))) and second:
                countersign(kit, proposal, signer(second))
            self.chain = kit.chain
        return proposal

    def sign_config(self, **settings):
        """Have olga sign settings, and return the file that has them."""
        self.change(lambda old: replace(old, config=replace(old.config, **settings)))
        return self.write_config()

    def write_config(self, **edits):
        path, config = self.folder / "drengine.yaml", self.chain[-1].content.config
        save_config(path, replace(config, kit=self.address, fingerprint=self.words, **edits))
        return path
