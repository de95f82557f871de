"""An error, or a command that doesn't exist, leads to its remedy."""

import pytest

from drengine.cli.output import show_error
from drengine.common.errors import InputError, UnknownOutcome, UsageError

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize(
    ("pasted", "in_heading"),
    [
        ("Target server mi does not have access to all AKV URIs created between", "AKV URIs"),
        ("AuthorizationFailed", "AuthorizationFailed"),
        (" authorizationfailed\r\n", "AuthorizationFailed"),
        (
            (
                "(AuthorizationFailed) The client 'ops@contoso.com' with object id '1f0e' does not"
                " have authorization to perform action 'Microsoft.KeyVault/managedHSMs/write'"
            ),
            "AuthorizationFailed",
        ),
        ("✗ /keys/ada.key: the passphrase is wrong, or the\n encrypted key is damaged", "is wrong"),
        ("Client address is not authorized and caller is not a trusted service", "Client address"),
        ("AADSTS50076: Due to a configuration change made by your administrator", "signing in"),
        (
            "Database 'hr' is not accessible due to Azure Key Vault critical error.",
            "not accessible",
        ),
        ("Caller is not authorized to perform action on resource.", "permission is missing"),
        ("(AccessDenied) Not authorized to access Microsoft.KeyVault/managedHsm", "AccessDenied"),
        ("[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed", "not trusted"),
        ("✗ there is no run r-0123456789ab in /srv/drengine", "there is no run"),
        ("(AkvKeyDNS) The operation could not be completed on sqlmi-a", "cannot reach the HSM"),
    ],
)
def test_a_pasted_message_finds_its_section(command, pasted, in_heading):
    assert in_heading in command("explain", pasted, "-o", "json").document["title"]


def test_a_search_prints_the_passage_and_the_command_for_its_page(command):
    passage = command("explain", "ScopeLocked", "-o", "json").document["text"]
    printed = command("explain", "ScopeLocked").out
    assert passage in printed
    assert "drengine explain troubleshooting\n" in printed


@pytest.mark.parametrize(
    "text", ["banana bread with a key", "is it", '"* (', "zq " * 10_000], ids=len
)
def test_text_that_the_manual_does_not_cover_is_an_input_error(command, text):
    assert command("explain", text).code == 3


@pytest.mark.parametrize(
    ("kind", "is_advised"), [(InputError, False), (UsageError, False), (UnknownOutcome, True)]
)
def test_explain_is_advised_only_for_a_code_that_adds_something(capsys, kind, is_advised):
    show_error(kind("it failed"), as_json=False)
    assert ("explain" in capsys.readouterr().err) is is_advised


@pytest.mark.parametrize(("typed", "meant"), [("restore", "recover"), ("Backup", "check")])
def test_a_command_of_az_keyvault_leads_to_the_one_that_does_its_job(command, typed, meant):
    ended = command(typed, "--hsm-name", "contoso")
    assert (ended.code, f"'drengine {meant}'" in ended.err) == (2, True)
