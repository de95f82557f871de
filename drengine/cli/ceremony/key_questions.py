"""Ask for what a custodian's key file needs: consent to open permissions, and its passphrase."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from drengine.ceremony.domain_file import read_domain_file
from drengine.ceremony.session.combine import check_key
from drengine.ceremony.workers.messages import KeySource
from drengine.cli import output
from drengine.cli.asking import ask_line, can_ask
from drengine.cli.custodians import prompts
from drengine.cli.key_consent import accepts_open_permissions
from drengine.common.errors import ShareError


class TestedKey(NamedTuple):
    """A key file that opens, and the x5t#S256 of its share if a domain was given."""

    source: KeySource
    custodian: str


def unlock_key(
    source: KeySource,
    domain: bytes,
    ask: Callable[[str], str],
    ask_secret: Callable[[str], bytes | None],
) -> TestedKey | None:
    """Test a key in a separate process, and ask only for what it needs; None if that isn't given.

    Raises:
        ShareError: no answer can help, as with a file that is no key, or not one of this domain.
    """
    while True:
        try:
            return TestedKey(source, check_key(source, domain))
        except ShareError as error:
            if error.exposed_file:
                if not accepts_open_permissions(error, ask):
                    return None
                source = replace(source, accept_open_permissions=True)
                continue
            if not error.locked_file:
                raise
            if source.passphrase:
                output.say_to_stderr(f"✗ {error.message}")
        name = output.make_printable(source.path.name)
        source = replace(source, passphrase=ask_secret(f"{name} is encrypted. Its passphrase"))
        if not source.passphrase:
            return None


def find_share(key_file: Path, domain_file: Path) -> str:
    """Return the x5t#S256 of the share that a key opens; raise `ShareError` if it opens none."""
    return check_key(unlock_named_key(KeySource(key_file)), read_domain_file(domain_file))


def unlock_named_key(source: KeySource) -> KeySource:
    """At a terminal, ask until the key of a `--key` option opens. No share is decrypted."""
    while can_ask():
        if tested := unlock_key(source, b"", ask_line, prompts.ask_secret):
            return tested.source
    return source
