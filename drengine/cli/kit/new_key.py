"""Offer a new key to someone who drives a run and has none that they can open."""

from __future__ import annotations

import click

from drengine.app.kit.identity import Identity, valid_name
from drengine.cli import output, streams
from drengine.cli.kit.person import Person
from drengine.errors import InputError


def offer_new_key(
    person: Person, previous: Identity | None, name: str, why: str, *, asks: bool
) -> Identity | None:
    """Offer a new key to someone who drives a run and has no key that they can open.

    Returns an unsaved identity, as `join` creates it, or None if no key was created. A script gets
    a key only with `--passphrase`, and never replaces one.

    Parameters:
        previous: the person who has joined in this state directory, if any.
        name: the name to suggest, or to use in a script.
        why: the reason why no key is available.
    """
    if not asks:
        return person.with_key(name) if person.reference and previous is None else None
    streams.finish(soon=False)
    output.talk(f"⚠ No operator's key is available: {why}.")
    output.talk("  With a new key, your requests reach the approvers, marked as unverified.")
    if previous:
        output.talk("  Your old key file is renamed, and an owner must admit the new key later.")
    if not click.confirm("Create a new key?", default=previous is None, err=True):
        return None
    if previous:
        return person.with_new_key(previous.name)
    while True:
        try:
            name = valid_name(click.prompt("Your name", default=name, err=True))
        except InputError as error:
            output.talk(f"✗ {error.message}. {error.hint}")
        else:
            return person.with_key(name)
