"""The kit and the backups in Microsoft's Azurite, over HTTPS and with a bearer token."""

import base64
import json
import os
import re
import select
import socket
import socketserver
import subprocess
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from threading import Thread

import pytest
from azure.core.credentials import AccessTokenInfo
from azure.storage.blob import ContainerClient
from support.kits import Site, signer

from drengine.azure import auth
from drengine.azure.cloud import AzureCloud
from drengine.azure.endpoints import Endpoints
from drengine.azure.pipeline import Pipeline
from drengine.azure.transport import MAX_BODY_BYTES, SharedTransport
from drengine.common.errors import AzureError, KitUnavailable
from drengine.estate.azure_resources import StorageTarget
from drengine.kit.open import KitUse
from drengine.kit.publish import publish
from drengine.kit.seals import (
    PublishedSeal,
    put_bundle_file,
    put_seal,
    read_bundle_file,
    read_seals,
)

pytestmark = pytest.mark.tools("node")

AZURITE = Path(__file__).parents[3] / "build/azurite/node_modules/.bin/azurite-blob"
HOST, GUID = "contosodr.blob.core.windows.net", "11111111-1111-1111-1111-111111111111"
ACCOUNT_KEY = base64.b64encode(os.urandom(32)).decode()


class Tunnel(socketserver.StreamRequestHandler):
    """Ends every CONNECT at Azurite."""

    def handle(self):
        while self.rfile.readline().strip():
            pass
        with suppress(OSError), socket.create_connection(self.server.azurite) as target:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            other = {self.connection: target, target: self.connection}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                other[ready].sendall(data)


@pytest.fixture(scope="module")
def proxy(authority):
    if not AZURITE.exists():
        pytest.skip("Azurite is not installed: sh .ci/tools/conformance")
    authority.context_for(HOST)
    pem = authority.file.with_name(f"{HOST}.pem")
    words = [AZURITE, "--blobHost", "127.0.0.1", "--blobPort", "0", "--inMemoryPersistence"]
    words += ["--oauth", "basic", "--cert", pem, "--key", pem, "--disableTelemetry", "--silent"]
    env = {**os.environ, "AZURITE_ACCOUNTS": f"contosodr:{ACCOUNT_KEY}"}
    with (
        subprocess.Popen(
            words, env=env, cwd=pem.parent, stdout=subprocess.PIPE, text=True
        ) as child,
        socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as server,
    ):
        try:
            line = next(line for line in child.stdout if "listens" in line)
            server.azurite = ("127.0.0.1", int(re.findall(r"\d+", line)[-1]))
            Thread(target=server.serve_forever, daemon=True).start()
            yield f"http://127.0.0.1:{server.server_address[1]}"
            server.shutdown()
        finally:
            child.kill()


async def token(*_):
    now = int(time.time())
    claims = {"aud": "https://storage.azure.com", "iss": f"https://sts.windows.net/{GUID}/"}
    claims |= {"iat": now - 60, "nbf": now - 60, "exp": now + 3600, "oid": GUID, "tid": GUID}
    parts = (json.dumps(part).encode() for part in ({"alg": "RS256", "typ": "JWT"}, claims, ""))
    text = ".".join(base64.urlsafe_b64encode(part).decode().rstrip("=") for part in parts)
    return AccessTokenInfo(text, now + 3600)


@pytest.fixture
def container(proxy, authority, monkeypatch):
    """A new container. Azurite has no sign-in service, so only that part is replaced."""

    def open_session(*_, **__):
        transport = SharedTransport(Endpoints(), lab=False)
        return auth.AzureSession(
            Endpoints(), GUID, GUID, False, auth.CachedCredential(token), transport
        )

    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HTTPS_PROXY", proxy)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
    monkeypatch.setattr(auth, "open_session", open_session)
    with ContainerClient.from_container_url(
        f"https://{HOST}/kit{os.urandom(4).hex()}",
        ACCOUNT_KEY,
        api_version="2021-12-02",
        proxies={"https": proxy},
        use_env_settings=False,
        connection_verify=str(authority.file),
    ) as client:
        client.create_container()
        yield client


@pytest.fixture
def site(container, tmp_path):
    return Site(tmp_path, address=container.url)


# aiohttp warns that a large body may delay its event loop, but the kit has a loop of its own.
@pytest.mark.filterwarnings("ignore:Sending a large body")
def test_an_empty_machine_reads_every_page_of_records_and_a_large_object(site):
    large = os.urandom(MAX_BODY_BYTES + 1)
    with site.open() as kit:
        sha256 = kit.put_object(large)
        for day in range(55):
            kit.put_record("checks", {"day": day}, signer("job"))
        assert kit.flush()
    with site.open("new", words=site.words) as kit:
        records = list(kit.records("checks", by_job=True))
        assert sorted(one.body["day"] for one in records) == list(range(55))
        assert records[0].at_ms == max(one.at_ms for one in records)
        assert kit.get_object(sha256) == large


def test_the_slower_of_two_writers_builds_on_the_other_ones_version(site):
    with site.open() as first, site.open("second", words=site.words) as second:
        publish(first, lambda old: replace(old, known=(*old.known, "a")), signer("olga"))
        publish(second, lambda old: replace(old, known=(*old.known, "b")), signer("olga"))
    assert (second.version.number, second.content.known) == (3, ("a", "b"))


def test_an_empty_blob_and_a_missing_one_are_skipped(site, container):
    container.upload_blob("versions/000002.json", b"")
    with site.open() as kit:
        assert kit.get_object("0" * 64) is None
    assert (kit.chain, kit.problem, len(kit.skipped)) == (site.chain, None, 2)


def test_a_machine_uses_its_copy_when_the_container_is_gone(site, container):
    container.delete_container()
    with site.open(use=KitUse.READ) as kit:
        assert (kit.chain, type(kit.problem)) == (site.chain, KitUnavailable)


def test_the_directories_of_a_hierarchical_namespace_are_not_listed(site, container):
    container.upload_blob("runs/one", b"", metadata={"hdi_isfolder": "true"})
    container.upload_blob("runs/one/file", b"")
    with site.open() as kit:
        assert list(kit.storage.names("runs")) == ["runs/one/file"]


def test_an_archived_blob_is_left_out_and_known_until_it_is_rehydrated(site, container):
    blob = container.upload_blob("runs/file", b"text")
    blob.set_standard_blob_tier("Archive")
    with site.open() as kit:
        assert (list(kit.storage.names("runs")), kit.storage.archived_names()) == (
            [],
            {"runs/file"},
        )
        blob.set_standard_blob_tier("Hot")
        assert (kit.storage.read("runs/file"), kit.storage.archived_names()) == (b"text", set())


async def test_backups_are_listed_and_deleted_with_the_sign_in(container):
    for name in ("mhsm-Prod-1/a b", "mhsm-Prod-1/c", "mhsm-other-2/a", "mhsm-prod-notes"):
        container.upload_blob(name, b"12345")
    target = StorageTarget(container.url)
    async with AzureCloud(auth.open_session()) as cloud:
        assert container.url in await cloud.storage.containers(f"https://{HOST}")
        assert await cloud.storage.list_folders(target, "mhsm-prod-") == ["mhsm-Prod-1"]
        assert await cloud.storage.holds(container.url) == []
        for _ in range(2):
            await cloud.storage.delete_blob(target, "mhsm-Prod-1/c")
        blobs = await cloud.storage.list_blobs(target, "mhsm-Prod-1/")
    assert [(blob.name, blob.size) for blob in blobs] == [("mhsm-Prod-1/a b", 5)]


async def test_a_delegated_sas_allows_only_its_permissions(container):
    refusals = {}
    async with AzureCloud(auth.open_session()) as cloud:
        for permissions in ("rl", "r"):
            sas = await cloud.storage.delegated_sas(
                container.url, permissions, int(time.time() * 1000)
            )
            target = StorageTarget(container.url, sas)
            refusals[permissions] = await cloud.storage.refusal_of_sas(target, any_counts=True)
    assert refusals["rl"] == ""
    assert "AuthorizationPermissionMismatch" in refusals["r"]


def test_a_new_machine_reads_a_published_bundle(site):
    with site.open() as kit:
        seal = PublishedSeal("r-0123456789ab", "0" * 64, put_bundle_file(kit, b"archive"), {})
        put_seal(kit, seal, signer("olga"))
        assert kit.flush()
    with site.open("new", words=site.words) as kit:
        assert read_seals(kit) == read_seals(kit, seal.run) == [seal]
        assert read_bundle_file(kit, seal.archive) == b"archive"


@pytest.mark.parametrize("code", ["BlobImmutableDueToPolicy", "BlobImmutableDueToLegalHold"])
def test_writing_an_immutable_file_again_is_no_outage(site, container, monkeypatch, code):
    async def refuse(*_, **__):
        raise AzureError("it is immutable", status=409, service_code=code)

    container.upload_blob("bundles/file", b"text")
    with site.open() as kit:
        monkeypatch.setattr(Pipeline, "send", refuse)
        assert kit.storage.create("bundles/file", b"text")
        assert not kit.storage.create("bundles/file", b"other text")
