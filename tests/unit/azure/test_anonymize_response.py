"""What a recorded answer keeps, and that no secret or name is in it."""

import base64
import json
import random
import re
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import quote

import pytest
import yaml
from support.recordings import KEY_VAULT_RECORDINGS, needs_recordings

from drengine.azure.anonymize_response import ResponseCleaner
from drengine.estate.azure_error_codes import SERVICE_CODES

GUID = "0b1f6471-1bf0-4dda-aec3-cb9272f09590"
ID = f"/subscriptions/{GUID}/resourceGroups/contoso-dr/providers/Microsoft.KeyVault/managedHSMs"
HSM = {
    "id": f"{ID}/contoso-hsm",
    "name": "contoso-hsm",
    "type": "Microsoft.KeyVault/managedHSMs",
    "sku": {"family": "B", "name": "Standard_B1"},
    "tags": {"owner": "ada@contoso.com"},
    "identity": {"type": "UserAssigned", "userAssignedIdentities": {f"{ID}/backup": {}}},
    "properties": {
        "hsmUri": "https://contoso-hsm.managedhsm.azure.net/",
        "provisioningState": "Succeeded",
        "statusMessage": "The Managed HSM is provisioned",
        "softDeleteRetentionInDays": 90,
        "enableSoftDelete": True,
        "networkAcls": {"ipRules": [{"value": "203.0.113.10"}], "bypass": "None"},
        "createdAt": "2026-11-22T03:04:05.678Z",
    },
}
KEY = {
    "key": {
        "kid": "https://contoso-hsm.managedhsm.azure.net/keys/payroll/0123456789abcdef",
        "kty": "RSA-HSM",
        "key_ops": ["wrapKey", "unwrapKey"],
        "n": "AQAB",
    },
    "attributes": {"created": 1_700_000_000, "recoveryLevel": "Recoverable+Purgeable"},
}
FAILURE = {"status": "Failed", "error": {"code": "Conflict", "message": "no", "innererror": None}}
HEADERS = {
    "azure-asyncoperation": f"https://management.azure.com{ID}/x/operations/1?api-version=2023-07-01",
    "content-type": "application/json; charset=utf-8",
    "location": "https://contoso-hsm.managedhsm.azure.net/backup/77/pending?sig=abc",
    "retry-after": "10",
    "www-authenticate": 'Bearer authorization="https://login.microsoftonline.com/t"',
    "x-ms-error-code": "ContainerNotFound",
    "x-ms-keyvault-network-info": "conn_type=Ipv4;addr=203.0.113.10",
    "x-ms-request-id": GUID,
}
URLS = (
    f"https://management.azure.com{ID}/contoso-hsm?api-version=2023-07-01",
    "https://contoso-hsm.managedhsm.azure.net/keys/payroll/0123/wrapkey?api-version=7.5",
    "https://contosobackups.blob.core.windows.net/hsm/mhsm-contoso?restype=container&comp=list",
)


def secrets(chance: random.Random) -> Iterator[str]:
    """Secrets of every form that Azure, or a person, has."""
    raw = chance.randbytes(48)
    yield base64.urlsafe_b64encode(raw).decode().rstrip("=")
    yield base64.b64encode(raw).decode()
    yield raw.hex()
    yield "eyJhbGciOiJSUzI1NiJ9." + base64.urlsafe_b64encode(raw).decode()
    yield f"sv=2021-12-02&sr=c&sig={quote(base64.b64encode(raw[:32]).decode(), safe='')}"
    yield f"https://acct.blob.core.windows.net/c?sig={raw.hex()}"
    yield f"-----BEGIN PRIVATE KEY-----\n{base64.b64encode(raw).decode()}\n"
    yield json.dumps({"EncData": {"data": [raw.hex()]}, "k": raw.hex()})
    yield "".join(chance.choices("123456789", k=16))
    yield "".join(chance.choices("bcdfghjklmnpqrstvwxz", k=12)).title()
    yield "correct-horse-battery-staple"
    yield "Zebra/Quartz/Walnut7"


def planted(value: Any, secret: str) -> Iterator[Any]:
    """The value with the secret at each place in turn: each member name, and each value."""
    yield secret
    if isinstance(value, dict):
        for name, part in value.items():
            others = {key: one for key, one in value.items() if key != name}
            yield {**others, secret: part}
            yield from ({**value, name: one} for one in planted(part, secret))
    elif isinstance(value, list):
        for at, part in enumerate(value):
            yield from ([*value[:at], one, *value[at + 1 :]] for one in planted(part, secret))


def planted_urls(url: str, secret: str) -> Iterator[str]:
    head, *segments = url.partition("?")[0].removeprefix("https://").split("/")
    shown = quote(secret, safe="")
    yield f"{url}&token={shown}"
    yield f"https://{head}/{'/'.join(segments)}?{shown}"
    yield f"https://{head}/{'/'.join(segments)}?api-version={shown}"
    yield f"https://user:{shown}@{head}/{'/'.join(segments)}"
    yield f"{url}#{shown}"
    for at in range(len(segments) + 1):
        yield f"https://{head}/{'/'.join([*segments[:at], shown, *segments[at:]])}"
        yield f"https://{head}/{'/'.join([*segments[:at], shown, *segments[at + 1 :]])}"


def assert_absent(secret: str, cleaned: dict[str, Any]) -> None:
    """No piece of eight characters may arrive, but for what Azure itself writes."""
    known = "https://acct.blob.core.windows.net/c -----BEGIN PRIVATE KEY-----"
    found = json.dumps(cleaned).lower()
    for at in range(len(secret) - 7):
        piece = secret[at : at + 8]
        assert piece.lower() not in found or piece in known, (secret, cleaned)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_no_secret_arrives_from_any_place_of_an_answer(seed: int) -> None:
    cleaner, chance = ResponseCleaner(b"key"), random.Random(seed)
    for secret in secrets(chance):
        for document in (HSM, KEY, FAILURE, {"value": [KEY]}):
            for body in planted(document, secret):
                sent = json.dumps(body).encode()
                assert_absent(secret, cleaner.answer("GET", URLS[0], 200, HEADERS, sent))
        for name in HEADERS:
            for headers in ({**HEADERS, name: secret}, {**HEADERS, secret.lower(): "1"}):
                assert_absent(secret, cleaner.answer("GET", URLS[0], 200, headers, b""))
        for url in URLS:
            for one in planted_urls(url, secret):
                assert_absent(secret, cleaner.answer("GET", one, 200, {"location": one}, b""))
                told = json.dumps({"nextLink": one, "id": one}).encode()
                assert_absent(secret, cleaner.answer("GET", url, 200, {}, told))


@pytest.mark.parametrize(
    "wrap",
    [
        lambda secret: secret.encode(),
        lambda secret: f"<html>{secret}</html>".encode(),
        lambda secret: f"<!DOCTYPE html><p>{secret}</p>".encode(),
        lambda secret: f"<Blobs><Blob><Name>{secret}</Name></Blob><V>{secret}</V></Blobs>".encode(),
        lambda secret: f'<UserDelegationKey a="{secret}">{secret}</UserDelegationKey>'.encode(),
        lambda secret: b"\x00\xff" + secret.encode(),
        lambda secret: f'{{"value": "{secret}'.encode(),
        lambda secret: secret.encode("utf-16"),
    ],
)
def test_no_secret_arrives_from_a_body_that_is_no_json(wrap: Callable[[str], bytes]) -> None:
    secret = "Q7b2x9LkPz81vTqm"
    assert_absent(secret, ResponseCleaner(b"key").answer("GET", URLS[2], 200, {}, wrap(secret)))


@pytest.mark.parametrize(
    "text", ["https://" + "a." * 500_000, "/" * 1_000_000, "Aa" * 500_000, "a@" * 500_000]
)
def test_a_huge_text_leaves_no_more_than_its_place(text: str) -> None:
    found = ResponseCleaner(b"key").answer(
        "GET", URLS[0], 200, {}, json.dumps({"id": text}).encode()
    )
    assert found["body"] == {"id": "<text>"}


def test_names_become_the_same_pseudonym_wherever_they_are() -> None:
    cleaner = ResponseCleaner(b"key")
    cleaned = cleaner.answer("GET", URLS[0], 200, HEADERS, json.dumps(HSM).encode())
    name = cleaned["body"]["name"]
    assert name.startswith("name-")
    assert cleaned["body"]["id"].endswith(f"/Microsoft.KeyVault/managedHSMs/{name}")
    assert cleaned["url"].endswith(f"/managedHSMs/{name}?api-version=2023-07-01")
    assert cleaned["body"]["properties"]["hsmUri"] == f"https://{name}.managedhsm.azure.net/"
    assert cleaner.answer("GET", URLS[1], 200, {}, b"")["url"].startswith(f"https://{name}.")
    text = json.dumps(cleaned)
    for private in ("contoso", GUID, "203.0.113.10", "ada", "owner"):
        assert private not in text


def test_another_key_gives_other_pseudonyms() -> None:
    assert ResponseCleaner(b"one").url(URLS[0]) != ResponseCleaner(b"two").url(URLS[0])


def test_states_codes_forms_and_small_numbers_are_kept() -> None:
    cleaned = ResponseCleaner(b"key").answer("GET", URLS[0], 200, HEADERS, json.dumps(HSM).encode())
    properties = cleaned["body"]["properties"]
    assert properties["provisioningState"] == "Succeeded"
    assert properties["softDeleteRetentionInDays"] == 90
    assert properties["enableSoftDelete"] is True
    assert properties["statusMessage"] == "<text>"
    assert properties["createdAt"] == "0000-00-00T00:00:00.000Z"
    assert cleaned["body"]["sku"] == {"family": "B", "name": "Standard_B1"}
    assert cleaned["headers"]["retry-after"] == 10
    assert cleaned["headers"]["x-ms-error-code"] == "ContainerNotFound"
    key = ResponseCleaner(b"key").value("", KEY)
    assert key["key"]["key_ops"] == ["wrapKey", "unwrapKey"]
    assert key["key"]["n"] == "<text>"
    assert key["attributes"] == {"created": "<number>", "recoveryLevel": "Recoverable+Purgeable"}


def test_a_listing_of_storage_keeps_its_members() -> None:
    body = "\ufeff<?xml version='1.0'?><EnumerationResults><Blobs><Blob><Name>a/b</Name></Blob>"
    body += "<Blob><Properties><Etag>1</Etag></Properties></Blob></Blobs><NextMarker /></EnumerationResults>"
    found = ResponseCleaner(b"key").answer("GET", URLS[2], 200, {}, body.encode())["body"]
    blob = found["EnumerationResults"]["Blobs"]["Blob"]
    assert list(blob) == ["Name", "Properties"]
    assert found["EnumerationResults"]["NextMarker"] is None


@needs_recordings
def test_the_members_of_recorded_answers_keep_their_names() -> None:
    def names(value: Any) -> Iterator[str]:
        if isinstance(value, dict):
            for name, part in value.items():
                yield name
                if name not in ("tags", "userAssignedIdentities"):
                    yield from names(part)
        elif isinstance(value, list):
            for part in value:
                yield from names(part)

    cleaner = ResponseCleaner(b"key")
    files = sorted(KEY_VAULT_RECORDINGS.glob("2023*.yaml"))
    assert files
    for file in files:
        for each in yaml.load(file.read_text(), Loader=yaml.CSafeLoader)["interactions"]:
            body = each["response"]["body"] or ""
            if isinstance(body, str) and body.startswith("{"):
                answer = json.loads(body)
                assert list(names(cleaner.value("", answer))) == list(names(answer)), file.name


def clean(body: Any, status: int = 400) -> Any:
    sent = json.dumps(body).encode()
    return ResponseCleaner(b"key").answer("GET", URLS[0], status, {}, sent)["body"]


def test_every_error_code_is_kept_also_one_that_drengine_has_never_seen() -> None:
    for code in (*SERVICE_CODES, "RateLimiting", "ZebraQuotaGlitch403", "Key403Walnut", "40925"):
        error = {"code": code, "innererror": {"code": code}, "details": [{"code": code}]}
        assert clean({"error": error}) == {"error": error}


@pytest.mark.parametrize("holder", ["tags", "properties"])
def test_a_code_that_a_user_may_have_written_is_not_kept(holder: str) -> None:
    assert "Contoso" not in json.dumps(clean({holder: {"code": "ContosoPayroll"}}, 200))


def test_a_refused_api_version_keeps_only_the_versions_of_its_message() -> None:
    message = "contoso at 10.1.2.3: API version '2025-01-01'. Supported: '2021-11-01-preview, 7.5'."
    assert clean({"error": {"message": message}})["error"]["message"].split() == [
        *("<text>", "2025-01-01", "2021-11-01-preview", "7.5")
    ]


def test_built_in_roles_permissions_skus_ports_and_versions_are_kept() -> None:
    roles = "/providers/Microsoft.Authorization/roleDefinitions"
    body = {
        "roleDefinitionId": f"{roles}/e147488a-f6f5-4113-8e2d-b22465e65bf6",
        "actions": ["Microsoft.Sql/*/read", "*"],
        "sku": {"name": "Standard_RAGZRS"},
        "apiVersions": ["2026-02-01"],
    }
    assert clean(body, 200) == body
    assert GUID not in clean({"roleDefinitionId": f"{roles}/{GUID}"}, 200)["roleDefinitionId"]
    url = ResponseCleaner(b"key").url("https://kv.vault.azure.net:443/keys/tde/01/unwrapkey")
    assert re.sub(r"name-\w+", "N", url) == "https://N.vault.azure.net:443/keys/N/N/unwrapkey"
