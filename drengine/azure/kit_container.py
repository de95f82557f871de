"""List, read and create the blobs of a kit with azure-storage-blob. None is ever overwritten."""

from typing import Any, Final

from azure.storage.blob import BlobProperties
from azure.storage.blob.aio import ContainerClient

from drengine.azure.pipeline import Pipeline
from drengine.azure.storage import LISTING_OPTIONS
from drengine.azure.transport import MAX_BODY_BYTES
from drengine.common.errors import AzureError, UnknownOutcome
from drengine.estate.api_versions import BLOB_API

_PART_BYTES: Final = MAX_BODY_BYTES // 2
_SINGLE_PUT_BYTES: Final = 5000 * 1024 * 1024
"""Every blob is one Put Blob: the daily job's role isn't known to allow an upload in blocks."""
_ARCHIVED: Final = ("BlobArchived", "BlobBeingRehydrated")
_EXISTS: Final = (
    *("BlobAlreadyExists", "ConditionNotMet", *_ARCHIVED),
    "UnauthorizedBlobOverwrite",  # the response to the daily job, which may only add blobs
    # Azure doesn't document whether it checks these or the condition first.
    *("BlobImmutableDueToPolicy", "BlobImmutableDueToLegalHold"),
)
_FIRST_PAGE: Final = 50
"""Most readers want only the newest record, which is listed first."""


class KitContainer:
    """The blob container of a kit. Every method raises `AzureError` if the service refuses.

    A blob in the archive tier is treated as missing: reading it would take hours, and the other
    blobs can be read now.

    Attributes:
        archived: the names of the blobs that were found in the archive tier so far.
    """

    def __init__(self, pipeline: Pipeline, url: str) -> None:
        self._pipeline = pipeline
        self._url = url
        self.archived: frozenset[str] = frozenset()
        self._client = ContainerClient.from_container_url(
            url,
            credential=pipeline.credential,
            # The SDK's default is its newest version, which not every region has yet.
            api_version=BLOB_API,
            max_single_get_size=_PART_BYTES,
            max_chunk_get_size=_PART_BYTES,
            max_single_put_size=_SINGLE_PUT_BYTES,
            **pipeline.client_options(),
        )

    async def page(self, prefix: str, marker: str) -> tuple[list[str], str]:
        """Return one page of sorted blob names, and the next marker ("" after the last page).

        Directories and archived blobs are left out; the latter are added to `archived`. Pass an
        empty `marker` for the first page.
        """

        async def list_page() -> tuple[list[str], str]:
            size = None if marker else _FIRST_PAGE
            blobs = self._client.list_blobs(
                prefix, include=["metadata"], results_per_page=size, **LISTING_OPTIONS
            )
            pages: Any = blobs.by_page(marker or None)
            files = [blob async for blob in await anext(pages) if not _is_directory(blob)]
            names = [blob.name for blob in files if blob.blob_tier != "Archive"]
            self.archived = (self.archived | {blob.name for blob in files}) - set(names)
            return names, pages.continuation_token or ""

        return await self._pipeline.read(f"listing {self._url}/{prefix}", list_page)

    async def read(self, name: str, max_bytes: int) -> bytes | None:
        """Return a blob's content; None if it is missing, archived or larger than `max_bytes`."""

        async def download() -> bytes | None:
            stream = await self._client.download_blob(name)
            return await stream.readall() if stream.size <= max_bytes else None

        what = f"reading {self._url}/{name}"
        try:
            data = await self._pipeline.find(what, download, absent=("BlobNotFound",))
        except AzureError as error:
            if error.service_code not in _ARCHIVED:
                raise
            self.archived = self.archived | {name}
            return None
        self.archived = self.archived - {name}
        return data

    async def create(self, name: str, data: bytes) -> bool:
        """Create a blob unless it exists; return whether it now has this content.

        Raises:
            AzureError: the service refused, or the upload's outcome was unknown and the blob
                doesn't have this content. The latter error is transient.
        """
        blob = self._client.get_blob_client(name)
        try:
            await self._pipeline.send(
                f"writing {self._url}/{name}", lambda: blob.upload_blob(data, overwrite=False)
            )
        except UnknownOutcome as error:
            if await self.read(name, len(data)) != data:
                raise AzureError(error.message, transient=True) from None
        except AzureError as error:
            if error.service_code not in _EXISTS:
                raise
            return await self.read(name, len(data)) == data
        return True


def _is_directory(blob: BlobProperties) -> bool:
    """Whether a blob is a directory, which a hierarchical namespace lists as an empty blob."""
    return not blob.size and "hdi_isfolder" in map(str.lower, blob.metadata or ())
