"""Create a kit, sign what has changed since, or start a new kit from an old one."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from drengine.app.estate_tenant import follow_hsm
from drengine.app.init import draft as drafts
from drengine.app.init import find, given, place
from drengine.app.init.finish import finish, write_config
from drengine.app.init.questions import Interview, check_options, name_question
from drengine.app.init.request import Outcome, Setup
from drengine.app.kit.config_file import configured_hsm, load_config, require_unambiguous
from drengine.app.kit.history import History
from drengine.app.kit.identity import Identity, read_identity, save_identity, valid_name
from drengine.app.kit.inventories import inventory_files
from drengine.app.kit.job_key import create_job_key, with_job_key
from drengine.app.kit.kit import Kit
from drengine.app.kit.open import Use, open_kit
from drengine.app.kit.options import FoundBy
from drengine.app.kit.publish import create_kit, planned_by, publish, require_newest, require_owner
from drengine.app.kit.results import serving_hsm
from drengine.app.kit.review import changes_to_sign
from drengine.app.kit.storage import is_container, kit_address
from drengine.errors import InputError, InputFileError, KitRefused, KitUnavailable, UsageError
from drengine.kit.chain import needs_two
from drengine.kit.config import Config
from drengine.kit.people import JoinRequest, admit, change_roles
from drengine.kit.version import OPERATOR, OWNER, Content, People, has_end, signing_keys
from drengine.model.inventory import Inventory
from drengine.shell import command


def set_up(setup: Setup) -> Outcome:
    """Do what `init` is asked for. After an interruption, the same call completes it."""
    request = setup.request
    if not request.path.parent.is_dir():
        raise InputFileError(f"there is no folder {request.path.parent}", hint="Create it first.")
    require_unambiguous(request.kit.config_path)
    setup = _in_tenant_of(setup, configured_hsm(request.kit.config_path, request.hsm))
    check_options(setup)
    given.with_options(Config(), request)  # a mistyped option is named before any search
    if request.new_kit:
        _start_over(setup)
    elif request.path.exists() or request.kit.words or _has_kit(setup):
        _update(setup)
    else:
        interview = Interview(setup, find.active_hsms(setup))
        content = Content(interview.config(), People(), is_lab=setup.home.lab is not None)
        if _has_kit(setup):  # at the address that was just typed
            _update(setup)
        else:
            draft = drafts.from_files(setup, content, None)
            _create(setup, drafts.with_inventory(setup, draft, interview.hsm), None)
    return setup.outcome


def _has_kit(setup: Setup) -> bool:
    """Return whether `--kit` has a kit. One that an interrupted call wrote needs no words."""
    request = setup.request
    address = request.kit.address and kit_address(request.kit.address)
    versions = place.versions_at(setup, address) if address else []
    if place.is_started_here(setup, address, versions):
        request.kit = replace(request.kit, words=versions[0].words)
    return bool(versions)


def _in_tenant_of(setup: Setup, estate_hsm: str) -> Setup:
    sign_in = follow_hsm(setup.sign_in, setup.request.hsm, setup.reporter, estate_hsm)
    return replace(setup, sign_in=sign_in)


def _identity(setup: Setup) -> Identity:
    request, before = setup.request, read_identity(setup.home)
    name = valid_name(request.name or (before.name if before else setup.home.user))
    if before and before.name.lower() != name.lower():
        raise UsageError(
            f"the key in {setup.home.folder} belongs to {before.name}, not to {name}",
            hint="Leave --name out, or use your own DRENGINE_HOME.",
        )
    return before if before and not request.key else setup.user.with_key(name, request.key)


def _with_only_owner(setup: Setup, people: People, me: Identity) -> People:
    now_ms, person = setup.home.clock().now_ms(), people.named(me.name)
    if (holder := people.register.owner_of(me.key.keyid)) and holder[0] is not person:
        raise InputError(f"this key belongs to {holder[0].name}", hint="Correct --name or --key.")
    has_another = person and not holder and any(k.kind == me.kind for k in signing_keys(person))
    if has_another and not setup.request.new_kit:  # admitting would retire that key
        raise InputError(
            f"{me.name} is in the trust folder with another key; no kit was created",
            hint="Give that key with --key FILE, or choose another --name.",
        )
    others = (
        replace(one, roles=tuple(role for role in one.roles if role != OWNER))
        for one in people.register.people
    )
    people = replace(people, register=replace(people.register, people=tuple(others)))
    # With their login listed, they can't approve a run that they have started.
    logins, contact = (setup.home.user,), (setup.request.contact or "").strip()
    people = admit(people, JoinRequest(me.name, me.key, now_ms, (), logins, contact), now_ms)
    return change_roles(people, me.name, now_ms, add=(OWNER, OPERATOR))


def _create(
    setup: Setup, draft: drafts.Draft, before: Content | None, history: History | None = None
) -> None:
    home, address, content = setup.home, kit_address(setup.request.kit.address), draft.content
    place.check_survival(setup, address, draft.hsm, content.config.container_url)
    me = _identity(setup)
    people = _with_only_owner(setup, content.people, me)
    if before:
        setup.outcome.changes = changes_to_sign(before, replace(content, people=people))
        new = f"+ a new kit at {address}, and a new job key"
        setup.user.confirm([new, *setup.outcome.changes, *_carried_people(people)])
    signer = setup.user.signer(me)
    try:
        if not is_container(address):
            Path(address).mkdir(exist_ok=True)
    except OSError as error:
        hint = "Choose a folder in which you may write."
        raise InputFileError(f"creating {address}: {error.strerror}", hint=hint) from None
    save_identity(home, replace(me, kit=address))
    job_key = create_job_key(home)
    content = replace(content, people=with_job_key(people, job_key, home.clock().now_ms()))
    try:
        with create_kit(home, address, content, signer, setup.sign_in, setup.reporter) as kit:
            setup.outcome.result = "created"
            if history:
                history.carry_to(kit, signer)
            finish(setup, kit, draft, me)
    except KitUnavailable as error:
        raise place.with_remedy(setup, address, error) from None


def _carried_people(people: People) -> Iterator[str]:
    """Yield everyone who keeps a key in a new kit, because its only owner now vouches for them."""
    for person in people.register.people:
        if not all(map(has_end, person.keys)) or person.roles:
            yield f"= {person.name} keeps their key: {', '.join(person.roles) or 'no role'}"


def _update(setup: Setup) -> None:
    home, request = setup.home, setup.request
    options = replace(request.kit, has_file=request.path.exists())
    with open_kit(home, options, setup.sign_in, Use.CHANGE, setup.reporter) as kit:
        drafts.require_same_hsm(setup, kit)
        require_newest(kit)  # otherwise it would write an older version into the checkout
        setup = _in_tenant_of(setup, kit.config.hsm)
        me = _identity(setup) if request.key else read_identity(home)
        keyid = me.key.keyid if me else ""
        is_owner = kit.content.people.signer_in_role(keyid, OWNER)
        if kit.file is None:
            write_config(setup, kit)  # first, because nothing below may block a recovery
            kit.file = load_config(request.path)
        draft = drafts.from_files(setup, kit.content, kit)
        if me and request.contact:
            draft = replace(draft, content=_with_contact(draft.content, me.name, request.contact))
        if me and is_owner:
            save_identity(home, replace(me, name=is_owner, kit=kit.address))
            draft = drafts.with_azure(setup, draft, kit)
            _sign(setup, kit, draft, me)
            finish(setup, kit, draft, me)
        else:
            if draft.content != kit.content:
                require_owner(kit.content, keyid)
            write_config(setup, kit)


def _with_contact(content: Content, name: str, contact: str) -> Content:
    """Correct a contact in the configuration, which unlike the people needs only one owner."""
    contacts = content.config.contacts
    entry = next((known for known in contacts if known.lower() == name.lower()), name)
    if contact.strip() == contacts.get(entry, content.people.contacts.get(name, "")):
        return content
    config = replace(content.config, contacts={**contacts, entry: contact.strip()})
    return replace(content, config=config)


def _sign(setup: Setup, kit: Kit, draft: drafts.Draft, me: Identity) -> None:
    before, after, outcome = kit.content, draft.content, setup.outcome
    settings = after.config.changes_from(before.config)
    if is_container(kit.address):
        backups, is_moved = after.config.container_url, "container_url" in settings
        place.check_survival(setup, kit.address, draft.hsm, backups, refuses=is_moved)
    names = ("domain", "has_domain_file", "runbooks", "known")
    parts = {
        one: getattr(after, one) for one in names if getattr(after, one) != getattr(before, one)
    }

    def change(content: Content) -> Content:
        """Apply only the differences: another owner may have signed meanwhile."""
        people = after.people  # as they were shown
        if content.people != before.people:
            people = drafts.with_folders(setup, content.people, kit)
        config = replace(content.config, **settings)
        return replace(content, config=config, people=people, **parts)

    if after == before:
        return
    outcome.changes, outcome.result = changes_to_sign(before, after), "proposed"
    planned = planned_by(kit, require_owner(before, me.key.keyid))
    if change(planned) != planned or not needs_two(before, after):
        setup.user.confirm(outcome.changes)
        if publish(kit, change, setup.user.signer(me)) is None:
            outcome.result = "signed"


def _start_over(setup: Setup) -> None:
    request = setup.request
    if not (request.kit.address and request.path.exists()):
        raise UsageError(
            f"--new-kit needs the new address in --kit, and the old kit's {request.path}",
            hint="To write that file again: drengine init --kit OLD --words WORDS",
        )
    address = kit_address(request.kit.address)
    # By its address, because after an interrupted call this machine has already moved on.
    old = replace(request.kit, address=load_config(request.path).address, found_by=FoundBy.FILE)
    versions = place.versions_at(setup, address)
    with open_kit(setup.home, old, setup.sign_in, Use.READ, setup.reporter) as kit:
        serving = serving_hsm(kit)
        history = History.read(kit, serving)
        own = {serving.lower(), kit.content.config.hsm_name.lower()}
        if versions and not (
            place.is_started_here(setup, address, versions)
            and versions[0].content.config.hsm_name.lower() in own
        ):
            text = f"there is already a kit at {address}; nothing in it was changed"
            raise KitRefused(text, hint="A new kit needs another address.")
        for incident in history.work.incidents(serving):
            option = command("--kit {}", kit.address)
            setup.reporter.warning(
                f"⚠ The recovery {incident.run} is open, and stays with the old kit. Until it ends,"
                f" whoever has moved adds this to their commands: {option}"
            )
        setup.user.answer(list(name_question(setup)))
        draft = drafts.with_azure(setup, drafts.from_files(setup, kit.content, kit), kit)
        if not draft.inventory and (last := next(inventory_files(kit, serving), None)):
            inventory: Inventory = json.loads(last.read_bytes())
            config = replace(draft.content.config, hsm=inventory["hsm"]["id"])
            draft = replace(draft, inventory=inventory)
            if config.hsm_name.lower() == serving.lower() and "hsm" not in kit.edits:
                draft = replace(draft, content=replace(draft.content, config=config))
    if not versions:
        _create(setup, draft, kit.content, history)
        return
    new = replace(request.kit, words=versions[0].words, has_file=False)
    with open_kit(setup.home, new, setup.sign_in, Use.CHANGE) as started:  # by an interrupted call
        started.file = kit.file if kit.id == started.id else None
        me = _identity(setup)
        if kit.id != started.id:
            history.carry_to(started, setup.user.signer(me))
        finish(setup, started, draft, me)
