"""List, admit and remove the people of a kit: `drengine people`.

This module asks and prints; `kit.manage_people` does the work.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

import click

from drengine.ceremony.register.readiness import SAME_PERSON
from drengine.cli import output
from drengine.cli.asking import (
    ask,
    ask_yes,
    can_ask,
    read_or_ask,
)
from drengine.cli.kit.opening import open_typed_kit
from drengine.cli.kit.options import kit_options, passphrase_option
from drengine.cli.kit.person import TerminalPerson
from drengine.cli.options import auth_option, options
from drengine.common.errors import InputError, KitUnavailable, UsageError
from drengine.common.files import read_file, typed_path
from drengine.common.shell import command
from drengine.common.text import one_line
from drengine.engine.trust.signatures import Signer
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit import manage_people, publish
from drengine.kit.config_file import require_unambiguous
from drengine.kit.format.members import JoinRequest, is_admitted
from drengine.kit.format.version import OPERATOR, OWNER, Content, Version
from drengine.kit.identity import (
    Identity,
    create_job_key,
    job_key_file,
    list_earlier_identities,
    read_identity,
)
from drengine.kit.kit import Kit
from drengine.kit.leavers import list_holdings
from drengine.kit.lock import lock_path, write_lock
from drengine.kit.open import KitUse
from drengine.kit.options import KitOptions
from drengine.kit.review import changes_to_sign, new_cards_advice
from drengine.kit.roles import (
    APPROVER,
    gates_of,
    known_roles,
    parse_roles,
    roles_with_counts,
    unfilled_roles,
)
from drengine.runbook.types.runbook import Gate
lazy from drengine.azure.ports import AuthKind
lazy from drengine.kit.join import submit

_REQUIRED_SIGNATURES: Final = 2

_PATH = click.Path(path_type=Path)
_change_options = options(
    click.option("--admit", multiple=True, metavar="CODE", help="Admit the person with this code."),
    click.option(
        "--role",
        multiple=True,
        metavar="NAME=ROLE[,ROLE]",
        help="Give roles; 'approver' means every role that approves steps.",
    ),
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
@_change_options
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
    home = Home.from_environment()
    asks = can_ask(output_format)
    person = TerminalPerson(home, passphrase, keeps_asking=True)
    use = KitUse.CHANGE if any(wanted.values()) else KitUse.READ
    if wanted["compromised"] and not wanted["remove"]:
        raise UsageError("--compromised needs --remove NAME")
    require_unambiguous(kit.config_path)
    with open_typed_kit(home, kit, SignIn(auth), use, asks=asks) as opened:
        for path in wanted.pop("request"):
            read_or_ask(
                str(path),
                "Path of the request",
                partial(_submit_request_file, opened),
                can_ask=asks,
            )
        gates = gates_of(opened)
        version_before = opened.version
        was_owner = bool(_own_owner_name(opened))
        if any(wanted.values()):
            _apply_options(opened, person, wanted, known_roles(gates), asks=asks)
        elif asks and not export and not opened.problem:
            _guide_owner(opened, person, gates)
        if was_owner and not opened.problem:
            _update_copies(opened, version_before)
        if export:
            for folder in manage_people.export_folders(opened, export):
                output.say_to_stderr(f"✓ Wrote {folder}")
        listing = _people_json(opened, gates)
        if asks and opened.version != version_before:
            # The owner has just read the changes, and the check has the advice on the team.
            shortages = [unfilled.text for unfilled in unfilled_roles(opened, gates)]
            lines = list(_format_kit_state({**listing, "advice": shortages}))
            lines.append("To see whether this team could recover the HSM: drengine check")
        elif export and not any(wanted.values()):
            trust = export / "trust"
            lines = [
                f"Send an auditor only {trust}; the other folder has the custodians' contacts.",
                command(t"To verify a package: drengine verify PACKAGE.zip --trust {trust}"),
            ]
        else:
            lines = [*_format_people(listing), *_format_kit_state(listing)]
        if _waits_without_spare_owner(opened, listing):
            lines.append(publish.IF_OWNERS_HAVE_LEFT)
        return output.print_result(output_format, "drengine/people/v1", listing, *lines)


def _submit_request_file(kit: Kit, typed: str) -> None:
    """Read a request to join from the typed path, and store it in the kit."""
    path = typed_path(typed)
    submit(kit, read_file(path, "the request"), str(path))


def _update_copies(kit: Kit, before: Version) -> None:
    """Upload versions that the kit has lost, and update `drengine.yaml` and `drengine.lock`.

    The local files are left alone while a newer version waits for its second signature. Also warns
    if the changes since version `before` make the emergency cards outdated.
    """
    with suppress(KitUnavailable):  # an owner may only be able to read here
        kit.put_versions_back()
    if kit.file and not kit.is_held_back:  # the files may have the newer versions
        written = [kit.file.path] if publish.update_file(kit) else []
        lock = lock_path(kit.file.path)
        if write_lock(lock, kit.chain):
            written.append(lock)
        if written:
            output.say_to_stderr(
                f"✓ Wrote these files; commit them: {', '.join(map(str, written))}"
            )
    for advice in new_cards_advice(kit.chain, before):
        output.say_to_stderr(f"⚠ {advice}")


def _waits_without_spare_owner(kit: Kit, listing: dict[str, Any]) -> bool:
    """Return whether something waits for an owner, in a kit that has no owner to spare.

    That is a kit with at most two owners, and with an open proposal, or with a request to join that
    the person here can't admit because they are no owner.
    """
    owner_count = len(kit.content.people.with_role(OWNER))
    if owner_count > _REQUIRED_SIGNATURES:
        return False
    return bool(listing["proposals"] or (listing["waiting"] and not _own_owner_name(kit)))


def _own_owner_name(kit: Kit) -> str:
    """Return the name of the person who has joined here if they are an owner; otherwise empty."""
    identity = _find_owner_identity(kit)
    return kit.content.people.signer_in_role(identity.key.keyid, OWNER) if identity else ""


def _find_owner_identity(kit: Kit) -> Identity | None:
    """Return the person here with the key that signs as an owner; it may be an earlier one."""
    identity = read_identity(kit.home)
    identities = (identity, *list_earlier_identities(kit.home)) if identity else ()
    for candidate in identities:
        is_own = identity and candidate.name == identity.name
        if is_own and kit.content.people.signer_in_role(candidate.key.keyid, OWNER):
            return candidate
    return None


def _open_owner_key(person: TerminalPerson, identity: Identity) -> Signer:
    """Open the key with which an owner signs, and say so if it is their earlier one."""
    if identity.key_file != person.require_identity().key_file:
        notice = "Your new key isn't admitted yet, so you sign with your old one"
        output.say_wrapped([f"{notice}: {identity.key_file}"], err=True)
        person.question = "Your old passphrase"
        person.if_forgotten = (
            f"If you have forgotten it, press Ctrl+C. {publish.IF_OWNERS_HAVE_LEFT}"
        )
    return person.signer(identity)


def _apply_options(
    kit: Kit, person: TerminalPerson, changes: dict[str, Any], roles: Sequence[str], *, asks: bool
) -> None:
    """Make the changes that the options in `changes` ask for, and sign them as an owner.

    `roles` are the roles that may be given.

    Raises:
        GuardError: the person who has joined here isn't an owner.
        InputError: `--sign` names no open proposal.
    """
    people_changes = _parse_people_changes(kit, changes, roles, asks=asks)
    identity = _find_owner_identity(kit) or person.require_identity()
    owner = publish.require_owner(kit.content, identity.key.keyid)
    open_key = partial(_open_owner_key, person, identity)
    if changes["withdraw"]:
        # Proposing the unchanged content replaces this owner's earlier proposal.
        publish.propose(kit, kit.content, open_key())
        output.say_to_stderr("✓ You have no open proposal now.")
    if proposal_id := changes["sign"].strip().lower():
        matches = [proposal for proposal in _signable_proposals(kit) if proposal.id == proposal_id]
        if not matches:
            raise InputError(f"there is no open proposal {proposal_id}", hint="drengine people")
        _countersign(kit, open_key, matches[0], asks=asks)
    if changes["new_job_key"]:
        people_changes.job_key = create_job_key(kit.home)
    if not people_changes:
        return
    is_signed = _sign(kit, open_key, owner, people_changes, asks=asks)
    if is_signed and people_changes.job_key:
        path = job_key_file(kit.home, people_changes.job_key)
        output.say_to_stderr(
            f"When the change is in effect, give the daily job its new key: {path}"
        )


def _parse_people_changes(
    kit: Kit, changes: dict[str, Any], roles: Sequence[str], *, asks: bool
) -> manage_people.PeopleChanges:
    """Parse the options in `changes` into admissions, role changes and removals.

    `roles` are the roles that may be given; any role that someone has can also be dropped. With
    `asks`, a wrong code, name or role is asked for again; otherwise it raises an error.
    """
    requests = manage_people.pending_join_requests(kit)
    held_roles = [role for member in kit.content.people.register.people for role in member.roles]
    droppable = list(dict.fromkeys((*roles, *held_roles)))

    def read_name(typed: str) -> str:
        return manage_people.require_known_name(kit.content.people, requests, typed.strip())

    def read_roles(pair: str, known: Sequence[str]) -> tuple[str, tuple[str, ...]]:
        name, _, typed = pair.partition("=")
        if not typed.strip():
            raise UsageError(f"{pair!r} is not NAME=ROLE", hint="For example: ada=database-owner")
        chosen = parse_roles([typed], known)
        return read_name(name), chosen

    def read_each[T](option: str, question: str, read: Callable[[str], T]) -> list[T]:
        return [read_or_ask(text, question, read, can_ask=asks) for text in changes[option]]

    return manage_people.PeopleChanges(
        kit.home.clock().now_ms(),
        admit=[
            read_or_ask(code, "The person's code", _code_reader(requests), can_ask=asks)
            for code in changes["admit"]
        ],
        roles=read_each("role", "NAME=ROLE to give", partial(read_roles, known=roles)),
        dropped=read_each("drop_role", "NAME=ROLE to drop", partial(read_roles, known=droppable)),
        remove=tuple(read_each("remove", "The person to remove", read_name)),
        is_compromised=changes["compromised"],
    )


def _code_reader(requests: Sequence[JoinRequest], name: str = "") -> Callable[[str], JoinRequest]:
    """Return a function that finds the join request with a spoken code, or raises `GuardError`.

    The function counts its calls, because the error's hint depends on the number of attempts.
    """
    attempts = count(1)
    return lambda code: manage_people.find_request_by_code(requests, code, next(attempts), name)


def _signable_proposals(kit: Kit) -> list[publish.VersionProposal]:
    """Return the proposed versions of the kit that a second owner can sign now.

    While a newer version lacks its second signature, only that one can be signed.
    """
    proposed = [] if kit.is_held_back else publish.proposals(kit)
    return [*publish.half_signed_proposals(kit), *proposed]


def _guide_owner(kit: Kit, person: TerminalPerson, gates: Sequence[Gate]) -> None:
    """Ask an owner to sign another owner's proposal, and then to admit each person who waits.

    No one is admitted while a newer version of the kit still lacks its second signature.
    """
    identity, owner = _find_owner_identity(kit), _own_owner_name(kit)
    if identity is None:
        return
    open_key = partial(_open_owner_key, person, identity)
    for proposal in _signable_proposals(kit):
        if proposal.by != owner and _countersign(kit, open_key, proposal, asks=True):
            break
    if kit.is_held_back:
        return
    planned_people = publish.proposed_content(kit, owner).people
    requests = [
        request
        for request in manage_people.pending_join_requests(kit)
        if not is_admitted(planned_people, request)
    ]
    people_changes = manage_people.PeopleChanges(kit.home.clock().now_ms())
    if requests:
        lines = [f"Roles: {', '.join(roles_with_counts(gates))}."]
        if APPROVER not in map(str.lower, known_roles(gates)):
            lines.append(f"Type {APPROVER} for all of them except {OWNER} and {OPERATOR}.")
        lines.append("Call each person on a number that you know to be theirs.")
        output.say_wrapped(lines, err=True)
    for name in dict.fromkeys(request.name for request in requests):
        _ask_to_admit(kit, people_changes, name, requests, known_roles(gates))
    if people_changes:
        _sign(kit, open_key, owner, people_changes, asks=True)


def _ask_to_admit(
    kit: Kit,
    wishes: manage_people.PeopleChanges,
    name: str,
    requests: Sequence[JoinRequest],
    roles: Sequence[str],
) -> None:
    """Ask for the code and roles of one person, and add them to `wishes` unless that is skipped.

    Parameters:
        requests: everyone's open requests.
    """
    newest = next(request for request in reversed(requests) if request.name == name)
    as_custodian = " as a custodian" if newest.custody else ""
    known = " They keep the roles that they have." if kit.content.people.find_person(name) else ""
    output.say_to_stderr(f"\n{name} wants to join{as_custodian}.{known}")
    question = f"  The code that {name} reads to you (Enter to skip)"
    read_code = _code_reader(requests, name)
    if request := ask(question, lambda code: read_code(code) if code else None, "", is_pasted=True):
        wishes.admit.append(request)
        suggested_roles = request.roles
        if run := manage_people.incident_started_with(kit, request.key.keyid):
            output.say_to_stderr(f"  {name} has started the incident {one_line(run)}.")
            output.say_to_stderr(f"  To sign its journal, {name} needs the role {OPERATOR}.")
            suggested_roles = tuple(dict.fromkeys((*suggested_roles, OPERATOR)))
        chosen_roles = ask(
            f"  Roles of {name}",
            lambda text: () if text.lower() == "none" else parse_roles([text], roles),
            ",".join(suggested_roles) or "none",
        )
        wishes.roles.append((name, chosen_roles))


def _confirm_changes(title: str, before: Content, after: Content, *, asks: bool) -> bool:
    """Print the changes, and return whether to sign them. Without a terminal, they are signed."""
    output.say_wrapped(["\n  ".join([f"\n{title}", *changes_to_sign(before, after)])], err=True)
    return not asks or ask_yes("Sign these changes?")


def _sign(
    kit: Kit,
    open_key: Callable[[], Signer],
    owner: str,
    wishes: manage_people.PeopleChanges,
    *,
    asks: bool,
) -> bool:
    """Show the changes in `wishes`, and sign them as a new version of the kit or as a proposal.

    Returns True in both cases, although a proposal takes effect only when a second owner signs it.
    Returns False if nothing would change, or if the owner declines.
    """
    planned = publish.proposed_content(kit, owner)
    content = wishes.apply(planned)
    if content == planned:
        output.say_to_stderr("Nothing to change: it is already so, or already proposed.")
        return False
    if not _confirm_changes("Changes:", kit.content, content, asks=asks):
        return False
    if publish.publish(kit, wishes.apply, open_key()):
        output.say_to_stderr(
            "⏸ Not in effect yet. A second owner must sign it with: drengine people"
        )
    else:
        output.say_to_stderr(f"✓ Signed version {kit.version.number} of the recovery kit.")
    return True


def _countersign(
    kit: Kit, open_key: Callable[[], Signer], proposal: publish.VersionProposal, *, asks: bool
) -> bool:
    """Sign another owner's proposal; return False if this owner declines."""
    base = publish.content_before(kit, proposal)
    if not _confirm_changes(f"{proposal.by} proposes:", base, proposal.version.content, asks=asks):
        return False
    publish.countersign(kit, proposal, open_key())
    output.say_to_stderr(f"✓ Signed version {proposal.version.number} of the recovery kit.")
    return True


def _people_json(kit: Kit, gates: Sequence[Gate]) -> dict[str, Any]:
    """Return the kit's people, open requests and proposals, as `-o json` prints them."""
    proposals = [] if kit.problem else _signable_proposals(kit)
    waiting_names = []
    for request in manage_people.pending_join_requests(kit):
        is_proposed = any(
            is_admitted(proposal.version.content.people, request) for proposal in proposals
        )
        if not is_proposed:
            waiting_names.append(request.name)
    listing: dict[str, Any] = {
        "kit": kit.address,
        "version": kit.version.number,
        "words": kit.version.words,
        "people": [asdict(member) for member in manage_people.list_members(kit)],
        "uncounted_custodians": manage_people.uncounted_custodians(kit),
        # Without their codes: an owner must hear those from the people themselves.
        "waiting": list(dict.fromkeys(waiting_names)),
        "need_operator_role": manage_people.starters_without_role(kit),
        "proposals": [_proposal_json(kit, proposal) for proposal in proposals],
    }
    outdated = [] if kit.problem else manage_people.outdated_proposals(kit)
    listing["outdated"] = [_proposal_json(kit, proposal) for proposal in outdated]
    role_advice = [unfilled.text for unfilled in unfilled_roles(kit, gates)]
    listing["advice"] = [*role_advice, *manage_people.safety_advice(kit.content)]
    chains = [kit.chain, *((*kit.chain, proposal.version) for proposal in proposals)]
    holdings = dict.fromkeys(holding for chain in chains for holding in list_holdings(chain))
    listing["still_held"] = [asdict(holding) for holding in holdings]
    return listing


def _proposal_json(kit: Kit, proposal: publish.VersionProposal) -> dict[str, Any]:
    base = publish.content_before(kit, proposal)
    changes = changes_to_sign(base, proposal.version.content)
    return {"id": proposal.id, "by": proposal.by, "changes": changes}


def _format_people(listing: dict[str, Any]) -> Iterator[str]:
    """Yield a line for each person in the result of `_people_json`."""
    width = max(len(member["name"]) for member in listing["people"])
    yield ""
    for member in listing["people"]:
        roles = list(member["roles"])
        if member["custodian"]:
            shown_at = member["domain_shown"]
            proof = f" (had the security domain file on {shown_at[:10]})" if shown_at else ""
            roles.append(f"custodian{proof}")
        contact = f" · {member['contact']}" if member["contact"] else ""
        yield f"  {member['name']:<{width}}  {', '.join(roles) or 'no role'}{contact}"


def _format_kit_state(listing: dict[str, Any]) -> Iterator[str]:
    """Yield the rest of that result: the kit's words, advice, and what waits for an owner."""
    yield f"\nThe words of version {listing['version']}, which verify the kit on a new machine:"
    yield f"  {listing['words']}\n"
    yield from (f"⚠ {text[0].upper()}{text[1:]}." for text in listing["advice"])
    for name, standing in (listing["uncounted_custodians"] or {}).items():
        yield f"⚠ {name} doesn't count for a quorum: {manage_people.describe_standing(standing)}."
        who = "A successor takes one key, and" if standing == SAME_PERSON else "The custodian"
        yield f"  {who} runs: drengine join --custodian-key FILE --sd-file FILE"
    for holding in listing["still_held"]:
        yield "⚠ {name} {text}:\n  {command}".format_map(holding)
    for name in listing["need_operator_role"]:
        yield f"⚠ {name} has started an incident, and needs the role operator to sign its journal."
        yield command(t"  An owner runs: drengine people --role {f'{name}={OPERATOR}'}")
    for proposal in listing["proposals"]:
        yield "\n  ".join([f"⏸ {proposal['by']} proposes:", *proposal["changes"]])
        yield command(t"  A second owner signs it: drengine people --sign {proposal['id']}")
    for proposal in listing["outdated"]:
        title = f"⚠ Another change came first, so {proposal['by']} must propose this again:"
        yield "\n  ".join([title, *proposal["changes"]])
    if listing["waiting"]:
        yield f"⏸ Waiting to be admitted: {', '.join(listing['waiting'])}"
        yield "  An owner runs this command in a terminal, or with --admit CODE --role NAME=ROLE."
    elif listing["advice"] and not listing["proposals"]:
        yield "Next: give roles with --role NAME=ROLE, or have more people run:"
        yield command(t"  drengine join {listing['kit']}")
