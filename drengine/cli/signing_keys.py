"""Create signing keys, and edit the trust folder that names their owners: `drengine key`."""

from pathlib import Path

import click

from drengine.cli import output
from drengine.cli.terminal import Terminal, confirm_passphrase, note_key_storage
from drengine.common.shell import command
from drengine.common.system import IS_WINDOWS
from drengine.host.home import Home
lazy from drengine.engine.trust.enroll import KeyToEnrol, add_or_remove_address
lazy from drengine.engine.trust.passkeys import is_for_practice
lazy from drengine.engine.trust.trust_folder import find_trust_folder
lazy from drengine.host.secrets import SecretResolver
lazy from drengine.host.signing_keys import (
    TrustFolderKey,
    create_key,
    existing_key,
    public_key_of,
    read_public_key,
    remove_key,
    trust_key,
    trust_time_stamp_roots,
)

_FILE = click.Path(path_type=Path, dir_okay=False)


def _find_folder(
    _ctx: click.Context, _parameter: click.Parameter, given: Path | None
) -> Path | None:
    """Return the folder that `verify` reads. A new list above it would hide its keys."""
    return find_trust_folder(given) if given else None  # None during shell completion


_folder_argument = click.argument(
    "folder", type=click.Path(path_type=Path, file_okay=False), callback=_find_folder
)


@click.group("key")
def key() -> None:
    """Create and show signing keys; edit a trust folder.

    A key file is an ECDSA key on P-256 in encrypted PKCS#8. Its id is the SHA-256 of its public
    key: openssl pkey -pubin -in KEY.pub.pem -outform DER | sha256sum
    """


@key.command("init")
@click.argument("path", type=_FILE)
@click.option(
    "--passphrase",
    metavar="REF",
    help="Where to read the passphrase: env:NAME, file:PATH or fd:N; by default drengine asks for"
    " it.",
)
@output.output_option
def init_command(*, path: Path, passphrase: str | None, output_format: str) -> int:
    """Create a key at PATH, and its public key next to it."""
    secret = SecretResolver(reporter=Terminal(Home.from_environment()))(
        passphrase or f"prompt:New passphrase of {path.name}"
    )
    if passphrase is None:
        confirm_passphrase(secret.reveal(), f"the key {path.name}")
    created = create_key(path, secret)
    public, keyid = created.public_file, created.keyid
    note_key_storage(path)
    if output_format == "json":
        facts = {"key": str(path), "public": str(public), "keyid": keyid}
        return output.emit("drengine/key/v1", facts)
    output.say(f"✓ {path}; give others only {public}")
    output.say(f"Id    {keyid}")
    if IS_WINDOWS:
        output.say(f"Next: send {public.name} to the person who keeps the trust folder.")
        return 0
    trust_hint = command(t"drengine key trust FOLDER NAME --public {public}")
    output.say(
        f"Next: {trust_hint}   # with --role ROLE for an approver, --sealer for sealing evidence"
    )
    return 0


@key.command("show", short_help="Show the public key of a key file.")
@click.argument("path", type=_FILE)
@output.output_option
def show_command(*, path: Path, output_format: str) -> int:
    """Show the public key at PATH, which is a key file or a public key."""
    public_key = public_key_of(path)
    if output_format == "json":
        facts = {"kind": public_key.kind, "keyid": public_key.keyid, "public": public_key.text}
        return output.emit("drengine/key/v1", facts)
    output.say(public_key.text.rstrip())
    output.say(f"Kind  {public_key.kind}")
    output.say(f"Id    {public_key.keyid}")
    if public_key.code:
        output.say(f"Code  {public_key.code}")
    return 0


@key.command("trust", short_help="Add a key to a trust folder.")
@_folder_argument
@click.argument("name")
@click.option("--public", type=_FILE, help="Public key, SSH key or certificate.")
@click.option(
    "--passkey",
    type=_FILE,
    help="The passkey's file, which its owner saved from the page. First compare its code with the"
    " owner by telephone.",
)
@click.option(
    "--role", "roles", multiple=True, help="A role to give to the person; can be repeated."
)
@click.option("--drop-role", "dropped", multiple=True, help="A role to take away; can be repeated.")
@click.option(
    "--account", "accounts", multiple=True, help="A user name under which this person starts runs."
)
@click.option("--sealer", is_flag=True, help="The key seals bundles; it cannot approve.")
@click.option(
    "--until",
    metavar="UTC",
    help="When the key ends, for a planned rotation; what it signed before stays valid.",
)
@click.option(
    "--revoked",
    metavar="UTC",
    help="When the key was stolen or lost: it is not valid from this time on. A bundle that it"
    " sealed is valid only with an older time stamp.",
)
@click.option(
    "--remove",
    "removed",
    metavar="KEYID",
    help="Remove a key that was added by mistake and is not used by any run here.",
)
@output.output_option
def trust_command(
    *,
    folder: Path,
    name: str,
    public: Path | None,
    passkey: Path | None,
    roles: tuple[str, ...],
    dropped: tuple[str, ...],
    accounts: tuple[str, ...],
    sealer: bool,
    until: str | None,
    revoked: str | None,
    removed: str | None,
    output_format: str,
) -> int:
    """Add NAME's key to the trust FOLDER, which is created if needed.

    If you give no key, the command changes the roles and accounts of an existing person. A run
    keeps the approvers it was started with, so changes only affect later plans. One exception:
    revoking a key invalidates all decisions that were signed with it after the time in --revoked.
    """
    if removed is not None:
        if any((public, passkey, roles, dropped, accounts, until, revoked)):
            raise click.UsageError("With --remove you can only give --sealer.")
        return _remove_key(folder, name, removed, output_format, sealer=sealer)
    if public and passkey:
        raise click.UsageError("Give either --public or --passkey.")
    key_file = public or passkey
    changes_person = roles or dropped or accounts
    needs_key_file = sealer or until or revoked
    if key_file:
        public_key = read_public_key(key_file, must_be_passkey=passkey is not None)
    elif needs_key_file or not changes_person:
        raise click.UsageError("Give --public FILE, --passkey FILE, or --remove KEYID.")
    elif enrolled_key := existing_key(folder, name):
        public_key = enrolled_key
    else:
        raise click.UsageError(f"{name} has no key in {folder} yet: give --public FILE, too.")
    entry = KeyToEnrol(
        name,
        public_key.kind,
        public_key.text,
        roles,
        accounts,
        sealer=sealer,
        revoked=revoked or "",
        dropped=dropped,
        until=until or "",
    )
    trusted = trust_key(folder, entry, Terminal(Home.from_environment()))
    if output_format == "json":
        facts = {
            "folder": str(folder),
            "name": name,
            "kind": public_key.kind,
            "keyid": public_key.keyid,
        }
        if public_key.synced:
            facts["synced"] = public_key.synced
        all_roles = list(trusted.roles)
        return output.emit("drengine/trusted/v1", {**facts, "sealer": sealer, "roles": all_roles})
    _print_trusted(folder, entry, trusted)
    return 0


def _print_trusted(folder: Path, entry: KeyToEnrol, trusted: TrustFolderKey) -> None:
    """Print what the key of `entry` may now do according to the trust folder.

    `trusted` is the folder's listing of that key after the change. If a sealing key can also
    approve, the command that removes it as an approver's key is suggested.
    """
    name, keyid = entry.name, trusted.key.keyid
    if entry.revoked:
        output.say(
            f"✓ {folder}: {name}: {keyid} is REVOKED: it is not valid from {entry.revoked} on"
        )
    else:
        personal_use = "approves with" if trusted.roles else "signs with"
        purpose = "seals with" if entry.sealer else personal_use
        until = f" until {entry.until}" if entry.until else ""
        output.say(f"✓ {folder}: {name} {purpose} {keyid}{until}")
    if not entry.sealer:
        no_roles = "none: can sign off evidence, but can't approve a step that needs a role"
        output.say(f"  Roles   {', '.join(trusted.roles) or no_roles}")
        _print_passkey(folder, trusted)
    elif trusted.approver:
        output.say(f"  It approves, too, as {trusted.approver}")
        remove_command = command(t"drengine key trust {folder} {trusted.approver} --remove {keyid}")
        output.say(f"Next: {remove_command}   # if it should only seal")


def _print_passkey(folder: Path, trusted: TrustFolderKey) -> None:
    """Print a passkey's code and the web addresses where it may sign; nothing for other keys."""
    code = trusted.key.code
    if not code:  # only a passkey has one
        return
    output.say(f"  Code    {code}: the owner must see the same one on the page that made it")
    if synced := trusted.key.synced:
        output.say(f"  Synced  {synced}, as its device reported when it was created")
    if trusted.addresses:
        output.say(f"  Pages   {', '.join(trusted.addresses)}")
        return
    next_command = command(t"drengine key trust-address {folder} https://NAME")
    output.say(
        f"Next: {next_command}   # no passkey counts until the address of the page is listed"
    )


def _remove_key(folder: Path, name: str, keyid: str, output_format: str, *, sealer: bool) -> int:
    """Remove a key from a trust folder, print the result, and return the exit code 0.

    Raises:
        InputError: `keyid`, which may be a prefix, doesn't match exactly one key.
        GuardError: a run in this state directory lists the key as an approver's.
    """
    full_keyid = remove_key(Home.from_environment(), folder, name, keyid, sealer=sealer)
    if output_format == "json":
        facts = {"folder": str(folder), "name": name, "keyid": full_keyid, "removed": True}
        return output.emit("drengine/trusted/v1", {**facts, "sealer": sealer} if sealer else facts)
    if sealer:
        output.say(f"✓ {folder}: {full_keyid} can no longer seal")
        output.say("  Bundles that it sealed can no longer be verified with this folder")
        return 0
    output.say(
        f"✓ {folder}: the key {full_keyid} of {name} was removed; no run in this state directory"
        " used it"
    )
    output.say(
        command(t"Next: drengine key trust {folder} NAME --public FILE   # under the right name")
    )
    return 0


@key.command("trust-address", short_help="Add the address of pages where passkeys sign.")
@_folder_argument
@click.argument("address")
@click.option("--remove", "removes", is_flag=True, help="Remove the address.")
@output.output_option
def trust_address_command(*, folder: Path, address: str, removes: bool, output_format: str) -> int:
    """Add the ADDRESS of pages where people sign with passkeys to the trust FOLDER.

    A decision with a passkey is accepted only from a page at a listed address. Keep an old address
    in the folder as long as you verify evidence that was approved there. http://localhost:PORT is
    accepted in drills and labs only; an incident needs https:// and a name:

    \b
      drengine key trust-address trust/ https://recovery.contoso.com
    """
    listed_address = add_or_remove_address(folder, address, remove=removes)
    if output_format == "json":
        facts = {"folder": str(folder), "address": listed_address, "removed": removes}
        return output.emit("drengine/trusted-address/v1", facts)
    if removes:
        output.say(f"✓ {folder}: what passkeys sign on {listed_address} is no longer accepted")
        return 0
    restriction = ", in drills and labs only" if is_for_practice(listed_address) else ""
    output.say(f"✓ {folder}: what passkeys sign on {listed_address} is accepted{restriction}")
    return 0


@key.command("trust-tsa", short_help="Add the root certificate of a time-stamp authority.")
@_folder_argument
@click.option(
    "--root",
    type=_FILE,
    required=True,
    help="The authority's root certificate in PEM; the file can contain several.",
)
@output.output_option
def trust_tsa_command(*, folder: Path, root: Path, output_format: str) -> int:
    """Add the root certificate of a time-stamp authority to the trust FOLDER.

    `drengine verify` accepts a time stamp only if it was issued under a root certificate in
    this folder. Get the root certificate from the authority itself, never from a bundle, and
    compare its digest with the one that the authority publishes:

    \b
      drengine key trust-tsa trust/ --root tsa-root.pem
      drengine run plan.json --tsa https://tsa.example/
      drengine evidence stamp evidence --tsa https://tsa.example/
      drengine verify evidence --trust trust/
    """
    new_roots = trust_time_stamp_roots(folder, root)
    if output_format == "json":
        facts = {
            "folder": str(folder),
            "entered": [certificate.to_json() for certificate in new_roots],
        }
        return output.emit("drengine/trusted-tsa/v1", facts)
    for certificate in new_roots:
        fields = certificate.to_json()
        output.say(f"✓ {folder}: time stamps issued under {fields['subject']} are accepted")
        output.say(f"  SHA-256 {fields['sha256']}, until {fields['not_after']}")
    if not new_roots:
        output.say(f"✓ {folder}: already had all certificates of {root}; nothing was changed")
    return 0
