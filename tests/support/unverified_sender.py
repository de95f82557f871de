"""A kit with approvers, and a person without an operator's key who sends them a request."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace
from types import SimpleNamespace

import pytest

from drengine.engine.state.run import UnverifiedOperator
from drengine.kit.format.call import CeremonyCall
from drengine.kit.format.members import JoinRequest, admit, change_roles
from drengine.kit.identity import Identity
from drengine.runs.drive.calls import UnverifiedSender, build_call
from drengine.runs.status.view import read_run
from support import kits
from support.gated_run import Person, Place

ROLE = "security-officer"
ADA, BEN, CYD = Person("ada", ROLE), Person("ben"), Person("cyd")


def identity(name):
    return Identity(name, "p256", "", kits.public_key(name).public)


DORA = UnverifiedOperator("dora", identity("dora").key.keyid)


def with_people(content):
    people = content.people
    for person in (ADA, BEN, CYD):
        people = admit(people, JoinRequest(person.name, person.key, 0), 0)
    return replace(content, people=change_roles(people, "ada", 0, add=[ROLE]))


@pytest.fixture
def it(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    site = kits.Site(tmp_path, with_people(kits.first_content()))
    with ExitStack() as stack:
        kit, adas = (
            stack.enter_context(site.open(name, words=site.words)) for name in ("dora", "ada")
        )
        store, register = stack.enter_context(kit.home.open()), kit.content.people.register
        now = kit.home.clock().now_ms()
        place = Place(store=store, register=register, now=now, unverified=DORA)
        store.put_document(run := place.chain.run, "approvers", register.to_json())
        yield SimpleNamespace(
            site=site, kit=kit, adas=adas, store=store, place=place, run=run, stack=stack
        )


def sender(it, name="dora", says=""):
    me = replace(identity(name), name=says or name)
    return UnverifiedSender.with_join_request(it.kit, me, kits.signer(name))


def current_call(it):
    call = build_call(it.kit, it.store, it.place.world.plan, read_run(it.store, it.run))
    return replace(call, ceremonies=(CeremonyCall(it.run, "blob", "hsm", "", "PEM"),))


def send(it, by):
    by.announce(it.kit, it.store, read_run(it.store, it.run), current_call(it))
    it.kit.flush()
