"""Find a predecessor's standby that has every key in use.

A standby is attached to a rebuilt HSM only by `mhsm-protect-again`. If the new HSM is lost before
that, the standby still has the keys of the earlier one.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from drengine.app.connect import SignedIn
from drengine.app.recover.compare import Loss
from drengine.app.recover.coverage import on_standby
from drengine.app.recover.read_azure import read_versions
from drengine.app.recover.reader import AzureReader
from drengine.app.recover.users import keys_in_use
from drengine.app.recover.ways import LostHsm
from drengine.model.cloud import HsmResource
from drengine.model.lineage import lineage_of
from drengine.model.standby import inherited_standbys


def with_inherited_standby(reader: AzureReader, loss: Loss) -> LostHsm:
    """Return the lost HSM. If it has no standby, add a predecessor's that has every key in use.

    A standby is attached to a rebuilt HSM only by `mhsm-protect-again`. If the new HSM is lost
    before that, the standby still has the keys of the predecessor.
    """
    lost = loss.proposal.lost
    if lost.standby is not None:
        return lost
    # The takeover checks the same record, so other sources of the lineage don't count here.
    predecessors = lineage_of(loss.inventory).names(lost.name)[1:]
    for standby in inherited_standbys(predecessors, loss.azure.live):
        if reader.read(lost.name, partial(_has_every_key, loss, standby)):
            return replace(lost, standby=standby)
    return lost


async def _has_every_key(loss: Loss, standby: HsmResource, session: SignedIn) -> bool:
    """Return whether each key version in use was read from the standby."""
    keys = keys_in_use(loss.azure.users, loss.inventory, loss.written_off)
    if not keys or not all(key.version for key in keys):
        return False
    versions = await read_versions(session.cloud, standby, {key.key for key in keys}, [])
    coverage = on_standby(keys, versions, loss.now_ms)
    return not (coverage.missing or coverage.unconfirmed)
