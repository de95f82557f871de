"""Describe a waiting ceremony, and guide a person through their part in it."""

from typing import NamedTuple

import click

from drengine.ceremony.workers.hardening import clear_dumpable, system_name
from drengine.cli import output
from drengine.cli.custodians.combiner import guide_combiner
from drengine.cli.custodians.custodian import guide_custodian
from drengine.cli.custodians.prompts import warn_of_tracing
from drengine.cli.custodians.questions import GuidedMailbox
from drengine.evidence.text import utc
from drengine.kit.identity import read_identity
from drengine.runs.custodians.custodian import is_custodian
from drengine.runs.custodians.mailbox import Mailbox, NeededCeremony


class PartOffer(NamedTuple):
    """The question whether to take part in a ceremony, and the answer that Enter gives."""

    question: str
    default: str


def choose_offer(mailbox: Mailbox, name: str) -> PartOffer | None:
    """Return what to ask a waiting approver; None if they can't take part on this machine."""
    identity = read_identity(mailbox.kit.home)
    if identity is None or identity.name != name:  # they approve with --as
        return None
    if is_custodian(mailbox, name):
        return PartOffer("Take part as a custodian? [Y/n]", "y")
    if system_name() != "Linux":
        return None
    # Every waiting approver is asked, and only one may say yes.
    return PartOffer("Has the operator asked you to be the combiner? [y/N]", "n")


def take_part(mailbox: GuidedMailbox, name: str, *, again: bool) -> int:
    """Guide a custodian, or else the combiner, through a ceremony; return the exit code."""
    clear_dumpable()  # passphrases and PINs are asked for in this process
    has_share = is_custodian(mailbox, name)
    role = "a custodian" if has_share else "the combiner"
    output.say_to_stderr(f"{name}, you are {role} in this {mailbox.channel} ceremony.")
    warn_of_tracing()
    if not has_share:
        return guide_combiner(mailbox, name, again=again)
    try:
        return guide_custodian(mailbox, name)
    except click.Abort, KeyboardInterrupt:
        output.say_to_stderr("\nTo send your share, repeat this command.")
        raise


def describe_need(mailbox: Mailbox, need: NeededCeremony) -> str:
    """Describe a ceremony that a run waits for, with a note if the request may no longer apply."""
    banner = output.banner(need.run_class, lab=mailbox.kit.home.lab is not None)
    text = f"{banner}  {need.operator} needs a restore blob for {need.target} (run {need.root})."
    if need.rejected:
        text += f"\n  The last blob was rejected. Ask {need.operator} whether a new one is wanted."
    # Without the kit, this machine can't know whether the request is still current.
    if mailbox.kit.problem:
        text += (
            f"\n  That request was sent at {utc(need.at_ms)}. Ask {need.operator} whether it still"
            " applies."
        )
    return text
