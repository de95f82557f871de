"""Instances that have a second key linked, which protects nothing and is to go."""

from typing import TYPE_CHECKING, Any

from campaigns.simulation.hsms import SUFFIX
from campaigns.simulation.sql import LINK_MS, SWITCH_MS, SimSql, groups_of, instance_id, key_row
from campaigns.simulation.trace import Request
from drengine.common.errors import AzureError
from drengine.common.ids import RunId, child_id
from drengine.common.times import utc_text
from drengine.engine.state.operations import Operation, OperationKind
from drengine.estate.azure_resources import InstanceKey

if TYPE_CHECKING:
    from campaigns.simulation.cloud import SimCloud

LOGS = b"mi-one.zone/db|" + b"A" * 40 + b"\nmi-two.zone/db|" + b"A" * 40
"""What a DBA reads of the live logs."""

_VERSION = f"{1:032x}"


def _row() -> InstanceKey:
    return key_row(f"https://source.{SUFFIX}/keys/beta/{_VERSION}")


def planned_retirement(*, whole: bool = True) -> dict[str, Any]:
    """Return what the discovery of the plan would find."""
    row, instances = _row(), [instance_id(name) for name in groups_of(1)["fog"]]
    rows = [
        {"instance": one, "name": row.name, "uri": row.uri, "thumbprint": row.thumbprint}
        for one in instances
    ]
    return {
        "key": "beta",
        "whole": whole,
        "newest": _VERSION,
        "versions": [{"version": _VERSION, "enabled": True, "created": 1}],
        "rows": rows,
        "instances": instances,
        "linked": list(groups_of(1)["fog"]),
        "standbys": [],
    }


class RetiringSql(SimSql):
    """The SQL resource provider, with the second key linked everywhere.

    Parameters:
        protects: whether that key is the protector, too: it is compromised, and replaced.
    """

    def __init__(self, cloud: SimCloud, *, protects: bool) -> None:
        super().__init__(cloud)
        self._changed_ms = cloud.now()
        for each in self._by_id.values():
            each.sick = False
            each.rows[_row().name] = _row()
            if protects:
                each.protector = _row().name

    async def protector_set(self, instance: str, since: str) -> str:
        del instance, since
        await self.cloud.read("sql.protector_set")
        return utc_text(self._changed_ms)

    async def delete_key(self, instance: str, key_name: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            if key_name == found.protector:
                self.wrongs.append(f"{found.name}: its protector was unlinked")
            if found.rows.pop(key_name, None) is None:
                self.wrongs.append(f"{found.name}: {key_name} was unlinked twice")
            return self.cloud.job(request, LINK_MS, OperationKind.ARM)

        place = (self.cloud.root, "unlink")
        return await self.cloud.change("unlink", effect, place)  # type: ignore[return-value]

    def _replacing(self) -> tuple[RunId, str]:
        return child_id(child_id(self.cloud.root, "replace"), "fog"), "replace"

    async def put_key(self, instance: str, key_name: str, kid: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            found.rows[key_name] = key_row(kid)
            return self.cloud.job(request, LINK_MS, OperationKind.ARM)

        change = self.cloud.change("link-new", effect, self._replacing())
        return await change  # type: ignore[return-value]

    async def put_protector(self, instance: str, key_name: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            now = self.cloud.now()
            found.settle(now)
            if now < found.busy_until:
                raise AzureError(f"{found.name} is busy", status=409, transient=True)
            others = [each for each in self._by_id.values() if each is not found]
            if any(key_name not in each.rows for each in (found, *others)):
                self.wrongs.append(f"{found.name}: the new version is not linked on both")
            if found.name == "mi-one" and others[0].protector != key_name:
                self.wrongs.append("the primary was switched before the secondary")
            found.becomes, found.busy_until = key_name, now + SWITCH_MS
            request.seen_ms = found.busy_until
            return self.cloud.job(request, SWITCH_MS, OperationKind.ARM)

        change = self.cloud.change("switch-to-new", effect, self._replacing())
        return await change  # type: ignore[return-value]
