"""The built-in landing zone, for tests of a new HSM name, which its storage account would refuse."""

from dataclasses import replace

from drengine.lab.spec import EstateSpec


def keep_only_instances(estate: EstateSpec) -> EstateSpec:
    """Return an estate whose only consumers are its running managed instances."""
    running = tuple(instance for instance in estate.standalone if not instance.stopped)
    return replace(
        estate, standalone=running, disk_encryption_sets=(), storage_accounts=(), sql_servers=()
    )
