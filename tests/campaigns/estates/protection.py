"""Read from the lab's own store what protects an HSM, so that two moments can be compared."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from drengine.lab.arm import resource as hsms
from drengine.lab.arm.extensions import EXTENSION
from drengine.lab.hsm import keystore, network, operations, roles
from drengine.lab.hsm.vault_access import ASSIGNMENT
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx, reading


def read_protection(home: Path, hsm: str) -> set[str]:
    """Return one phrase for each thing that protects an HSM; none contains the HSM's name."""
    with reading(home / "lab.db", 2**62) as tx:
        resources = (document["resource"] for _, document in tx.find(hsms.HSM))
        (resource,) = (candidate for candidate in resources if candidate["name"] == hsm)
        return {
            *_describe_settings(resource),
            *_describe_attachments(tx, resource["id"].lower()),
            *_describe_contents(tx, hsm),
            *(f"failover group {group['name']}" for _, group in tx.find(sql.GROUPS)),
        }


def find_newest_backup_ms(home: Path, hsm: str) -> int:
    """Return when the newest complete backup of an HSM began; 0 if it has none."""
    return 1000 * int(_find_newest_backup(home, hsm).get("startTime", 0))


def find_newest_backup_folder(home: Path, hsm: str) -> str:
    """Return the folder of an HSM's newest complete backup; empty if it has none."""
    uri = _find_newest_backup(home, hsm).get("azureStorageBlobContainerUri", "")
    return str(uri).rpartition("/")[2]


def _find_newest_backup(home: Path, hsm: str) -> dict[str, Any]:
    with reading(home / "lab.db", 2**62) as tx:
        jobs = [job for _, job in tx.find(operations.JOB_DOC, f"{hsm}/backup/")]
    backups = [job for job in jobs if job.get("azureStorageBlobContainerUri")]
    complete = [job for job in backups if job["status"] == "Succeeded"]
    return max(complete, key=lambda job: job["startTime"], default={})


def list_role_holders(home: Path, hsm: str) -> set[str]:
    """Return the principals that have a local role on an HSM."""
    with reading(home / "lab.db", 2**62) as tx:
        return {assignment["principal"] for _, assignment in roles.assignments(tx, hsm)}


def _describe_settings(resource: dict[str, Any]) -> Iterator[str]:
    properties = resource["properties"]
    yield f"purge protection {properties['enablePurgeProtection']}"
    yield f"retention of {properties['softDeleteRetentionInDays']} days"
    yield f"public access {properties['publicNetworkAccess']}".lower()
    yield f"firewall {properties['networkAcls']['defaultAction']}".lower()
    yield f"region {resource['location']}"
    for region in properties["regions"]:
        yield f"region {region['name']}, {region['provisioningState']}"
    for name, value in resource["tags"].items():
        yield f"tag {name}={value}"


def _describe_attachments(tx: Tx, hsm_id: str) -> Iterator[str]:
    for path, extension in tx.find(EXTENSION, f"{hsm_id}/"):
        properties = extension["properties"]
        if "/locks/" in path:
            yield f"lock {properties['level']}"
        else:
            yield f"audit log to {properties['workspaceId']}".lower()
    for _, assignment in tx.find(ASSIGNMENT):
        if assignment["scope"].lower() == hsm_id:
            yield f"Azure role {assignment['role']} of {assignment['principal']}"
    for _, connection in tx.find(network.CONNECTION, f"{hsm_id}/"):
        yield f"endpoint in {connection['network']}, {connection['status']}"


def _describe_contents(tx: Tx, hsm: str) -> Iterator[str]:
    for _, key in tx.find(keystore.KEY, f"{hsm}/"):
        for version in key["versions"]:
            yield f"key {key['name']}/{version['version']}"
