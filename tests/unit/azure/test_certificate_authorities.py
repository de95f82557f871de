"""Sign-in and services trust the same certificate authorities, and use the same proxy."""

import os
import ssl
import subprocess

import certifi
import pytest
import requests
from azure.core.rest import HttpRequest

from drengine.azure.certificate_authorities import create_tls_context, tls_hint
from drengine.azure.endpoints import Endpoints
from drengine.azure.msal_http import msal_client
from drengine.azure.transport import SharedTransport, lab_proxy
from drengine.common.errors import InputFileError, LabMismatch

URL = "https://management.azure.com/"
SIGNED = {"Authorization": "Bearer t"}
VARIABLES = ("SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE")


@pytest.fixture
def places(authority, untrusted_authority, tmp_path, monkeypatch, azure, tools):
    tools("openssl")
    monkeypatch.setenv("HTTPS_PROXY", azure.proxy)
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)
    folder = tmp_path / "folder"
    folder.mkdir()
    (folder / "company.pem").write_bytes(authority.file.read_bytes())
    subprocess.run(["openssl", "rehash", folder], check=True)
    return {
        "file": authority.file,
        "folder": folder,
        "other": untrusted_authority.file,
        "gone": "/no/such",
    }


def sign_in_request():
    with msal_client(create_tls_context(os.environ, lab=False), 20) as client:
        return client.get(URL, headers=SIGNED).status_code


@pytest.mark.parametrize(
    "named",
    [
        {"SSL_CERT_FILE": "file"},
        {"SSL_CERT_DIR": "folder"},
        {"REQUESTS_CA_BUNDLE": "folder"},
        {"CURL_CA_BUNDLE": "file"},
        {"SSL_CERT_FILE": "other", "REQUESTS_CA_BUNDLE": "file"},
        {"SSL_CERT_FILE": "file", "REQUESTS_CA_BUNDLE": "other"},
        {"REQUESTS_CA_BUNDLE": "file", "CURL_CA_BUNDLE": "gone", "SSL_CERT_DIR": "gone"},
    ],
    ids=str,
)
async def test_each_usual_variable_serves_sign_in_and_services(
    named, places, azure, new_reply, monkeypatch
):
    for name, place in named.items():
        monkeypatch.setenv(name, str(places[place]))
    monkeypatch.setenv("HTTPS_PROXY", azure.proxy.replace("http://", "ada:word@"))
    azure.answer(new_reply(200), new_reply(200))
    assert sign_in_request() == 200
    transport = SharedTransport(Endpoints(), lab=False)
    monkeypatch.setattr(transport, "_check_origin", lambda *_: None)  # the mock says it is a lab
    try:
        assert (await transport.send(HttpRequest("GET", URL, headers=SIGNED))).status_code == 200
    finally:
        await transport.shutdown()


def test_a_lab_session_trusts_no_default_ca_and_no_folder_of_the_shell(places, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(places["other"]))
    monkeypatch.setenv("SSL_CERT_DIR", str(places["folder"]))
    context = create_tls_context(os.environ, lab=True)
    with msal_client(context, 20) as client, pytest.raises(requests.exceptions.SSLError):
        client.get(URL)
    assert len(context.get_ca_certs()) == 1
    assert create_tls_context({}, lab=True).get_ca_certs() == []


def test_only_a_bundle_replaces_the_public_cas(authority):
    public = len(ssl.create_default_context(cafile=certifi.where()).get_ca_certs())
    counts = [
        len(create_tls_context({name: str(authority.file)}, lab=False).get_ca_certs())
        for name in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE")
    ]
    assert counts == [public + 1, 1]


@pytest.mark.parametrize("name", ["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"])
@pytest.mark.parametrize(
    ("place", "reason"),
    [("gone", "No such file"), ("text", "no valid PEM certificate"), ("", "openssl rehash")],
)
def test_an_unusable_file_is_reported_with_its_variable(name, place, reason, tmp_path):
    (tmp_path / "text").write_text("no certificate")
    with pytest.raises(InputFileError, match=f"{name} names .*{tmp_path / place}.*{reason}"):
        create_tls_context({name: str(tmp_path / place)}, lab=False)


@pytest.mark.usefixtures("places")
def test_a_refused_certificate_names_the_variable_that_was_skipped(monkeypatch):
    monkeypatch.setenv("CURL_CA_BUNDLE", "/no/such")
    with pytest.raises(requests.exceptions.SSLError) as caught:
        sign_in_request()
    assert "CURL_CA_BUNDLE names /no/such, which cannot be read" in tls_hint(caught.value)
    assert tls_hint(OSError("connection refused")) == ""


def test_a_labs_proxy_needs_no_scheme_but_must_be_on_this_machine():
    assert lab_proxy({"HTTPS_PROXY": "localhost:8080"}) == "http://localhost:8080"
    with pytest.raises(LabMismatch, match="another host"):
        lab_proxy({"HTTPS_PROXY": "proxy.example.test:8080"})
