"""Mark what an inventory has and the kit's owners haven't signed: an intruder may have added it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from drengine.model.findings import Finding, warn
from drengine.rules.contract import RuleContext


def new_warnings(rule: str, ids: Iterable[str], ctx: RuleContext) -> Iterator[Finding]:
    """Warn of each principal, subnet, zone or log destination that the kit's owners didn't sign.

    An intruder may have added it to the inventory.
    """
    for new_id in ctx.signed.new_among(ids):
        subject = new_id if new_id.startswith("/") else f"the principal {new_id}"
        yield warn(
            rule,
            f"NEW since an owner signed version {ctx.signed.version} of the kit: {subject}",
            "Confirm that it belongs to your estate before you approve.",
        )
