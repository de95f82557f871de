"""Offer a new key to someone who drives a run and has none that they can open."""

from __future__ import annotations

import click

from drengine.app.kit.identity import Identity, valid_name
from drengine.cli import output, streams
from drengine.cli.kit.person import Person
from drengine.errors import InputError


def offer_new_key(
    person: Person, before: Identity | None, name: str, why: str, *, asks: bool
) -> Identity | None:
    """Return an unsaved identity with a key, as `join` creates it; None if there is to be none.

    Parameters:
        before: who has joined in this home. Only a person at a terminal replaces their key.
        name: the name to suggest, or to use in a script.
    """
    if not asks:
        return person.with_key(name) if person.reference and before is None else None
    streams.finish(soon=False)
    output.talk(f"⚠ No operator's key is available: {why}.")
    output.talk("  With a new key, your requests reach the approvers, marked as unverified.")
    if before:
        output.talk("  Your old key file is renamed, and an owner must admit the new key later.")
    if not click.confirm("Create a new key?", default=before is None, err=True):
        return None
    if before:
        return person.with_new_key(before.name)
    while True:
        try:
            name = valid_name(click.prompt("Your name", default=name, err=True))
        except InputError as error:
            output.talk(f"✗ {error.message}. {error.hint}")
        else:
            return person.with_key(name)
