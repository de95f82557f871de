"""Changes to a kit: of its people and runbooks, and of the files that hold its versions."""

from contextlib import contextmanager
from dataclasses import replace

from drengine.host.reporter import Reporter
from drengine.host.sign_in import SignIn
from drengine.kit.format.members import remove
from drengine.kit.format.signed import file_bytes, sign_document
from drengine.kit.format.version import read_version
from drengine.kit.lock import lock_path, write_lock
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions
from support.kits import signer, with_person


class RecordingReporter(Reporter):
    def __init__(self):
        self.text = ""

    def notice(self, text):
        self.text += f"{text}\n"


def add(name, *roles):
    return lambda content: with_person(content, name, *roles)


def change_people(change, *arguments, **options):
    return lambda content: replace(content, people=change(content.people, *arguments, **options))


def revoke(name):
    return change_people(remove, name, 1, is_compromised=True)


def standby(name):
    return lambda content: replace(content, config=replace(content.config, standby=name))


def runbook(text):
    return lambda content: replace(content, runbooks={"ours.yaml": text})


def sign_as_released(previous, content, *names):
    """Sign a version as 8990b2c6 did: without the kit's id and the rule for runbooks."""
    place = {"number": 1, "previous": ""}
    if previous:
        place = {"number": previous.number + 1, "previous": previous.digest}
    document = {**place, "at_ms": 1, **content.to_json()}
    version = read_version(file_bytes(sign_document("version", document, signer(names[0]))))
    for name in names[1:]:
        version = version.countersign(signer(name))
    return version


def store(site, version, name=""):
    (site.root / "versions" / (name or f"{version.number:06}.json")).write_bytes(
        file_bytes(version.envelope)
    )


def delete(site, *numbers):
    for number in numbers:
        (site.root / f"versions/{number:06}.json").unlink()


def check_out(site):
    config = site.write_config()
    write_lock(lock_path(config), site.chain)
    return config


@contextmanager
def opened(site, name, use=KitUse.READ, **options):
    options = KitOptions(**{"address": site.address, **options})
    with open_kit(site.home(name), options, SignIn(), use, RecordingReporter()) as kit:
        yield kit
