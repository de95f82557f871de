"""The commands that drengine prints use no API version of Key Vault that Azure retires."""

import re
from contextlib import contextmanager
from pathlib import Path

import pytest

import drengine
from drengine.estate.api_versions import KEY_VAULT
from drengine.lab.spec import EstateSpec, KeySpec, VaultSpec

pytestmark = pytest.mark.slow

ESTATE = EstateSpec(groups=(), vaults=(VaultSpec("kv--we", "westeurope", (KeySpec("tde"),)),))
HSM, VAULT = "--hsm-name contoso--hsm", "-n kv--we"
# Each command of `az keyvault` that uses Resource Manager. It need not succeed.
COMMANDS = {
    "check-name": ["--name other"],
    "create": ["-g {group} -n kv--new --no-wait"],
    "list": ["", "--resource-type hsm"],
    "list-deleted": ["", "--resource-type hsm"],
    "network-rule add": [f"{HSM} -g {{group}} --ip-address 203.0.113.7"],
    "private-endpoint-connection approve": ["--vault-name kv--we -n none", f"{HSM} -n none"],
    "purge": ["--hsm-name none -l westeurope --no-wait"],
    "recover": ["--hsm-name none -l westeurope -g {group} --no-wait", "-n none -l westeurope"],
    "region add": ["--hsm-name none -g {group} --region northeurope"],
    "region list": [f"{HSM} -g {{group}}"],
    "region remove": ["--hsm-name none -g {group} --region northeurope"],
    "set-policy": [f"{VAULT} --object-id {{me}} --key-permissions get"],
    "show": [HSM, VAULT],
    "update": [f"{VAULT} --bypass AzureServices"],
    "update-hsm": [f"{HSM} -g {{group}} --bypass AzureServices --no-wait"],
    "delete": ["--hsm-name none -g {group} --no-wait", VAULT],
}
DATA_PLANE = r"backup|certificate|key|restore|role|secret|security-domain|setting"


@pytest.fixture(scope="module")
def lab(start_lab):
    with contextmanager(start_lab)(estate=ESTATE) as running:
        yield running


def test_every_printed_command_for_resource_manager_is_listed():
    sources = (path.read_text() for path in Path(drengine.__file__).parent.rglob("*.py"))
    pattern = rf"az keyvault (?!(?:{DATA_PLANE})\b)([a-z][a-z-]+)"
    printed = {word for source in sources for word in re.findall(pattern, source)}
    assert printed - {name.split()[0] for name in COMMANDS} == set()


def test_az_sends_no_version_of_key_vault_that_is_retired(lab, az):
    names = {"group": ESTATE.resource_group, "me": lab.status["object_id"]}
    oldest = {}
    for name, variants in COMMANDS.items():
        lines = [f"keyvault {name} {options.format(**names)}".split() for options in variants]
        calls = [call for line in lines for call in az.run(line).calls]
        own = [call for call in calls if "/providers/microsoft.keyvault/" in call["path"].lower()]
        versions = (re.findall(r"api-version=([\d-]+)", call["query"])[0] for call in own)
        oldest[name] = min(versions, default="nothing was sent")
    outdated = {name: sent for name, sent in oldest.items() if not KEY_VAULT.printed <= sent < "3"}
    assert outdated == {}
