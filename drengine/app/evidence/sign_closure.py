"""Sign the closure of a manual task as an operator, and store it in the run's kit."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from drengine.app.home import Home
from drengine.app.kit.run_link import KitLink, kit_link
from drengine.app.reporter import Reporter
from drengine.app.runs.options import KitAccess
from drengine.app.runs.with_kit import open_linked_kit, operator_signer
from drengine.app.sign_in import SignIn
from drengine.app.status.closures import CLOSURES, closure_body
from drengine.errors import UsageError
from drengine.kit.records import record_name
from drengine.model.known import SignedEstate


def sign_closure(
    home: Home,
    access: KitAccess,
    reporter: Reporter,
    planned: SignedEstate,
    task: Mapping[str, Any],
    note: str,
) -> str:
    """Return the name of the signed record. If the kit is down, it is uploaded later.

    Raises:
        DrError: this machine doesn't know the kit, or has no operator's key.
    """
    with home.open(only_reads=True) as store:
        link = kit_link(store, task["run"])
    address = link.address if link and link.address else planned.address
    with open_linked_kit(
        home, KitLink(address, planned.id), access.options, SignIn(), reporter
    ) as kit:
        try:
            signer = operator_signer(kit, access)
        except UsageError as error:
            error.message = f"an operator must sign to close {task['id']}, but {error.message}"
            raise
        record = kit.put_record(CLOSURES, closure_body(task, note), signer)
        kit.flush()
    return record_name(record)
