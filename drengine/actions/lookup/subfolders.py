"""Find backups that were copied into a subfolder, from which an HSM can't restore them."""

from collections import deque
from contextlib import suppress
from dataclasses import replace
from typing import Final

from drengine.azure.ports import Cloud
from drengine.common.errors import AzureError, InputError
from drengine.common.read_limit import read_timeout
from drengine.estate.azure_resources import StorageTarget
from drengine.estate.backup_folders import copy_command, folder_time_ms, split_container
from drengine.estate.hsm.lineage import Lineage, backups_for

SEARCH_SECONDS: Final = 15.0
_MAX_LISTINGS: Final = 20


async def find_in_subfolders(
    cloud: Cloud, target: StorageTarget, hsm: str, lineage: Lineage
) -> str:
    """Return the URL of the newest backup in the first subfolder that has one; else empty.

    The target's URL may name the folder to start in. The search is limited, because a container
    can hold anything, so an empty result proves nothing.
    """
    container_url, start = split_container(target.container_url)
    container = replace(target, container_url=container_url)
    prefixes = deque([f"{start}/" if start else ""])
    with suppress(AzureError, TimeoutError):
        async with read_timeout(SEARCH_SECONDS):
            for _ in range(_MAX_LISTINGS):
                if not prefixes:
                    break
                prefix = prefixes.popleft()
                paths = await cloud.storage.list_folders(container, prefix)
                backups = backups_for(hsm, (path.rpartition("/")[2] for path in paths), lineage)
                if prefix and backups.usable:
                    return f"{container_url}/{prefix}{backups.usable[0]}"
                prefixes.extend(f"{path}/" for path in paths if not folder_time_ms(path))
    return ""


def subfolder_error(backup_url: str) -> InputError:
    """Return the error for a backup below the top level of its container."""
    container_url, _ = split_container(backup_url)
    return InputError(
        f"the backup {backup_url} is in a subfolder, but an HSM restores only from the top level of"
        " a container",
        hint="Copy it there, or an earlier backup if this one is from after the loss:"
        f" {copy_command(backup_url, container_url)}\nThen use the container: "
        f"--input container_url={container_url}",
    )


async def refuse_subfolder_url(cloud: Cloud, url: str, hsm: str) -> None:
    """Raise `InputError` if a container's URL names a folder inside the container."""
    if split_container(url)[1]:
        backup_url = await find_in_subfolders(cloud, StorageTarget(url), hsm, Lineage())
        raise subfolder_error(backup_url or f"{url}/BACKUP_FOLDER")
