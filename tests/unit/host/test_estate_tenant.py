"""The subscription of the estate's HSM chooses the tenant."""

from contextlib import closing
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
from support.kits import Site

from drengine.azure import auth
from drengine.azure.auth import CliSubscription
from drengine.common.errors import KitUnavailable, NotAuthorized
from drengine.host.estate_tenant import follow_hsm
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.host.sign_in import SignIn
from drengine.kit.config_file import configured_hsm
from drengine.kit.identity import Identity, save_identity
from drengine.kit.local_copy import LocalCopy
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions
from drengine.kit.remote import remote_storage

PRODUCTION = CliSubscription("aaaa", "production", "contoso", is_default=False, is_enabled=True)
RECOVERY = replace(PRODUCTION, id="bbbb", name="recovery")
SANDBOX = CliSubscription("cccc", "sandbox", "fabrikam", is_default=True, is_enabled=True)
HSM = "/subscriptions/AAAA/resourceGroups/g/providers/Microsoft.KeyVault/managedHSMs/contoso-hsm"
WORDS, OTHER_WORDS = (" ".join([word] * 12) for word in ("acorn", "zebra"))
KIT = "https://contosodr.blob.core.windows.net/kit"


class Notices(Reporter):
    def __init__(self):
        self.texts = []

    def notice(self, text):
        self.texts.append(text)


@pytest.fixture
def az_knows(monkeypatch):
    monkeypatch.delenv("AZURE_SUBSCRIPTION_ID", raising=False)
    return lambda *known: monkeypatch.setattr(auth, "cli_subscriptions", lambda: list(known))


def follow(hsm="", estate_hsm=HSM, kind="azure-cli"):
    notices = Notices()
    return follow_hsm(SignIn(kind), hsm, notices, estate_hsm).subscription, notices.texts


def test_a_default_in_another_tenant_gives_way_to_the_subscription_of_the_hsm(az_knows):
    az_knows(SANDBOX, RECOVERY, PRODUCTION)
    subscription, (notice,) = follow()
    assert subscription == "aaaa"
    assert notice.endswith("az account set --subscription aaaa")


def test_a_default_in_the_same_tenant_is_kept(az_knows):
    az_knows(replace(RECOVERY, is_default=True), PRODUCTION)
    assert follow() == ("", [])


def test_a_resource_id_on_the_command_line_comes_before_the_estate(az_knows):
    az_knows(SANDBOX, RECOVERY, PRODUCTION)
    assert follow(HSM.replace("AAAA", "bbbb"))[0] == "bbbb"
    assert follow("contoso-hsm")[0] == "aaaa"
    assert follow("contoso-hsm", estate_hsm="") == ("", [])


def test_a_disabled_subscription_still_chooses_its_tenant(az_knows):
    az_knows(SANDBOX, replace(PRODUCTION, is_enabled=False), RECOVERY)
    assert follow()[0] == "bbbb"


def test_a_subscription_that_az_does_not_know_leaves_the_default_with_a_warning(az_knows):
    az_knows(SANDBOX)
    subscription, (notice,) = follow()
    assert subscription == ""
    assert "sandbox in tenant fabrikam" in notice
    assert "az login --tenant" in notice
    assert "az account set --subscription" in notice


def test_the_variable_and_other_credentials_come_before_the_estate(az_knows, monkeypatch):
    az_knows(SANDBOX, PRODUCTION)
    assert follow(kind="environment") == ("", [])
    monkeypatch.setenv("AZURE_SUBSCRIPTION_ID", SANDBOX.id)
    assert follow() == ("", [])


def test_a_kit_in_a_container_is_read_in_the_tenant_of_its_hsm(az_knows, monkeypatch, tmp_path):
    az_knows(SANDBOX, PRODUCTION)
    session_of = AsyncMock(side_effect=NotAuthorized("refused", hint="az login"))
    monkeypatch.setattr(auth, "session_of", session_of)
    storage = remote_storage(Home(tmp_path), KIT, SignIn(), HSM)
    with closing(storage), pytest.raises(KitUnavailable) as raised:
        storage.read("file")
    assert session_of.call_args.args == ("azure-cli", False, "aaaa")
    assert "az login --tenant" in raised.value.hint


def test_a_joined_kit_is_read_in_its_tenant_and_an_empty_machine_is_told_to_choose_one(
    az_knows, monkeypatch, tmp_path
):
    site = Site(tmp_path)
    subscription = site.content.config.hsm.split("/")[2]
    az_knows(SANDBOX, replace(PRODUCTION, id=subscription))
    session_of = AsyncMock(side_effect=NotAuthorized("refused", hint="az login", status=401))
    monkeypatch.setattr(auth, "session_of", session_of)
    monkeypatch.chdir(tmp_path)
    LocalCopy(site.home(), site.chain[0].digest).remember(site.chain, KIT)
    save_identity(site.home(), Identity("olga", "p256", "olga.key", "", KIT))
    with open_kit(site.home(), KitOptions(), SignIn(), KitUse.READ) as kit:
        assert (kit.address, session_of.call_args.args[2]) == (KIT, subscription)
    with (
        pytest.raises(KitUnavailable) as raised,
        open_kit(site.home("empty"), KitOptions(address=KIT), SignIn(), KitUse.READ),
    ):
        pass
    assert "'az login --tenant TENANT' with the tenant on the emergency card" in raised.value.hint


def test_the_file_counts_only_for_its_own_hsm(tmp_path):
    hsm = HSM.replace("AAAA", "11111111-1111-4111-8111-111111111111")
    path = tmp_path / "drengine.yaml"
    path.write_text(f"kit: {KIT}\nfingerprint: {WORDS}\nhsm: {hsm}\ncontainer_url: {KIT}2\n")
    assert configured_hsm(path, "https://CONTOSO-HSM.managedhsm.azure.net/") == hsm
    assert configured_hsm(path, "another-hsm") == ""
    path.write_text("[")
    assert configured_hsm(path, "contoso-hsm") == ""
