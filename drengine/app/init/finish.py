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
from drengine.kit.version import OPERATOR, People
from drengine.model.cloud import HsmResource
from drengine.runbook.suggest import did_you_mean, shown

_ROLES_FOLDER: Final = "drengine-roles"


def write_config(setup: Setup, kit: Kit) -> None:
    """Write `drengine.yaml` and its lock, and describe the kit in `setup.outcome`."""
    outcome = setup.outcome
    path = setup.request.path
    if kit.file is None:
        is_written = save_config(path, kit.config)
    elif outcome.result == "signed":  # an option may have overridden an edit
        config = replace(kit.content.config, kit=kit.file.config.kit, fingerprint=kit.version.words)
        save_config(path, config)
        is_written = True
    else:
        is_written = update_file(kit)
    if is_written:
        outcome.written.append(str(path))
    if write_lock(lock_path(path), kit.chain):
        outcome.written.append(str(lock_path(path)))

    if outcome.result == "signed":
        outcome.warnings += new_cards_advice(kit.chain, kit.chain[-2])
    outcome.kit = kit.address
    outcome.version = kit.version.number
    outcome.words = kit.version.words
    outcome.config = kit.content.config.signed_part()
    outcome.advice = list(advice(kit.content))


def finish(setup: Setup, kit: Kit, draft: Draft, me: Identity) -> None:
    """Write everything that follows from a signed version, and check the person's permissions.

    Each part is written again if it is missing, so this also completes an interrupted `init`.
    """
    _upload_files(setup, kit, draft, me)
    write_config(setup, kit)
    key_files = (job_key_file(kit.home, key) for key in kit.content.people.job_keys[-1:])
    setup.outcome.job_key = next((str(path) for path in key_files if path.exists()), "")
    if setup.request.trust:
        _warn_of_unused_roles(setup, kit, draft.content.people)
    if draft.hsm:
        _write_and_check_roles(setup, kit, draft, draft.hsm)


def _upload_files(setup: Setup, kit: Kit, draft: Draft, me: Identity) -> None:
    """Upload the security domain file and the first inventory, and whatever else is queued."""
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


def _warn_of_unused_roles(setup: Setup, kit: Kit, people: People) -> None:
    used_roles = known_roles(gates_of(kit))
    for person in people.register.people:
        for role in sorted(set(person.roles) - set(used_roles)):
            suggestion = did_you_mean(role, used_roles).partition(" (")[0]
            setup.warn(f"No gate uses the role {shown(role)} of {person.name}{suggestion}")


def _write_and_check_roles(setup: Setup, kit: Kit, draft: Draft, hsm: HsmResource) -> None:
    """Write the custom Azure roles, and add the missing permissions to `setup.outcome`."""
    config = draft.content.config
    inventory = draft.inventory or newest_inventory(kit, config.hsm_name)
    _write_role(setup, "daily-job.json", roles.job_role(kit, inventory))
    # Without a new inventory, the operator's role would lack the consumers' permissions.
    needs = roles.operator_needs(kit, draft.inventory) if draft.inventory else {}
    role = roles.operator_role(kit.content.config, needs)
    role_file = _write_role(setup, "operator.json", role) if needs else Path()
    check = Access(setup, config, hsm, needs, role["Name"], role_file)
    setup.outcome.missing = find.read(setup, "checking permissions", check.missing)


def _write_role(setup: Setup, name: str, role: dict[str, Any]) -> Path:
    """Write a role definition unless its file is up to date, and return the file's path."""
    path = setup.request.path.parent / _ROLES_FOLDER / name
    what = "a role definition"
    data = f"{json.dumps(role, indent=2)}\n".encode()
    if not path.exists():
        write_new(path, data, what, mode=0o644, make_folder=True)
    elif read_file(path, what).split() != data.split():
        replace_file(path, data, what, mode=0o644)
    else:
        return path
    setup.outcome.written.append(str(path))
    return path
