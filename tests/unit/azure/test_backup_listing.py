"""What the listing of a backup container shows: folders in any letter case, tiers, refusals."""

from __future__ import annotations

from drengine.common.secret import Secret
from drengine.estate.azure_resources import StorageTarget

TARGET = StorageTarget("https://lab-acct.blob.core.windows.net/backups")


def listing(entries):
    return f"<EnumerationResults><Blobs>{''.join(entries)}</Blobs></EnumerationResults>".encode()


async def test_folders_are_found_in_any_case_and_ordered_by_time(azure, cloud, new_reply):
    names = ["mhsm-Prod-2", "mhsm-other-1", "mhsm-prod-1"]
    body = listing(f"<BlobPrefix><Name>{one}/</Name></BlobPrefix>" for one in names)
    azure.script = lambda _: new_reply(200, body=body)

    assert await cloud.storage.list_folders(TARGET, "mhsm-prod-") == ["mhsm-prod-1", "mhsm-Prod-2"]
    assert "prefix=mhsm-&" in azure.arrivals[-1].target


async def test_a_blob_in_the_archive_tier_is_marked(azure, cloud, new_reply):
    blob = "<Blob><Name>{0}</Name><Properties><AccessTier>{0}</AccessTier></Properties></Blob>"
    azure.script = lambda _: new_reply(200, body=listing(map(blob.format, ("Archive", "Cold"))))

    assert [one.archived for one in await cloud.storage.list_blobs(TARGET, "")] == [True, False]


async def test_a_sas_that_shared_key_rules_forbid_is_refused(azure, cloud, new_reply):
    error = {"code": "KeyBasedAuthenticationNotPermitted", "message": "no shared keys"}
    azure.script = lambda _: new_reply(403, body={"error": error})
    target = StorageTarget(TARGET.container_url, Secret("sp=rl&sig=abcdefghijklmnop"))

    assert "no shared keys" in await cloud.storage.refusal_of_sas(target)
