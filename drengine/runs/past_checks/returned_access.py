"""Report the access that was revoked on purpose, and has returned without a run's approval."""

import json
from collections.abc import Iterator
from typing import cast

from drengine.estate.access.revocations import Standing
from drengine.estate.check_findings import Acceptable
from drengine.estate.inventory import Inventory
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.kit.kit import Kit
from drengine.kit.revocations import ending_key, read_revocations


def returned_access_findings(kit: Kit, check: ReadinessCheck) -> Iterator[Acceptable]:
    """Yield a finding for each revocation that a check's inventory shows as undone."""

    def read_inventory() -> Inventory:
        # The check may not be in the kit yet, but its inventory is.
        data = kit.get_object(check.inventory, may_be_missing=True)
        return cast("Inventory", json.loads(data or b"{}"))

    for revocation in read_revocations(kit, read_inventory):
        if revocation.standing is Standing.RETURNED:
            name = revocation.access.name
            yield Acceptable(
                "returned-access",
                f"the revocation of {name} was undone: {revocation.text}",
                "Find out who restored it, and revoke it again. Runs still leave it out.",
                since_ms=check.at_ms,
                about=revocation.access.id,
                id=f"access-{name.lower()}",
                key=ending_key(revocation.access),
                until="its access is revoked again",
                offer="If it should have access, end the revocation:",
            )
