"""Find out whether the fleet's database would be lost with the HSM or its region."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from typing import Final

from drengine.app.check.run import Job
from drengine.app.connect import signed_in
from drengine.app.home import Home
from drengine.azure.blocking_calls import run_in_loop
from drengine.errors import DrError
from drengine.evidence.report.readiness import Check, Todo
from drengine.model.addresses import is_loopback
from drengine.model.cloud import find_named
from drengine.model.consumers import POSTGRES_SERVER
from drengine.model.ids import region_key
from drengine.model.protected import Protected

_POSTGRES_ADDRESS: Final = re.compile(
    rf"([a-z0-9-]+)\.(?:privatelink\.)?postgres\.database\.[a-z.]+|/.+/{POSTGRES_SERVER}/([a-z0-9-]+)"
)
_MOVE_DATABASE: Final = (
    "If the HSM is lost, no worker can run its recovery. Move the database to a server in another"
    " region that uses Microsoft-managed keys."
)


def with_fleet_database(job: Job, configured: str, check: Check, protected: Protected) -> Check:
    """Add a finding if the fleet's database uses the HSM's keys, and a remark about its region.

    Parameters:
        configured: `fleet_database` of `drengine.yaml`, a host name or resource id. If it is
            empty, the hosts of the job's own database are checked.
        protected: the resources that the check found.
    """
    todo = list(check.todo)
    remarks = list(check.known)
    addresses = [configured] if configured else _database_hosts(job.home)
    for address in addresses:
        server = _server_name(address)
        id_suffix = f"/{POSTGRES_SERVER}/{server}"  # a server's name is unique in its cloud
        for resource in sorted(protected.resources):
            is_database = resource.id == address.lower() or resource.id.endswith(id_suffix)
            if resource.is_consumer and is_database:
                text = (
                    f"the fleet's database depends on {check.hsm}: the {resource.kind}"
                    f" {resource.name}"
                )
                todo.append(Todo("fleet-database", f"{text} uses its keys", _MOVE_DATABASE))
        if server:
            remarks += run_in_loop(_region_advice(job, server, check.hsm))
        elif not address.startswith("/"):  # a host name, such as an alias
            remarks.append(
                f"the fleet's database {address} wasn't checked, because that isn't an Azure"
                " server's own name. Set fleet_database in drengine.yaml: drengine explain check"
            )
        elif len(todo) == len(check.todo):  # a resource id that matches no consumer
            remarks.append(
                f"{address} isn't a known user of the keys; whether it exists wasn't checked"
            )
    return replace(check, todo=tuple(todo), known=tuple(remarks))


def _server_name(address: str) -> str:
    """Return the Azure PostgreSQL server in a host name or resource id; empty if it has none."""
    match = _POSTGRES_ADDRESS.fullmatch(address.lower())
    if not match:
        return ""
    return match[1] or match[2]


def _database_hosts(home: Home) -> list[str]:
    """Return the remote hosts of the job's own database, without sockets and loopback."""
    if not home.database:
        return []
    from drengine.journal.postgres_database import connection_options  # noqa: PLC0415 - an extra

    hosts = connection_options(home.database).get("host") or os.environ.get("PGHOST", "")
    return [
        host for host in hosts.split(",") if host and host[0] not in "/@" and not is_loopback(host)
    ]


async def _region_advice(job: Job, server: str, hsm_name: str) -> list[str]:
    """Return a remark if a server is in the HSM's region, or if its region can't be read."""
    subject = f"the fleet's database {server}"
    try:
        async with signed_in(job.home, job.sign_in, only_reads=True, hsms=[hsm_name]) as session:
            region = await session.cloud.subscription.region_of(POSTGRES_SERVER, server)
            hsm = find_named(await session.cloud.hsms.all(), hsm_name)
    except DrError as error:
        return [f"the region of {subject} wasn't checked: {error.message}"]
    if not region:
        return [f"{subject} wasn't found, so it wasn't checked. Give this job Reader access to it."]
    if hsm and region == region_key(hsm.location):
        return [f"{subject} is in the HSM's region, {region}. Move it, or add a replica elsewhere."]
    return []
