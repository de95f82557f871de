"""Sign statements about a sealed bundle: `drengine evidence review`, `attach`."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import click

from drengine.app.home import Home
from drengine.cli import output
from drengine.cli.decisions.signer import check_keys, signer_of, signer_options
from drengine.shell import command

_bundle_argument = click.argument("bundle", type=click.Path(path_type=Path, file_okay=False))
_as_option = click.option(
    "--as", "by", metavar="NAME", required=True, help="Who signs: the key's name in trust folders."
)
_ATTACHMENT_KINDS: Final = ("ceremony-script", "ticket", "minutes")


@click.command("review", short_help="Sign a finding about a sealed bundle.")
@_bundle_argument
@_as_option
@click.option("--role", required=True, help="Your role, such as owner or management.")
@click.option("--finding", required=True, metavar="TEXT", help="Your conclusion.")
@signer_options
@output.output_option
def review_command(
    *, bundle: Path, by: str, role: str, finding: str, output_format: str, **keys: Any
) -> int:
    """Sign a finding about a sealed BUNDLE: the owner's conclusion, or management's sign-off.

    It is written next to the seal, which stays valid, and contains the digest of the manifest.
    Several people can add a finding; `drengine verify` shows each of them.

    \b
      drengine evidence review BUNDLE --as ada --role owner --key ada.key \\
        --finding "The HSM was recovered in time; one corrective action is open."
    """
    return _add_statement(
        bundle, keys, output_format, kind="finding", by=by, role=role, text=finding
    )


@click.command("attach", short_help="Attach a signed file to a sealed bundle.")
@_bundle_argument
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--kind", type=click.Choice(_ATTACHMENT_KINDS), required=True, help="What the file is."
)
@_as_option
@signer_options
@output.output_option
def attach_command(
    *, bundle: Path, file: Path, kind: str, by: str, output_format: str, **keys: Any
) -> int:
    """Attach FILE to a sealed BUNDLE, with a signed statement about it.

    Both are written next to the seal, which stays valid. `drengine verify` shows who attached
    the file, and reports a file that was changed or removed.

    \b
      drengine evidence attach BUNDLE minutes.pdf --kind minutes --as ada --key ada.key
    """
    return _add_statement(bundle, keys, output_format, kind=kind, by=by, file=file)


def _add_statement(
    bundle: Path, key_options: dict[str, Any], output_format: str, **statement: Any
) -> int:
    """Sign a statement about a bundle, write it next to the seal, and print where it is."""
    from drengine.app.evidence.review import ReviewRequest, add_review  # noqa: PLC0415 - loads the evidence

    check_keys(**key_options)
    request = ReviewRequest(**statement)
    added = add_review(Home.from_environment(), bundle, request, lambda: signer_of(**key_options))
    if output_format == "json":
        facts = {"bundle": str(bundle), "file": added.file, "key": added.keyid}
        return output.emit("drengine/reviewed/v1", facts)
    output.say(f"✓ {bundle / added.file}, signed with {added.keyid}")
    if added.has_old_verifier:
        output.say(
            "· The verify.py in this bundle is of an older version and refuses reviews/; use"
            " 'drengine verify', or the verify.py of a newer bundle."
        )
    output.say(command("Next: drengine verify {} --trust FOLDER", bundle))
    return 0
