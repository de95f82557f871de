"""Write what follows from a signed version. Each part is repeated if it is missing."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from drengine.actions.inventory.take_inventory import inventory_bytes
from drengine.app.init import find, roles
from drengine.app.init.draft import Draft
from drengine.app.init.permissions import Access
from drengine.app.init.request import Setup
from drengine.app.kit.config_file import save_config
from drengine.app.kit.identity import Identity
from drengine.app.kit.inventories import inventory_files, newest_inventory, put_inventory
from drengine.app.kit.job_key import job_key_file
from drengine.app.kit.kit import Kit
from drengine.app.kit.lock import lock_path, write_lock
from drengine.app.kit.people import advice
from drengine.app.kit.publish import update_file
from drengine.app.kit.review import new_cards_advice
from drengine.app.kit.roles import gates_of, known_roles
from drengine.files import read_file, replace_file, write_new
from drengine.kit.version import OPERATOR
from drengine.runbook.suggest import did_you_mean, shown

_ROLES: Final = "drengine-roles"


def write_config(setup: Setup, kit: Kit) -> None:
    """Write `drengine.yaml` and its lock, and describe the kit in the result."""
    outcome, path = setup.outcome, setup.request.path
    if kit.file and outcome.result == "signed":  # an option may have overridden an edit
        save_config(
            path,
            replace(kit.content.config, kit=kit.file.config.kit, fingerprint=kit.version.words),
        )
        outcome.written.append(str(path))
    elif update_file(kit) if kit.file else save_config(path, kit.config):
        outcome.written.append(str(path))
    if write_lock(lock_path(path), kit.chain):
        outcome.written.append(str(lock_path(path)))
    if outcome.result == "signed":
        outcome.warnings += new_cards_advice(kit.chain, kit.chain[-2])
    outcome.kit, outcome.version, outcome.words = kit.address, kit.version.number, kit.version.words
    outcome.config, outcome.advice = kit.content.config.signed_part(), list(advice(kit.content))


def finish(setup: Setup, kit: Kit, draft: Draft, me: Identity) -> None:
    """Store the first inventory and the security domain, and write the local files."""
    hsm = draft.content.config.hsm_name
    if draft.domain_file:
        kit.put_object(draft.domain_file)
    if draft.inventory and not any(inventory_files(kit, hsm)):
        if kit.content.people.signer_in_role(me.key.keyid, OPERATOR):
            put_inventory(kit, hsm, inventory_bytes(draft.inventory), setup.user.signer(me))
        else:
            setup.warn(f"The kit has no inventory of {hsm} yet. Run: drengine check")
    if not kit.flush():
        setup.warn("Some files have not reached the kit. Repeat this command.")
    write_config(setup, kit)
    keys = (job_key_file(kit.home, key) for key in kit.content.people.job_keys[-1:])
    setup.outcome.job_key = next((str(path) for path in keys if path.exists()), "")
    if setup.request.trust:
        known = known_roles(gates_of(kit))
        for person in draft.content.people.register.people:
            for name in sorted({*person.roles} - {*known}):
                close = did_you_mean(name, known).partition(" (")[0]
                setup.warn(f"No gate uses the role {shown(name)} of {person.name}{close}")
    if draft.hsm:
        _write_role(
            setup,
            "daily-job.json",
            roles.job_role(kit, draft.inventory or newest_inventory(kit, hsm)),
        )
        # Without an inventory the role would lack the consumers' permissions.
        needs = roles.operator_needs(kit, draft.inventory) if draft.inventory else {}
        role = roles.operator_role(kit.content.config, needs)
        file = _write_role(setup, "operator.json", role) if needs else Path()
        access = Access(setup, draft.content.config, draft.hsm, needs, role["Name"], file)
        setup.outcome.missing = find.read(setup, "checking permissions", access.missing)


def _write_role(setup: Setup, name: str, role: dict[str, Any]) -> Path:
    path, what = setup.request.path.parent / _ROLES / name, "a role definition"
    data = f"{json.dumps(role, indent=2)}\n".encode()
    if not path.exists():
        write_new(path, data, what, mode=0o644, make_folder=True)
    elif read_file(path, what).split() != data.split():
        replace_file(path, data, what, mode=0o644)
    else:
        return path
    setup.outcome.written.append(str(path))
    return path
