"""Work out what the next version of a kit should say."""

from __future__ import annotations

from dataclasses import dataclass, replace

from drengine.app.init import find, given, place
from drengine.app.init.request import Setup
from drengine.app.init.take_over import with_register, with_trust
from drengine.app.kit.kept_resources import previous_inventory
from drengine.app.kit.kit import Kit
from drengine.app.kit.results import serving, serving_hsm
from drengine.errors import AzureError, InputError
from drengine.kit.version import Content, People
from drengine.model.addresses import hsm_name
from drengine.model.cloud import HsmResource
from drengine.model.inventory import Inventory
from drengine.model.known import known_in


@dataclass(frozen=True, slots=True)
class Draft:
    """The unsigned content of a kit's next version.

    Attributes:
        domain_file: the security domain file, if the kit is to store it.
        hsm, inventory: None if they weren't read.
    """

    content: Content
    domain_file: bytes | None
    hsm: HsmResource | None = None
    inventory: Inventory | None = None


def from_files(setup: Setup, content: Content, kit: Kit | None) -> Draft:
    """Return a draft: the content, changed by the command's options and the local files."""
    edits = kit.edits if kit else {}
    config = given.with_options(replace(content.config, **edits), setup.request)
    content = replace(content, config=config, runbooks=given.own_runbooks(setup, config, kit))
    content = replace(content, people=with_folders(setup, content.people, kit))
    content, domain_file = given.with_domain(setup, content, kit)
    return Draft(content, domain_file)


def with_folders(setup: Setup, people: People, kit: Kit | None) -> People:
    """Return the people, merged with the folders of `--trust` and `--register`."""
    if folder := setup.request.trust:
        people = with_trust(people, folder, setup.warn)
    if folder := setup.request.register:
        earlier = [version.content.people for version in kit.chain] if kit else []
        people = with_register(people, folder, earlier, setup.warn)
    return people


def with_inventory(
    setup: Setup, draft: Draft, hsm: HsmResource | None, previous: Inventory | None = None
) -> Draft:
    """Return the draft with an inventory, which becomes the state that gates compare with."""
    inventory = find.take_inventory(setup, draft.content, previous)
    known = draft.content.known
    if inventory and set(known_in(inventory)) != set(known):
        known = known_in(inventory)  # what was removed must be new if it comes back
    return Draft(replace(draft.content, known=known), draft.domain_file, hsm, inventory)


def require_same_hsm(setup: Setup, kit: Kit) -> None:
    """Refuse `--hsm` for another estate's HSM."""
    name = hsm_name(setup.request.hsm.strip())
    signed_hsm = kit.content.config.hsm_name
    edited_hsm = hsm_name(kit.edits.get("hsm", ""))
    if name and name.lower() not in map(str.lower, (signed_hsm, edited_hsm, serving_hsm(kit))):
        raise InputError(
            f"this kit protects {signed_hsm}, not {name}; nothing was changed",
            hint="Each HSM needs its own folder and kit. If it replaces this one, change 'hsm' in"
            f" {setup.request.path}.",
        )


def with_azure(setup: Setup, draft: Draft, kit: Kit) -> Draft:
    """Return the draft with the HSM, its standby and an inventory as they are in Azure now.

    An owner must be able to sign while the HSM is lost. So a failed read is only a warning, unless
    `drengine.yaml` names another HSM.
    """
    config = draft.content.config
    if config.container_url != kit.content.config.container_url:
        place.require_backup_container(setup, config.container_url)
    # A recovery may have moved the backups. The owner's own changes come first.
    config = replace(config, **{**serving(kit).storage, **config.changes_from(kit.content.config)})
    try:
        survey = find.active_hsms(setup)
        hsm = find.named_hsm(survey, kit.edits.get("hsm") or serving_hsm(kit))
        config = find.with_hsm(config, hsm, survey.live)
        config = replace(config, standby=kit.edits.get("standby", config.standby))
        draft = replace(draft, content=replace(draft.content, config=config))
        return with_inventory(setup, draft, hsm, previous_inventory(kit, hsm.name))
    except (AzureError, InputError) as error:
        if "hsm" in kit.edits:
            raise
        setup.warn(f"The estate wasn't read: {error.message}")
        return draft
