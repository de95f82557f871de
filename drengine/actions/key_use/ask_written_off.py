"""Ask an HSM or a primary instance that a run has written off whether it responds."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from http import HTTPStatus
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import PRIMARY
from drengine.azure.ports import Cloud
from drengine.common.addresses import NamedKeyStore, hsm_name
from drengine.common.azure_ids import region_key
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.common.no_read_retries import asking_once
from drengine.estate.recovery.written_off import is_instance

ASK_SECONDS: Final = 10.0
"""How long a run waits for all subjects together, in real time."""

_REFUSALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


def list_written_off(ctx: StepContext) -> list[str]:
    """Return the HSM and the primary instances that a run's plan declares lost."""
    subjects = set()
    lost_hsm = hsm_name(str(ctx.inputs.get("written_off") or ""))
    groups = ctx.plan.get("groups") if ctx.inputs.get("written_off_instances") else None
    for group in groups or ():
        partner = group.get("written_off")
        if partner and partner["role"] != PRIMARY:  # the role is that of the surviving instance
            subjects.add(partner["partner"].lower())
    lost_region = ctx.plan.get("lost")
    # Another runbook may have its own discovery of this name.
    if isinstance(lost_region, Mapping) and "failovers" in lost_region:
        lost_hsm = ctx.source.name
        subjects |= {
            member["id"].lower()
            for failover in lost_region["failovers"]
            if failover["data_loss"]
            for member in failover["members"]
            if region_key(str(member["location"])) == lost_region["region"]
        }
    # Under the target's name, it is the run's own HSM that responds.
    if lost_hsm and lost_hsm.lower() != str(ctx.inputs.get("target_hsm")).lower():
        subjects.add(lost_hsm.lower())
    return sorted(subjects)


async def find_responding(cloud: Cloud, subjects: Collection[str], hsm_suffix: str) -> set[str]:
    """Return the subjects that respond within `ASK_SECONDS`. Each gets one request."""
    responding: set[str] = set()

    async def ask(subject: str) -> None:
        try:
            if is_instance(subject):
                # Resource Manager may have a record of the instance, but none of its protector.
                await cloud.sql.protector(subject)
            else:
                await cloud.hsm(NamedKeyStore(subject, hsm_suffix).uri).ask()
        except AzureError as error:
            # Resource Manager refuses a read without the region, and a proxy has no error code.
            if is_instance(subject) or error.status not in _REFUSALS or not error.service_code:
                return
        responding.add(subject)

    try:
        async with asyncio.timeout(ASK_SECONDS):
            with asking_once():
                await each(ask, sorted(subjects), at_once=max(len(subjects), 1))
    except TimeoutError:
        pass  # the others count as silent
    return responding
