"""The keys of Key Vaults through drengine's own adapter, in a lab that has two of them."""

import uuid

import pytest
from azure.core.rest import HttpRequest

from drengine.azure.cloud import AzureCloud
from drengine.azure.request_log import collect_exchanges
from drengine.azure.vaults import parse_vault
from drengine.common.errors import AzureError
from drengine.lab.hsm.jose import b64, seal_direct
from drengine.lab.hsm.keysapi import BACKUP_KID
from drengine.lab.spec import EstateSpec, KeySpec, VaultSpec

pytestmark = pytest.mark.expensive

TWO_VAULTS = EstateSpec(
    keys=(KeySpec("app-wrap"),),
    groups=(),
    standalone=(),
    vaults=(
        VaultSpec("contoso--we", "westeurope", (KeySpec("tde", versions=2),)),
        VaultSpec("contoso--ne", "northeurope"),
        VaultSpec("contoso--us", "eastus", purge_protection=False),
    ),
)


@pytest.fixture(scope="module")
def lab(start_lab):
    yield from start_lab(estate=TWO_VAULTS)


async def test_a_key_is_copied_within_its_geography_with_all_versions_and_only_once(lab, sign_in):
    async with AzureCloud(sign_in(lab)) as cloud:
        vaults = {one.name: one for one in await cloud.vaults.all()}
        here, there, far = (vaults[f"contoso--{name}"] for name in ("we", "ne", "us"))
        assert (here.purge_protection, far.purge_protection) == (True, False)
        assert await cloud.vaults.versions(there, "tde") == ()
        with collect_exchanges() as exchanges:
            await cloud.vaults.put_copy(here, there, "tde")
        backup = b64(seal_direct(bytes(64), b"", BACKUP_KID).encode())[:80]
        assert exchanges
        assert backup not in repr(exchanges)
        copied, original = [await cloud.vaults.versions(one, "tde") for one in (there, here)]
        assert [(one.version, one.n) for one in copied] == [(o.version, o.n) for o in original]
        assert len(copied) == 2
        with pytest.raises(AzureError) as taken:
            await cloud.vaults.put_copy(here, there, "tde")
        assert taken.value.status == 409
        with pytest.raises(AzureError) as outside:
            await cloud.vaults.put_copy(here, far, "tde")
        assert outside.value.status == 400


async def test_an_identity_gets_what_it_lacks_and_keeps_what_it_had(lab, sign_in):
    async with AzureCloud(sign_in(lab)) as cloud:

        async def there():
            return next(one for one in await cloud.vaults.all() if one.name == "contoso--ne")

        url = f"https://management.azure.com{(await there()).id}"
        permissions = {"keys": ["list"], "secrets": ["get"]}
        policy = {"tenantId": "t", "objectId": "somebody", "permissions": permissions}
        body = {"properties": {"accessPolicies": [policy]}}
        assert lab.call("PUT", f"{url}/accessPolicies/add?api-version=2025-05-01", body)[0] == 200
        assert not await cloud.vaults.may_use_keys(await there(), "somebody")
        await cloud.vaults.put_access(await there(), "somebody")
        assert await cloud.vaults.may_use_keys(await there(), "somebody")
        assert (await there()).policies["somebody"] == ("get", "list", "unwrapkey", "wrapkey")
        found = lab.call("GET", f"{url}?api-version=2025-05-01")[2]["properties"]["accessPolicies"]
        kept = {one["objectId"]: one["permissions"] for one in found}
        assert kept["somebody"]["secrets"] == ["get"]


async def test_a_vault_that_uses_roles_gives_one_instead_of_a_policy(lab, sign_in):
    async with AzureCloud(sign_in(lab)) as cloud:

        async def far():
            return next(one for one in await cloud.vaults.all() if one.name == "contoso--us")

        url = f"https://management.azure.com{(await far()).id}?api-version=2025-05-01"
        change = {"properties": {"enableRbacAuthorization": True}}
        request, manager = HttpRequest("PATCH", url, json=change), cloud._resource_manager()
        await cloud._pipeline.send("changing a vault", lambda: manager.send_request(request))
        vault = await far()
        assert vault.uses_roles
        principal = str(uuid.uuid4())
        await cloud.vaults.put_access(vault, principal, "TDE")
        assert await cloud.vaults.keys_with_own_role(vault, principal) == {"tde"}
        assert not await cloud.vaults.may_use_keys(vault, principal)
        for _ in range(2):  # the second time it is there already
            await cloud.vaults.put_access(vault, principal)
        assert await cloud.vaults.may_use_keys(vault, principal)
        assert not await cloud.vaults.may_use_keys(vault, str(uuid.uuid4()))


async def test_a_new_key_says_which_run_made_it(lab, sign_in):
    async with AzureCloud(sign_in(lab)) as cloud:
        vault = next(one for one in await cloud.vaults.all() if one.name == "contoso--ne")
        await cloud.vaults.create_key(
            vault,
            "tde-2",
            "RSA",
            2048,
            {"drengine-run": "r-1"},
            expires=4_102_444_800,
            operations=["unwrapKey", "wrapKey"],
        )
        (made,) = await cloud.vaults.versions(vault, "tde-2")
        assert (made.kty, made.tags, made.exp) == ("RSA", {"drengine-run": "r-1"}, 4_102_444_800)
        assert made.key_ops == ("unwrapKey", "wrapKey")
        assert not await cloud.vaults.has_deleted(vault, "tde-2")


def test_a_security_perimeter_is_no_open_network():
    rules = {"defaultAction": "Allow", "bypass": "AzureServices"}
    properties = {"publicNetworkAccess": "SecuredByPerimeter", "networkAcls": rules}
    assert not parse_vault({"properties": properties}).lets_in
