"""Commands that are printed can be pasted."""

import pytest

from drengine.common import shell
from drengine.common.shell import command, invocation, name_subscriptions


def test_a_resource_group_in_another_subscription_is_written_as_az_takes_it():
    text = "az keyvault update-hsm --hsm-name {} -g {} --set {}"
    group = "/subscriptions/s/resourceGroups/contoso-standby"
    assert command(text, "hsm", group, ["a=1", "b=2 3"]) == (
        "az keyvault update-hsm --hsm-name hsm -g contoso-standby --subscription s"
        " --set a=1 'b=2 3'"
    )
    assert command(text, "hsm", "rg", "a=1").endswith("-g rg --set a=1")


GROUP = "/subscriptions/s/resourceGroups/rg"
HSM = f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs/hsm"
LOCK = f"{HSM}/providers/Microsoft.Authorization/locks/keep"


@pytest.mark.parametrize(
    ("text", "value", "expected"),
    [
        ("az lock create -n a --resource {} --notes b", HSM, f"{HSM} --subscription s --notes b"),
        ("az lock delete --ids {}", LOCK, f"--ids {LOCK} --subscription s"),
        ("az lock delete --ids {}", f"{LOCK} it", f"--ids '{LOCK} it' --subscription s"),
        ("az keyvault delete -g {}", f"{GROUP}(1)", "-g 'rg(1)' --subscription s"),
        ("az resource show --ids {}", HSM, f"--ids {HSM}"),
    ],
)
def test_the_subscription_is_named_once_where_az_does_not_follow_an_id(text, value, expected):
    line = command(text, value)
    assert line.endswith(expected)
    assert name_subscriptions(line) == line


def test_a_command_with_only_a_name_gets_the_subscription_of_an_id():
    options = [shell.subscription_option(place) for place in (HSM, GROUP, "rg", None)]
    assert options == [" --subscription s", " --subscription s", "", ""]


@pytest.mark.parametrize(
    ("text", "value", "line"),
    [
        ("{}", r"C:\Users\Zoë\a.key", r"C:\Users\Zoë\a.key"),
        ("{}", r"E:\O'Neil $x", r"'E:\O''Neil $x'"),
        ("{}", "O\u2019Neil", "'O\u2019\u2019Neil'"),
        ("{}", ["@latest", "a,b", "-a.b", "--yes", ""], "'@latest' 'a,b' '-a.b' --yes ''"),
        ("--out {}.json, then", "my plan", "--out 'my plan.json', then"),
        ("--input hsm={}.", "a;b", "--input 'hsm=a;b'."),
    ],
)
def test_on_windows_values_are_quoted_for_powershell(monkeypatch, text, value, line):
    monkeypatch.setattr(shell, "IS_POWERSHELL", True)
    assert command(text, value) == line


def test_powershell_calls_a_quoted_program_with_an_ampersand(monkeypatch):
    monkeypatch.setattr(shell, "IS_POWERSHELL", True)
    assert invocation([r"C:\My Tools\python.exe", "-V"]) == r"& 'C:\My Tools\python.exe' -V"


def test_a_request_body_for_powershell_has_no_double_quotes_to_lose(monkeypatch):
    monkeypatch.setattr(shell, "IS_POWERSHELL", True)
    line = shell.command("az rest --body {}", '{"old": null, "new": ["a b", true]}')
    assert line == "az rest --body '{''old'': None, ''new'': [''a b'', True]}'"
