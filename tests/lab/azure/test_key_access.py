"""A key that was deleted, disabled or has expired is usable again by drengine's own requests."""

from dataclasses import replace

import pytest

from drengine.azure.cloud import AzureCloud
from drengine.estate.azure_resources import RoleAssignment
from drengine.lab import commands

pytestmark = pytest.mark.expensive

URI = "https://contoso--hsm.managedhsm.azure.net/"
OFFICER = "515eb02d-2335-4d2d-92f2-b1cbdf9c3778"


async def test_a_key_comes_back_with_all_its_versions_and_takes_new_dates(own_lab, sign_in):
    async with AzureCloud(sign_in(own_lab)) as cloud:
        data, me = cloud.hsm(URI), own_lab.status["object_id"]
        await data.put_role_assignment(RoleAssignment(str(me), "/", OFFICER, str(me)))
        before = [one.version for one in await data.versions("sqlmi-tde")]
        assert await data.purge_date("sqlmi-tde") is None
        commands.disaster(own_lab.home, "key-deleted", "sqlmi-tde")
        assert (await data.purge_date("sqlmi-tde") or "").endswith("Z")
        await data.recover_key("sqlmi-tde")
        versions = await data.versions("sqlmi-tde")
        assert [one.version for one in versions] == before
        await data.change_key(versions[0].kid, {"enabled": False, "exp": 4_102_444_800})
        first, second, _ = await data.versions("sqlmi-tde")
        assert (first.enabled, first.exp, second.enabled) == (False, 4_102_444_800, True)


async def test_a_key_without_a_rotation_policy_gets_a_new_version_like_its_newest(own_lab, sign_in):
    async with AzureCloud(sign_in(own_lab)) as cloud:
        data = cloud.hsm(URI)
        old = await data.newest("sqlmi-tde")
        assert old is not None
        await data.add_version(old, 4_102_444_800)
        new = await data.newest("sqlmi-tde")
        assert new is not None
        assert (new.bits, new.kty, new.key_ops, new.tags) == (
            old.bits,
            old.kty,
            old.key_ops,
            old.tags,
        )
        assert new.exp == 4_102_444_800
        assert (new.version == old.version, new.n == old.n) == (False, False)
        await data.add_version(new, None, min_bits=3072)
        await data.add_version(
            replace(new, name="signer", kty="EC-HSM", crv="P-384", key_ops=("sign",)), None
        )
        larger, signer = await data.newest("sqlmi-tde"), await data.newest("signer")
        assert larger is not None
        assert signer is not None
        assert (larger.bits, signer.crv) == (3072, "P-384")


async def test_a_database_without_a_long_term_policy_has_none(lab, sign_in):
    async with AzureCloud(sign_in(lab)) as cloud:
        (one, *_) = await cloud.sql.instances()
        assert await cloud.sql.retention(one.id, "orders") == {"days": 7}
