"""The signature of a SAS, and what the read of one blob says about its key."""

from __future__ import annotations

from urllib.parse import parse_qsl

import pytest

from drengine.common.times import instant_ms

CONTAINER = "https://acct.blob.core.windows.net/backups"
KEY = b"""<UserDelegationKey><SignedOid>o</SignedOid><SignedTid>t</SignedTid>
<SignedStart>2026-01-01T00:00:00Z</SignedStart><SignedExpiry>2026-01-03T00:15:00Z</SignedExpiry>
<SignedService>b</SignedService><SignedVersion>2021-12-02</SignedVersion><Value>a2V5</Value>
</UserDelegationKey>"""


async def test_a_sas_has_a_fixed_version_and_the_signature_of_microsofts_sdk(
    azure, cloud, new_reply
):
    azure.answer(new_reply(body=KEY))
    sas = await cloud.storage.delegated_sas(CONTAINER, "crdwl", instant_ms("2026-01-01T00:15:00Z"))
    fields = dict(parse_qsl(sas.reveal()))
    assert (fields["sv"], fields["sp"]) == ("2021-12-02", "rcwdl")
    # From generateBlobSASQueryParameters of @azure/storage-blob, with the same values.
    assert fields["sig"] == "Wif8vSma8mUJ7eIvSGy0nH3KpD88NomCfr6XZD8wvSQ="


@pytest.mark.parametrize(
    ("code", "expected"),
    [("KeyVaultVaultNotFound", "KeyVaultVaultNotFound"), ("AuthorizationPermissionMismatch", "")],
)
async def test_only_an_error_about_the_key_shows_that_nobody_can_read_a_blob(
    azure, cloud, new_reply, code, expected
):
    azure.answer(*[new_reply(403, {"x-ms-error-code": code})] * 2)
    assert await cloud.storage.key_error(CONTAINER, "folder/blob") == expected
