"""A proxy's address is read as `az` reads it, and its password appears in no message or record."""

import base64
import sys

import pytest
import requests

from drengine.actions.action import CommandCall
from drengine.azure.cloud import AzureCloud
from drengine.azure.proxy import without_proxy_password
from drengine.azure.responses import error_reason
from drengine.cli.crash import redact
from drengine.common.errors import DrError, InputError
from drengine.host.commands.local import LocalCommands


async def test_a_proxy_without_a_scheme_is_used_with_its_password(
    azure, new_session, new_reply, monkeypatch
):
    azure.lab = False
    azure.answer(new_reply(200, body={"name": "x"}))
    monkeypatch.setenv("HTTPS_PROXY", azure.proxy.replace("http://", "ada:s3cret@"))
    async with AzureCloud(new_session(lab=False)) as cloud:
        assert await cloud.hsms.get("rg", "lab--hsm")
    assert set(azure.proxy_authorization) == {f"Basic {base64.b64encode(b'ada:s3cret').decode()}"}


@pytest.mark.parametrize(
    ("start", "error"),
    [
        ("ada:s3cret@", DrError),
        ("socks5://ada:s3cret@", DrError),
        ("http://ada:s3cret word@", DrError),
        ("http://ada:s3cret/word@", InputError),
        ("ada:s3cret#word@", InputError),
        ("http://ada:[s3cret@", InputError),
    ],
)
async def test_no_error_of_a_request_shows_the_password(
    azure, new_session, monkeypatch, start, error
):
    azure.refuse_tunnels = True
    monkeypatch.setenv("HTTPS_PROXY", azure.proxy.replace("http://", start))
    async with AzureCloud(new_session(lab=False)) as cloud:
        with pytest.raises(error) as caught:
            await cloud.hsms.get("rg", "lab--hsm")
    assert "s3cret" not in str(caught.value.to_json())


@pytest.mark.parametrize("password", ["s3cret/word", "s3cret#word", "s3cret?word"])
def test_what_the_library_of_the_azure_cli_says_of_a_wrong_address_is_masked(monkeypatch, password):
    address = f"http://ada:{password}@127.0.0.1:1"
    monkeypatch.setenv("HTTPS_PROXY", address)
    with pytest.raises(requests.RequestException, match="s3cret") as caught:
        requests.get("https://127.0.0.1:1", proxies={"https": address}, timeout=60)
    assert "s3cret" not in error_reason(caught.value) + redact(str(caught.value))


async def test_a_command_that_prints_its_proxy_leaves_no_password_for_the_journal(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("HTTPS_PROXY", "ada:s3cret@127.0.0.1:1")
    script = "import os; print(os.environ['HTTPS_PROXY']); exit(os.environ['HTTPS_PROXY'])"
    call = CommandCall(
        name="", arguments=(sys.executable, "-c", script), environment={}, seconds=60
    )
    ended = await LocalCommands(tmp_path, None).run(call)
    assert ended.output.strip() == ended.errors.strip() == "ada:•••@127.0.0.1:1"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("via ada:p%40ss@proxy", "via ada:•••@proxy"),
        ("user ada:p@ss failed", "user ada:••• failed"),
        ("Proxy-Authorization: Basic YWRhOnBAc3M=", "Proxy-Authorization: Basic •••"),
        ("record=p@ss", "record=p@ss"),
    ],
)
def test_the_password_is_masked_in_each_form_in_which_it_is_used_as_one(text, shown):
    assert without_proxy_password(text, {"all_proxy": "http://ada:p%40ss@proxy:1"}) == shown
