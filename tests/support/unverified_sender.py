"""A kit with approvers, and a person without an operator's key who sends them a request."""

from contextlib import ExitStack
from dataclasses import dataclass, replace

import pytest

from drengine.common.ids import RunId
from drengine.engine.journal.store import JournalStore
from drengine.engine.state.run import UnverifiedOperator
from drengine.kit.format.call import CeremonyCall
from drengine.kit.format.members import JoinRequest, admit, change_roles
from drengine.kit.identity import Identity
from drengine.kit.kit import Kit
from drengine.runs.drive.calls import UnverifiedSender, build_call
from drengine.runs.status.view import read_run
from support import kits
from support.gated_run import GatedRun, Person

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


@dataclass
class UnverifiedRun:
    """A run at its gate that dora drives without an operator's key; ada may approve it."""

    site: kits.Site
    kit: Kit
    adas_kit: Kit
    store: JournalStore
    gate: GatedRun
    run: RunId
    stack: ExitStack


@pytest.fixture
def unverified_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    site = kits.Site(tmp_path, with_people(kits.first_content()))
    with ExitStack() as stack:
        kit, adas = (
            stack.enter_context(site.open(name, words=site.words)) for name in ("dora", "ada")
        )
        store, register = stack.enter_context(kit.home.open()), kit.content.people.register
        now = kit.home.clock().now_ms()
        place = GatedRun(store=store, register=register, now=now, unverified=DORA)
        store.put_document(run := place.chain.run, "approvers", register.to_json())
        yield UnverifiedRun(
            site=site, kit=kit, adas_kit=adas, store=store, gate=place, run=run, stack=stack
        )


def sender(unverified_run, name="dora", says=""):
    me = replace(identity(name), name=says or name)
    return UnverifiedSender.with_join_request(unverified_run.kit, me, kits.signer(name))


def current_call(unverified_run):
    call = build_call(
        unverified_run.kit,
        unverified_run.store,
        unverified_run.gate.world.plan,
        read_run(unverified_run.store, unverified_run.run),
    )
    return replace(call, ceremonies=(CeremonyCall(unverified_run.run, "blob", "hsm", "", "PEM"),))


def send(unverified_run, by):
    by.announce(
        unverified_run.kit,
        unverified_run.store,
        read_run(unverified_run.store, unverified_run.run),
        current_call(unverified_run),
    )
    unverified_run.kit.flush()
