"""Define the `people` command; `app/kit/people` does the work."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from itertools import count
from pathlib import Path
from textwrap import fill
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from drengine.app.home import Home
from drengine.app.kit import people, publish
from drengine.app.kit.config_file import require_unambiguous
from drengine.app.kit.identity import read_identity
from drengine.app.kit.job_key import create_job_key, job_key_file
from drengine.app.kit.join import submit
from drengine.app.kit.kit import Kit
from drengine.app.kit.lock import lock_path, write_lock
from drengine.app.kit.open import Use
from drengine.app.kit.options import KitOptions
from drengine.app.kit.review import changes_to_sign, new_cards_advice
from drengine.app.kit.roles import (
    gates_of,
    known_roles,
    roles_with_counts,
    typed_roles,
    unfilled_roles,
)
from drengine.app.sign_in import SignIn
from drengine.cli import output
from drengine.cli.asking import ask, read_or_ask
from drengine.cli.kit.opening import open_typed_kit
from drengine.cli.kit.options import can_ask, kit_options, passphrase_option
from drengine.cli.kit.person import Person
from drengine.cli.options import auth_option, options
from drengine.errors import InputError, KitUnavailable, UsageError
from drengine.files import read_file, typed_path
from drengine.kit.people import JoinRequest, is_admitted
from drengine.kit.version import OPERATOR, OWNER, Content, Version
from drengine.model.runbook import Gate
from drengine.shell import command
from drengine.text import one_line

if TYPE_CHECKING:
    from drengine.azure.ports import AuthKind

_SIGNATURES: Final = 2
T = TypeVar("T")

_PATH = click.Path(path_type=Path)
_changing = options(
    click.option("--admit", multiple=True, metavar="CODE", help="Admit the person with this code."),
    click.option("--role", multiple=True, metavar="NAME=ROLE[,ROLE]", help="Give roles."),
    click.option("--drop-role", multiple=True, metavar="NAME=ROLE", help="Take roles away."),
    click.option("--remove", multiple=True, metavar="NAME", help="Remove a person."),
    click.option(
        "--compromised",
        is_flag=True,
        help="With --remove: revoke the keys. Their seals without a time stamp no longer verify.",
    ),
    click.option("--new-job-key", is_flag=True, help="Replace the daily job's key."),
    click.option("--sign", default="", metavar="ID", help="Sign another owner's proposal."),
    click.option("--withdraw", is_flag=True, help="Withdraw your own proposal."),
    click.option("--request", type=_PATH, multiple=True, help="A request that came as a file."),
)


@click.command("people")
@_changing
@click.option("--export", type=_PATH, help="Write trust/ and register/ into this new folder.")
@passphrase_option
@kit_options
@auth_option
@output.output_option
def people_command(
    *,
    kit: KitOptions,
    export: Path | None,
    passphrase: str | None,
    auth: AuthKind,
    output_format: str,
    **wanted: Any,
) -> int:
    """List the people of an estate. As an owner, admit people, give roles and remove people.

    In a terminal, an owner is asked about each person who has run 'drengine join': type the code
    that they read to you, and choose their roles. Once the kit has two owners, each change is a
    proposal until a second owner runs this command and signs it.

    \b
      drengine people
      drengine people --role ada=incident-commander,owner
      drengine people --remove sam
      drengine people --export for-auditors     the folders for 'verify' and for a ceremony
    """
    home, asks = Home.from_environment(), can_ask(output_format)
    person = Person(home, passphrase, keeps_asking=True)
    use = Use.CHANGE if any(wanted.values()) else Use.READ
    if wanted["compromised"] and not wanted["remove"]:
        raise UsageError("--compromised needs --remove NAME")
    require_unambiguous(kit.config_path)
    with open_typed_kit(home, kit, SignIn(auth), use, asks=asks) as opened:
        for path in wanted.pop("request"):
            read_or_ask(str(path), "Path of the request", partial(_submit, opened), can_ask=asks)
        gates, before, was_owner = gates_of(opened), opened.version, bool(_own_name(opened))
        if any(wanted.values()):
            _change(opened, person, wanted, known_roles(gates), asks=asks)
        elif asks and not export and not opened.problem and (owner := _own_name(opened)):
            _guide(opened, person, owner, gates)
        if was_owner and not opened.problem:
            _update_copies(opened, before)
        for folder in people.export_folders(opened, export) if export else ():
            output.talk(f"✓ Wrote {folder}")
        listing = _listing(opened, gates)
        lines = list(_lines(listing))
        if _depends_on_one_owner(opened, listing):
            lines.append(publish.IF_OWNERS_HAVE_LEFT)
        return output.result(output_format, "drengine/people/v1", listing, *lines)


def _submit(kit: Kit, typed: str) -> None:
    path = typed_path(typed)
    submit(kit, read_file(path, "the request"), str(path))


def _update_copies(kit: Kit, before: Version) -> None:
    """Write the newest version wherever it is missing, and say whether cards are outdated."""
    with suppress(KitUnavailable):  # an owner may only be able to read here
        kit.put_versions_back()
    if kit.file and not kit.is_held_back:  # the files may have the newer versions
        written = [kit.file.path] if publish.update_file(kit) else []
        if write_lock(lock := lock_path(kit.file.path), kit.chain):
            written.append(lock)
        if written:
            output.talk(f"✓ Wrote, to commit: {', '.join(map(str, written))}")
    for advice in new_cards_advice(kit.chain, before):
        output.talk(f"⚠ {advice}")


def _depends_on_one_owner(kit: Kit, listing: dict[str, Any]) -> bool:
    """Return whether something waits for an owner whom no other owner could stand in for."""
    owners = len(kit.content.people.with_role(OWNER))
    if owners > _SIGNATURES:
        return False
    return bool(listing["proposals"] or (listing["waiting"] and not _own_name(kit)))


def _own_name(kit: Kit) -> str:
    """Return the name of this home's person if they are an owner."""
    me = read_identity(kit.home)
    return kit.content.people.signer_in_role(me.key.keyid, OWNER) if me else ""


def _change(
    kit: Kit, person: Person, wanted: dict[str, Any], roles: Sequence[str], *, asks: bool
) -> None:
    wishes = _read_wishes(kit, wanted, roles, asks=asks)
    owner = publish.require_owner(kit.content, person.joined().key.keyid)
    if wanted["withdraw"]:
        publish.propose(kit, kit.content, person.signer(person.joined()))
        output.talk("✓ You have no open proposal now.")
    if typed := wanted["sign"].strip().lower():
        if not (found := [one for one in _to_sign(kit) if one.id == typed]):
            raise InputError(f"there is no open proposal {typed}", hint="drengine people")
        _countersign(kit, person, found[0], asks=asks)
    if wanted["new_job_key"]:
        wishes.job_key = create_job_key(kit.home)
    if wishes and _sign(kit, person, owner, wishes, asks=asks) and wishes.job_key:
        path = job_key_file(kit.home, wishes.job_key)
        output.talk(f"When the change is in effect, give the daily job its new key: {path}")


def _read_wishes(
    kit: Kit, wanted: dict[str, Any], roles: Sequence[str], *, asks: bool
) -> people.Wishes:
    """Return what the options ask for. A mistyped code, name or role is asked again."""
    requests = people.waiting(kit)
    held = [role for member in kit.content.people.register.people for role in member.roles]
    droppable = list(dict.fromkeys((*roles, *held)))

    def read_name(typed: str) -> str:
        return people.require_known_name(kit.content.people, requests, typed.strip())

    def read_roles(pair: str, known: Sequence[str]) -> tuple[str, tuple[str, ...]]:
        name, _, typed = pair.partition("=")
        if not typed.strip():
            raise UsageError(f"{pair!r} is not NAME=ROLE", hint="For example: ada=database-owner")
        chosen = typed_roles([typed], known)
        return read_name(name), chosen

    def read_each(option: str, question: str, read: Callable[[str], T]) -> list[T]:
        return [read_or_ask(text, question, read, can_ask=asks) for text in wanted[option]]

    return people.Wishes(
        kit.home.clock().now_ms(),
        admit=[
            read_or_ask(code, "The person's code", _code_reader(requests), can_ask=asks)
            for code in wanted["admit"]
        ],
        roles=read_each("role", "NAME=ROLE to give", partial(read_roles, known=roles)),
        dropped=read_each("drop_role", "NAME=ROLE to drop", partial(read_roles, known=droppable)),
        remove=tuple(read_each("remove", "The person to remove", read_name)),
        is_compromised=wanted["compromised"],
    )


def _code_reader(requests: Sequence[JoinRequest]) -> Callable[[str], JoinRequest]:
    """Return what finds the request with a code, and counts the attempts at that code."""
    attempts = count(1)
    return lambda code: people.with_code(requests, code, next(attempts))


def _to_sign(kit: Kit) -> list[publish.Proposal]:
    """Return what a second owner can sign now."""
    proposed = [] if kit.is_held_back else publish.proposals(kit)
    return [*publish.half_signed_proposals(kit), *proposed]


def _guide(kit: Kit, person: Person, owner: str, gates: Sequence[Gate]) -> None:
    for proposal in _to_sign(kit):
        if proposal.by != owner and _countersign(kit, person, proposal, asks=True):
            break
    if kit.is_held_back:
        return
    planned = publish.planned_by(kit, owner).people
    requests = [one for one in people.waiting(kit) if not is_admitted(planned, one)]
    wishes = people.Wishes(kit.home.clock().now_ms())
    if requests:
        output.talk(
            fill(f"Roles: {', '.join(roles_with_counts(gates))}", 98, break_on_hyphens=False)
        )
    for name in dict.fromkeys(one.name for one in requests):
        own = [one for one in requests if one.name == name]
        _ask_about(kit, wishes, own, known_roles(gates))
    if wishes:
        _sign(kit, person, owner, wishes, asks=True)


def _ask_about(
    kit: Kit, wishes: people.Wishes, own: Sequence[JoinRequest], roles: Sequence[str]
) -> None:
    name = own[-1].name
    as_custodian = " as a custodian" if own[-1].custody else ""
    output.talk(f"\n{name} wants to join{as_custodian}. Call a number that you know to be theirs.")
    question = f"  The code that {name} reads to you (Enter to skip)"
    read_code = _code_reader(own)
    if request := ask(question, lambda code: read_code(code) if code else None, ""):
        wishes.admit.append(request)
        offered = request.roles
        if run := people.incident_started_with(kit, request.key.keyid):
            output.talk(f"  {name} has started the incident {one_line(run)}.")
            output.talk(f"  To sign its journal, {name} needs the role {OPERATOR}.")
            offered = tuple(dict.fromkeys((*offered, OPERATOR)))
        chosen = ask(
            f"  Roles of {name}",
            lambda text: () if text.lower() == "none" else typed_roles([text], roles),
            ",".join(offered) or "none",
        )
        wishes.roles.append((name, chosen))


def _confirmed(title: str, before: Content, after: Content, *, asks: bool) -> bool:
    output.talk("\n  ".join([f"\n{title}", *changes_to_sign(before, after)]))
    return not asks or click.confirm("Sign these changes?", err=True)


def _sign(kit: Kit, person: Person, owner: str, wishes: people.Wishes, *, asks: bool) -> bool:
    planned = publish.planned_by(kit, owner)
    if (content := wishes.apply(planned)) == planned:
        output.talk("Nothing to change: it is already so, or already proposed.")
        return False
    if not _confirmed("Changes:", kit.content, content, asks=asks):
        return False
    if publish.publish(kit, wishes.apply, person.signer(person.joined())):
        output.talk("⏸ Not in effect yet. A second owner must sign it with: drengine people")
    else:
        output.talk(f"✓ Signed version {kit.version.number}.")
    return True


def _countersign(kit: Kit, person: Person, proposal: publish.Proposal, *, asks: bool) -> bool:
    base = publish.base_of(kit, proposal)
    if not _confirmed(f"{proposal.by} proposes:", base, proposal.version.content, asks=asks):
        return False
    publish.countersign(kit, proposal, person.signer(person.joined()))
    output.talk(f"✓ Signed version {proposal.version.number}.")
    return True


def _listing(kit: Kit, gates: Sequence[Gate]) -> dict[str, Any]:
    def described(one: publish.Proposal) -> dict[str, Any]:
        base = publish.base_of(kit, one)
        return {"id": one.id, "by": one.by, "changes": changes_to_sign(base, one.version.content)}

    proposed = [] if kit.problem else _to_sign(kit)
    waiting = [
        one.name
        for one in people.waiting(kit)
        if not any(is_admitted(each.version.content.people, one) for each in proposed)
    ]
    return {
        "kit": kit.address,
        "version": kit.version.number,
        "words": kit.version.words,
        "people": [asdict(one) for one in people.members(kit)],
        # Without their codes: an owner must hear those from the people themselves.
        "waiting": list(dict.fromkeys(waiting)),
        "need_operator_role": people.starters_without_role(kit),
        "proposals": [described(one) for one in proposed],
        "outdated": [] if kit.problem else [described(one) for one in people.overtaken(kit)],
        "advice": [*(one.text for one in unfilled_roles(kit, gates)), *people.advice(kit.content)],
    }


def _lines(listing: dict[str, Any]) -> Iterator[str]:
    width = max(len(one["name"]) for one in listing["people"])
    yield ""
    for one in listing["people"]:
        shown = f" (showed the file on {one['domain_shown'][:10]})" if one["domain_shown"] else ""
        roles = ", ".join([*one["roles"], *([f"custodian{shown}"] if one["custodian"] else [])])
        contact = f" · {one['contact']}" if one["contact"] else ""
        yield f"  {one['name']:<{width}}  {roles or 'no role'}{contact}"
    yield f"\nThe words of version {listing['version']}:"
    yield f"  {listing['words']}\n"
    yield from (f"⚠ {text[0].upper()}{text[1:]}." for text in listing["advice"])
    for name in listing["need_operator_role"]:
        yield f"⚠ {name} has started an incident, and needs the role operator to sign its journal."
        yield command("  An owner runs: drengine people --role {}", f"{name}={OPERATOR}")
    for one in listing["proposals"]:
        yield "\n  ".join([f"⏸ {one['by']} proposes:", *one["changes"]])
        yield command("  A second owner signs it: drengine people --sign {}", one["id"])
    for one in listing["outdated"]:
        title = f"⚠ Another change came first, so {one['by']} must propose this again:"
        yield "\n  ".join([title, *one["changes"]])
    if listing["waiting"]:
        yield f"⏸ Waiting to be admitted: {', '.join(listing['waiting'])}"
        yield "  An owner runs this command in a terminal, or with --admit CODE --role NAME=ROLE."
    elif listing["advice"] and not listing["proposals"]:
        yield "Next: give roles with --role NAME=ROLE, or have more people run:"
        yield command("  drengine join {}", listing["kit"])
