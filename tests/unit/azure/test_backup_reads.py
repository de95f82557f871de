"""The fields of a SAS, and what the read of one blob says about its key."""

from urllib.parse import parse_qsl

import pytest

from drengine.common.errors import AzureError
from drengine.common.times import instant_ms

CONTAINER = "https://acct.blob.core.windows.net/backups"
XML = {"content-type": "application/xml"}
NOW_MS = instant_ms("2026-01-01T00:15:00Z")
KEY = b"""<UserDelegationKey><SignedOid>o</SignedOid><SignedTid>t</SignedTid>
<SignedStart>2026-01-01T00:00:00Z</SignedStart><SignedExpiry>2026-01-03T00:15:00Z</SignedExpiry>
<SignedService>b</SignedService><SignedVersion>2021-12-02</SignedVersion><Value>a2V5</Value>
</UserDelegationKey>"""


async def test_a_sas_is_for_one_container_over_https_and_ends_with_its_key(azure, cloud, new_reply):
    azure.answer(new_reply(200, XML, KEY))
    sas = await cloud.storage.delegated_sas(CONTAINER, "crdwl", NOW_MS)
    fields = dict(parse_qsl(sas.reveal()))
    assert (fields["sr"], fields["sp"], fields["spr"]) == ("c", "rcwdl", "https")
    assert fields["sv"] == "2021-12-02", "every account has it, whatever the library's newest is"
    assert (fields["st"], fields["se"]) == ("2026-01-01T00:00:00Z", "2026-01-03T00:15:00Z")
    assert b"<Expiry>2026-01-03T00:15:00Z</Expiry>" in azure.arrivals[-1].body
    assert azure.arrivals[-1].headers["x-ms-version"] == "2021-12-02"


@pytest.mark.parametrize("part", [b"<SignedOid>o</SignedOid>", b"a2V5"])
async def test_no_sas_is_signed_with_a_part_of_a_key(azure, cloud, new_reply, part):
    azure.script = lambda _: new_reply(200, XML, KEY.replace(part, b""))
    with pytest.raises(AzureError, match="not understood"):
        await cloud.storage.delegated_sas(CONTAINER, "l", NOW_MS)


@pytest.mark.parametrize(
    ("code", "expected"),
    [("KeyVaultVaultNotFound", "KeyVaultVaultNotFound"), ("AuthorizationPermissionMismatch", "")],
)
async def test_only_an_error_about_the_key_shows_that_nobody_can_read_a_blob(
    azure, cloud, new_reply, code, expected
):
    azure.answer(*[new_reply(403, {"x-ms-error-code": code})] * 2)
    assert await cloud.storage.key_error(CONTAINER, "folder/blob") == expected
