"""Create a kit, sign what has changed since, or start a new kit from an old one.

`set_up` has the main path. Whatever an owner signs, `finish` then writes the local files.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from drengine.actions.inventory.take_inventory import inventory_bytes
from drengine.common.errors import (
    InputError,
    InputFileError,
    KitRefused,
    KitUnavailable,
    UsageError,
)
from drengine.common.files import read_file, replace_file, write_new
from drengine.common.shell import command
from drengine.engine.trust.signatures import Signer
from drengine.estate.azure_resources import HsmResource
from drengine.estate.hsm.lineage import Since, lineage_of
from drengine.estate.inventory import Inventory
from drengine.host.estate_tenant import follow_hsm
from drengine.kit.config_file import configured_hsm, load_config, require_unambiguous, save_config
from drengine.kit.format.chain import requires_two_owners
from drengine.kit.format.config import Config
from drengine.kit.format.members import JoinRequest, admit, change_roles
from drengine.kit.format.version import OPERATOR, OWNER, Content, People, has_end, signing_keys
from drengine.kit.identity import (
    Identity,
    create_job_key,
    job_key_file,
    read_identity,
    save_identity,
    valid_name,
    with_job_key,
)
from drengine.kit.inventories import inventory_files, newest_inventory, put_inventory
from drengine.kit.kit import Kit
from drengine.kit.lock import lock_path, write_lock
from drengine.kit.manage_people import safety_advice
from drengine.kit.options import FoundBy
from drengine.kit.production import production_hsm_name
from drengine.kit.publish import (
    create_kit,
    proposed_content,
    publish,
    require_no_half_signed,
    require_owner,
    update_file,
)
from drengine.kit.review import changes_to_sign, new_cards_advice
from drengine.kit.roles import gates_of, known_roles
from drengine.kit.storage import is_container, kit_address
from drengine.protect.init import check_locations, find, roles
from drengine.protect.init.decisions import DecisionReview
from drengine.protect.init.draft import (
    KitDraft,
    draft_from_files,
    require_same_hsm,
    with_azure,
    with_folders,
    with_inventory,
    with_options,
)
from drengine.protect.init.questions import Interview, check_options, name_question
from drengine.protect.init.request import InitOutcome, Setup
from drengine.protect.init.roles import PermissionCheck
from drengine.protect.storage_safeguards import READ_ADVICE, read_safeguards
from drengine.runbook.suggest import did_you_mean, quote_text
lazy from drengine.kit.open import KitUse, open_kit
lazy from drengine.runs.past_checks.history import HsmHistory
lazy from drengine.runs.reports.signed_entries import carry_actions, read_kit_entries

_ROLES_FOLDER: Final = "drengine-roles"


def set_up(setup: Setup) -> InitOutcome:
    """Run `drengine init`: create the estate's first kit, unless it already has a kit.

    With an existing kit, this signs the changes or, with `--new-kit`, starts a new kit from it.
    After an interruption, the same command completes the work.
    """
    # Check the options, so that a mistake is reported before any search.
    request = setup.request
    if not request.path.parent.is_dir():
        raise InputFileError(f"there is no folder {request.path.parent}", hint="Create it first.")
    require_unambiguous(request.kit.config_path)
    setup = _in_tenant_of(setup, configured_hsm(request.kit.config_path, request.hsm))
    check_options(setup)
    with_options(Config(), request)  # raises for a mistyped option

    # Continue with an existing kit, if there is one.
    if request.new_kit:
        _start_new_kit(setup)
        return setup.outcome
    if request.path.exists() or request.kit.words or _has_kit(setup):
        _update_kit(setup)
        return setup.outcome

    # Find the HSM and its backups, and ask for the remaining settings.
    interview = Interview(setup, find.active_hsms(setup))
    config = interview.ask_for_config()
    if _has_kit(setup):  # at the address that was just typed
        _update_kit(setup)
        return setup.outcome

    # Draft the first version from the local files and an inventory.
    content = Content(config, People(), is_lab=setup.home.lab is not None)
    draft = draft_from_files(setup, content, None)
    draft = with_inventory(setup, draft, interview.hsm)

    # Refuse a location at which the kit would be lost with the HSM or this machine.
    address = kit_address(request.kit.address)
    check_locations.check_survival(setup, address, draft.hsm, draft.content.config.container_url)

    # Let this person change the decisions, and make them the only owner.
    draft = DecisionReview(setup, draft).revise()
    me = _own_identity(setup)
    content = replace(draft.content, people=_with_only_owner(setup, draft.content.people, me))
    signer = setup.user.signer(me)

    # Sign the first version, and write the files that follow from it.
    with _create_with_job_key(setup, address, content, me, signer) as kit:
        finish(setup, kit, draft, me)
    return setup.outcome


def _has_kit(setup: Setup) -> bool:
    """Return whether there is a kit at the address in `--kit`.

    If an interrupted `init` on this machine wrote that kit, its words are added to the request, so
    that nobody has to type them.
    """
    request = setup.request
    address = request.kit.address and kit_address(request.kit.address)
    versions = check_locations.versions_at(setup, address) if address else []
    if check_locations.is_started_here(setup, address, versions):
        request.kit = replace(request.kit, words=versions[0].words)
    return bool(versions)


def _in_tenant_of(setup: Setup, estate_hsm: str) -> Setup:
    """Return the setup with a sign-in for the tenant of the HSM, as far as that is known."""
    sign_in = follow_hsm(setup.sign_in, setup.request.hsm, setup.reporter, estate_hsm)
    return replace(setup, sign_in=sign_in)


def _own_identity(setup: Setup) -> Identity:
    """Return this machine's identity, or a new one if there is none or `--key` is given.

    Raises:
        UsageError: `--name` isn't the name of the existing identity.
    """
    request = setup.request
    existing = read_identity(setup.home)
    default_name = existing.name if existing else setup.home.user
    name = valid_name(request.name or default_name)
    if existing and existing.name.lower() != name.lower():
        raise UsageError(
            f"the key in {setup.home.folder} belongs to {existing.name}, not to {name}",
            hint="Leave --name out, or use your own DRENGINE_HOME.",
        )
    if existing and not request.key:
        return existing
    return setup.user.with_key(name, request.key)


def _with_only_owner(setup: Setup, people: People, me: Identity) -> People:
    """Return the people with `me` as an operator and as the only owner.

    Raises:
        InputError: the key is another person's, or the trust folder has another key for `me`.
    """
    now_ms = setup.home.clock().now_ms()
    person = people.find_person(me.name)
    owner_and_key = people.register.owner_of(me.key.keyid)
    if owner_and_key:
        key_owner, _ = owner_and_key
        if key_owner is not person:
            text = f"this key belongs to {key_owner.name}"
            raise InputError(text, hint="Correct --name or --key.")
    elif person:
        has_another_key = any(key.kind == me.kind for key in signing_keys(person))
        if has_another_key and not setup.request.new_kit:  # admitting would retire that key
            raise InputError(
                f"{me.name} is in the trust folder with another key; no kit was created",
                hint="Give that key with --key FILE, or choose another --name.",
            )

    without_owners = []
    for approver in people.register.people:
        other_roles = tuple(role for role in approver.roles if role != OWNER)
        without_owners.append(replace(approver, roles=other_roles))
    people = replace(people, register=replace(people.register, people=tuple(without_owners)))

    # With their login listed, the person can't approve a run that they have started.
    logins = (setup.home.user,)
    contact = (setup.request.contact or "").strip()
    people = admit(people, JoinRequest(me.name, me.key, now_ms, (), logins, contact), now_ms)
    return change_roles(people, me.name, now_ms, add=(OWNER, OPERATOR))


@contextmanager
def _create_with_job_key(
    setup: Setup, address: str, content: Content, me: Identity, signer: Signer
) -> Iterator[Kit]:
    """Save the person's identity, create the daily job's key, and create and open the kit.

    The kit's first version is `content` with that job key.

    Raises:
        InputFileError: the kit's folder can't be created.
        KitRefused: there is a kit at the address already.
        KitUnavailable: the address can't be written.
    """
    home = setup.home
    try:
        if not is_container(address):
            Path(address).mkdir(exist_ok=True)
    except OSError as error:
        hint = "Choose a folder in which you may write."
        raise InputFileError(f"creating {address}: {error.strerror}", hint=hint) from None
    save_identity(home, replace(me, kit=address))
    job_key = create_job_key(home)
    content = replace(content, people=with_job_key(content.people, job_key, home.clock().now_ms()))
    try:
        with create_kit(home, address, content, signer, setup.sign_in, setup.reporter) as kit:
            setup.outcome.result = "created"
            yield kit
    except KitUnavailable as error:
        raise check_locations.with_remedy(setup, address, error) from None


def _describe_carried_people(people: People) -> Iterator[str]:
    """Yield a line for each person who keeps a key in a new kit, whose owner vouches for them."""
    for person in people.register.people:
        if not all(map(has_end, person.keys)) or person.roles:
            yield f"= {person.name} keeps their key: {', '.join(person.roles) or 'no role'}"


def _update_kit(setup: Setup) -> None:
    """Open the existing kit, and sign the local changes if this person is an owner.

    For anyone else, this only writes `drengine.yaml` and its lock.

    Raises:
        GuardError: there are changes, and this person isn't an owner.
        InputError: `--hsm` names an HSM that the kit doesn't protect.
        KitRefused, KitUnavailable: the kit itself can't be used, or has a version that waits for a
            second signature.
    """
    home = setup.home
    request = setup.request
    options = replace(request.kit, has_file=request.path.exists())
    with open_kit(home, options, setup.sign_in, KitUse.CHANGE, setup.reporter) as kit:
        require_same_hsm(setup, kit)
        require_no_half_signed(kit)  # otherwise it would write an older version into the checkout
        setup = _in_tenant_of(setup, kit.config.hsm)
        me = _own_identity(setup) if request.key else read_identity(home)
        keyid = me.key.keyid if me else ""
        owner_name = kit.content.people.signer_in_role(keyid, OWNER)
        if kit.file is None:
            write_config(setup, kit)  # first, because nothing below may block a recovery
            kit.file = load_config(request.path)

        draft = draft_from_files(setup, kit.content, kit)
        if me and request.contact:
            draft = replace(draft, content=_with_contact(draft.content, me.name, request.contact))
        if me and owner_name:
            save_identity(home, replace(me, name=owner_name, kit=kit.address))
            draft = with_azure(setup, draft, kit)
            DecisionReview(setup, draft).show()
            _sign_changes(setup, kit, draft, me)
            finish(setup, kit, draft, me)
        else:
            if draft.content != kit.content:
                require_owner(kit.content, keyid)
            write_config(setup, kit)


def _with_contact(content: Content, name: str, contact: str) -> Content:
    """Return the content with a person's contact in the configuration.

    A change of the configuration needs one owner, while a change of the people may need two.
    """
    contacts = content.config.contacts
    listed_name = next((listed for listed in contacts if listed.lower() == name.lower()), name)
    if contact.strip() == contacts.get(listed_name, content.people.contacts.get(name, "")):
        return content
    config = replace(content.config, contacts={**contacts, listed_name: contact.strip()})
    return replace(content, config=config)


def _sign_changes(setup: Setup, kit: Kit, draft: KitDraft, me: Identity) -> None:
    """Show the draft's changes and, once confirmed, sign them or propose them to a second owner.

    Sets `setup.outcome.result` to "signed" or "proposed", unless nothing has changed.

    Raises:
        GuardError: the backups would move into the kit's container. Any other risk to an existing
            kit is only a warning, because a recovery may have put the HSM in the kit's region.
    """
    before = kit.content
    after = draft.content
    changed_settings = after.config.changes_from(before.config)
    if is_container(kit.address):
        backups = after.config.container_url
        is_shared = kit.address.lower() == backups.lower().rstrip("/")
        refuses = is_shared and "container_url" in changed_settings
        check_locations.check_survival(setup, kit.address, draft.hsm, backups, refuses=refuses)
    if after == before:
        return

    changed_fields = {
        field: getattr(after, field)
        for field in ("domain", "has_domain_file", "runbooks", "known")
        if getattr(after, field) != getattr(before, field)
    }

    def change(content: Content) -> Content:
        """Apply only the differences: another owner may have signed meanwhile."""
        people = after.people  # as they were shown
        if content.people != before.people:
            people = with_folders(setup, content.people, kit)
        config = replace(content.config, **changed_settings)
        return replace(content, config=config, people=people, **changed_fields)

    outcome = setup.outcome
    outcome.changes = changes_to_sign(before, after)
    outcome.result = "proposed"
    already_proposed = proposed_content(kit, require_owner(before, me.key.keyid))
    if change(already_proposed) == already_proposed and requires_two_owners(before, after):
        return  # this owner has already proposed these changes
    if draft.inventory and _find_start(draft.inventory) and "domain" in changed_fields:
        setup.reporter.warning(
            f"⚠ {after.config.hsm_name} has replaced an earlier HSM of that name. The kit protects"
            " only the HSM whose security domain you sign."
        )
    setup.user.confirm(outcome.changes)
    proposal = publish(kit, change, setup.user.signer(me))
    if proposal is None:
        outcome.result = "signed"


def _start_new_kit(setup: Setup) -> None:
    """Create a new kit from the old kit's configuration, people and history: `--new-kit`.

    This person becomes its only owner, after confirming the changes. If an interrupted `init` on
    this machine has already created the new kit, its work is completed.

    Raises:
        UsageError: `--kit` or the old kit's `drengine.yaml` is missing.
        KitRefused: another kit is at the new address.
        GuardError: a kit at the new address would be lost with the HSM or this machine.
    """
    request = setup.request
    if not (request.kit.address and request.path.exists()):
        raise UsageError(
            f"--new-kit needs the new address in --kit, and the old kit's {request.path}",
            hint="To write that file again: drengine init --kit OLD --words WORDS",
        )
    address = kit_address(request.kit.address)
    # Name the old kit by its address: after an interrupted `init`, this machine has already moved.
    old_address = load_config(request.path).address
    old_options = replace(request.kit, address=old_address, found_by=FoundBy.FILE)
    versions_at_new_address = check_locations.versions_at(setup, address)

    with open_kit(setup.home, old_options, setup.sign_in, KitUse.READ, setup.reporter) as old_kit:
        production_hsm = production_hsm_name(old_kit)
        history = HsmHistory.read_to_carry(old_kit, production_hsm)
        entries = read_kit_entries(old_kit)
        hsm_names = {production_hsm.lower(), old_kit.content.config.hsm_name.lower()}
        if versions_at_new_address:
            is_interrupted = (
                check_locations.is_started_here(setup, address, versions_at_new_address)
                and versions_at_new_address[0].content.config.hsm_name.lower() in hsm_names
            )
            if not is_interrupted:
                text = f"there is already a kit at {address}; nothing in it was changed"
                raise KitRefused(text, hint="A new kit needs another address.")
        for incident in history.work.incidents(production_hsm):
            option = command(t"--kit {old_kit.address}")
            setup.reporter.warning(
                f"⚠ The recovery {incident.run} is open, and stays with the old kit. Until it ends,"
                f" whoever has moved adds this to their commands: {option}"
            )
        setup.user.answer(list(name_question(setup)))
        draft = draft_from_files(setup, old_kit.content, old_kit)
        draft = with_azure(setup, draft, old_kit)
        if not draft.inventory:
            draft = _with_stored_inventory(draft, old_kit, production_hsm)

    if versions_at_new_address:  # an interrupted `init` has already created the new kit
        new_options = replace(request.kit, words=versions_at_new_address[0].words, has_file=False)
        with open_kit(setup.home, new_options, setup.sign_in, KitUse.CHANGE) as new_kit:
            new_kit.file = old_kit.file if old_kit.id == new_kit.id else None
            me = _own_identity(setup)
            if old_kit.id != new_kit.id:
                signer = setup.user.signer(me)
                history.carry_to(new_kit, signer)
                carry_actions(entries, new_kit, signer)
            finish(setup, new_kit, draft, me)
        return

    check_locations.check_survival(setup, address, draft.hsm, draft.content.config.container_url)
    me = _own_identity(setup)
    content = replace(draft.content, people=_with_only_owner(setup, draft.content.people, me))
    setup.outcome.changes = changes_to_sign(old_kit.content, content)
    heading = f"+ a new kit at {address}, and a new job key"
    DecisionReview(setup, draft).show()
    setup.user.confirm([heading, *setup.outcome.changes, *_describe_carried_people(content.people)])
    signer = setup.user.signer(me)
    with _create_with_job_key(setup, address, content, me, signer) as new_kit:
        history.carry_to(new_kit, signer)
        carry_actions(entries, new_kit, signer)
        finish(setup, new_kit, draft, me)


def _with_stored_inventory(draft: KitDraft, kit: Kit, production_hsm: str) -> KitDraft:
    """Return the draft with the kit's newest inventory, for when no new one could be taken.

    The inventory also gives the production HSM's resource id, unless `drengine.yaml` has an edit
    of `hsm`.
    """
    inventory_file = next(inventory_files(kit, production_hsm), None)
    if inventory_file is None:
        return draft
    inventory: Inventory = json.loads(inventory_file.read_bytes())
    config = replace(draft.content.config, hsm=inventory["hsm"]["id"])
    draft = replace(draft, inventory=inventory)
    if config.hsm_name.lower() == production_hsm.lower() and "hsm" not in kit.edits:
        draft = replace(draft, content=replace(draft.content, config=config))
    return draft


def write_config(setup: Setup, kit: Kit) -> None:
    """Write `drengine.yaml` and `drengine.lock`, and describe the kit in `setup.outcome`."""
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
    outcome.advice = list(safety_advice(kit.content))


def finish(setup: Setup, kit: Kit, draft: KitDraft, me: Identity) -> None:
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
        _check_storage(setup, draft.hsm, (draft.content.config.container_url, kit.address))


def _check_storage(setup: Setup, hsm: HsmResource, addresses: tuple[str, ...]) -> None:
    """Add the commands that protect the storage from a deletion, after those for the roles.

    Nothing is refused for that, because having no backup would be worse.
    """
    safeguards = find.read_azure(
        setup,
        "reading the storage accounts",
        lambda session: read_safeguards(session.cloud, hsm.id, addresses),
    )
    for text in safeguards.unread:
        setup.warn(f"Not checked: {text}. {READ_ADVICE}")
    for risk in safeguards.risks:
        what = f"{risk.problem[0].upper()}{risk.problem[1:]}"
        setup.outcome.missing.append({"what": what, "command": [risk.command]})


def _upload_files(setup: Setup, kit: Kit, draft: KitDraft, me: Identity) -> None:
    """Upload the security domain file and the first inventory, and whatever else is queued."""
    hsm = draft.content.config.hsm_name
    if draft.domain_file:
        kit.put_object(draft.domain_file)
    if draft.inventory and _starts_signed_replacement(kit, draft.inventory):
        if kit.content.people.signer_in_role(me.key.keyid, OPERATOR):
            put_inventory(kit, hsm, inventory_bytes(draft.inventory), setup.user.signer(me))
        else:
            give_role = command(t"drengine people --role {f'{me.name}={OPERATOR}'}")
            setup.warn(
                f"The check still reports that {hsm} was replaced, because only an operator can"
                f" store the new inventory. Run '{give_role}', and repeat this command."
            )
    elif draft.inventory and not any(inventory_files(kit, hsm)):
        if kit.content.people.signer_in_role(me.key.keyid, OPERATOR):
            put_inventory(kit, hsm, inventory_bytes(draft.inventory), setup.user.signer(me))
        else:
            setup.warn(f"The kit has no inventory of {hsm} yet. Run: drengine check")
    if not kit.flush():
        setup.warn("Some files have not reached the kit. Repeat this command.")


def _starts_signed_replacement(kit: Kit, inventory: Inventory) -> bool:
    """Return whether an inventory is the first of a replacement whose security domain is signed."""
    domain = inventory.get("security_domain") or {}
    if domain.get("sha256") != kit.content.domain.get("sha256"):
        return False  # the change still waits for a second owner
    started = _find_start(inventory)
    if started is None:
        return False
    return started != _find_start(newest_inventory(kit, inventory["hsm"]["name"]))


def _find_start(inventory: Inventory) -> int | None:
    """Return when an inventory's HSM was created, if it is an intended replacement; else None."""
    events = lineage_of(inventory).successions
    return max((event.at_ms for event in events if event.since is Since.STARTED), default=None)


def _warn_of_unused_roles(setup: Setup, kit: Kit, people: People) -> None:
    """Warn of each role that a person has and no gate requires, which may be a typo."""
    used_roles = known_roles(gates_of(kit))
    for person in people.register.people:
        for role in sorted(set(person.roles) - set(used_roles)):
            suggestion = did_you_mean(role, used_roles, most_listed=0)
            setup.warn(f"No gate uses the role {quote_text(role)} of {person.name}{suggestion}")


def _write_and_check_roles(setup: Setup, kit: Kit, draft: KitDraft, hsm: HsmResource) -> None:
    """Write the custom Azure roles, and add the missing permissions to `setup.outcome`."""
    config = draft.content.config
    _write_role(setup, "daily-job.json", roles.job_role(kit))
    # Without a new inventory, the operator's role would lack the consumers' permissions.
    needs = roles.operator_needs(kit, draft.inventory) if draft.inventory else {}
    role = roles.operator_role(kit.content.config, needs)
    role_file = _write_role(setup, "operator.json", role) if needs else Path()
    check = PermissionCheck(setup, config, hsm, needs, role["Name"], role_file)
    setup.outcome.missing = find.read_azure(setup, "checking permissions", check.missing)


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
