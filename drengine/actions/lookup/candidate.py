"""Read how far somebody else has rebuilt an HSM, and who administers it. Nothing is changed."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Final

from drengine.azure.ports import Cloud, HsmData
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.gather import each
from drengine.engine.state.operations import OperationState
from drengine.estate.azure_resources import HsmResource, RoleAssignment
from drengine.estate.backup_shapes import MissingVersion
from drengine.estate.candidate_hsm import (
    Candidate,
    Stage,
    administrators_among,
    list_missing_versions,
)
from drengine.estate.inventory import Inventory

_AT_ONCE: Final = 16

_RESTORE_IS_RUNNING: Final = "restore operation is in progress"
"""Part of the message with which an HSM refuses every request during a full restore."""

_UPLOAD_DETAILS: Final = ("being restored", "being confirmed", "is active")
"""Parts of the `status_details` that Azure was recorded to give for a security domain."""


def recorded_versions(inventory: Inventory) -> set[tuple[str, str]]:
    """Return the name and version of each key in an inventory, in lower case."""
    return {(key["name"].lower(), key["version"].lower()) for key in inventory.get("keys") or ()}


async def read_missing_versions(
    cloud: Cloud, hsm: HsmResource, inventory: Inventory
) -> list[MissingVersion]:
    """Return every key version of an inventory that an HSM lacks.

    Raises:
        AzureError: its keys or their versions can't be listed.
    """
    data = cloud.hsm(hsm.uri)
    recorded_names = {name for name, _ in recorded_versions(inventory)}
    names = [name for name in await data.key_names() if name.lower() in recorded_names]
    listings = await each(data.versions, names, at_once=_AT_ONCE)
    present = {
        (name.lower(), key.version.lower())
        for name, versions in zip(names, listings, strict=True)
        for key in versions
    }
    return list_missing_versions(inventory, present)


async def read_administrators(cloud: Cloud, hsm: HsmResource) -> tuple[str, ...]:
    """Return the local administrators, or the initial ones of an HSM that has no local roles yet.

    Resource Manager shows an activation minutes late, so the local roles are always tried first.

    Raises:
        AzureError: the role assignments can't be read, and the HSM may be active.
    """
    assignments: Sequence[RoleAssignment] = ()
    try:
        assignments = await cloud.hsm(hsm.uri).role_assignments()
    except AzureError:
        if not _awaits_activation(hsm):
            raise
    if _awaits_activation(hsm) and not assignments:
        return _initial_administrators(hsm)
    return administrators_among(assignments)


def _initial_administrators(hsm: HsmResource) -> tuple[str, ...]:
    return tuple(sorted({admin.lower() for admin in hsm.admins}))


def _awaits_activation(hsm: HsmResource) -> bool:
    """Whether Resource Manager says that an HSM isn't activated. `Unknown` doesn't say that."""
    if hsm.activation_status == "Active":
        return False
    return hsm.activation_status == "NotActivated" or _is_being_created(hsm)


def _is_being_created(hsm: HsmResource) -> bool:
    return hsm.provisioning_state.lower() == "provisioning"


def _lacks_role(error: AzureError) -> bool:
    """Whether an HSM has refused the principal. Its firewall refuses with another code."""
    return error.service_code == "AccessDenied"


async def read_candidate(
    cloud: Cloud, hsm: HsmResource, versions: Collection[tuple[str, str]]
) -> Candidate:
    """Read a candidate's stage and principals. A refusal of the HSM is part of the result.

    Parameters:
        versions: the lower-case name and version of each known key of the lost HSM.

    Raises:
        AzureError: the HSM listed its role assignments, and then failed to list its keys.
    """
    if _awaits_activation(hsm):
        return await _read_before_activation(cloud, hsm)
    data = cloud.hsm(hsm.uri)
    try:
        assignments = await data.role_assignments()
    except AzureError as error:
        is_restoring = (
            error.status == HTTPStatus.CONFLICT or _RESTORE_IS_RUNNING in error.message.lower()
        )
        stage = Stage.RESTORING if is_restoring else Stage.ACTIVE
        return Candidate(hsm, stage, unread=error.message, is_refused=_lacks_role(error))
    administrators = administrators_among(assignments)
    others = {assignment.principal.lower() for assignment in assignments} - set(administrators)
    candidate = Candidate(hsm, Stage.ACTIVE, administrators, tuple(sorted(others)))
    try:
        names = await data.key_names()
    except NotAuthorized:
        return candidate
    if not names:
        return replace(candidate, stage=Stage.EMPTY)
    has_recorded_key = await _has_any_version(data, names, versions) if versions else None
    return replace(candidate, stage=Stage.RESTORED, has_recorded_key=has_recorded_key)


async def _read_before_activation(cloud: Cloud, hsm: HsmResource) -> Candidate:
    if _is_being_created(hsm):  # it has no address yet
        return Candidate(hsm, Stage.CREATING, _initial_administrators(hsm))
    candidate = Candidate(hsm, Stage.CREATED, await read_administrators(cloud, hsm))
    try:
        upload = await cloud.hsm(hsm.uri).upload_status()
    except AzureError as error:  # a private HSM may not be reachable yet
        return replace(candidate, is_refused=_lacks_role(error))
    if upload is None or upload.state is OperationState.FAILED:
        return candidate
    # What an HSM answers before its first upload isn't documented.
    if any(detail in upload.detail.lower() for detail in _UPLOAD_DETAILS):
        return replace(candidate, stage=Stage.UPLOADING)
    return candidate


async def _has_any_version(
    data: HsmData, names: Sequence[str], versions: Collection[tuple[str, str]]
) -> bool:
    """Whether an HSM has one of `versions`. A name proves nothing: anyone can create that key."""
    recorded_names = {name for name, _ in versions}
    for name in names:
        if name.lower() not in recorded_names:
            continue
        found = await data.versions(name)
        if any((name.lower(), key.version.lower()) in versions for key in found):
            return True
    return False
