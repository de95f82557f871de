"""Keep a machine with its kit until a person has typed the words of another one."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from drengine.app.kit.identity import read_identity, save_identity
from drengine.app.kit.kit import Anchor, Kit
from drengine.app.kit.known import (
    KnownKit,
    accept_kit,
    estate_hsms,
    is_further_kit,
    own_entry,
    rival_of,
)
from drengine.app.kit.options import KitOptions
from drengine.errors import DrError, KitRefused
from drengine.kit.chain import with_words


class MoveRefused(KitRefused):
    """A kit would replace the kit that this machine uses, and no one has typed its words.

    Attributes:
        known_address: the address of the kit that can be used instead; empty if there is none.
    """

    def __init__(self, kit: Kit, rival: KnownKit) -> None:
        super().__init__(
            _describe_move(kit, rival),
            hint="If the owners have started a new kit, ask one of them for its twelve words, and"
            " give them once with --words. If not, find out who changed drengine.yaml or the kit.",
        )
        self.known_address = rival.address if rival.gives_way_to(kit) else ""


def admit_kit(kit: Kit, known: list[KnownKit], options: KitOptions) -> None:
    """Record that this machine uses a verified kit, after asking for its words where needed.

    A fingerprint anchors only a machine's first kit. Whoever edits `drengine.yaml` can also name
    another HSM, and the owner of a kit decides what runs here and where secrets are sent.

    Raises:
        MoveRefused: the kit would replace another kit, and its words were neither given nor typed.
        KitRefused: the same for an additional kit. No other kit can be used in its place.
    """
    is_confirmed = kit.anchor is Anchor.WORDS or with_words(kit.chain, options.words) is not None
    rival = rival_of(known, kit)
    remembered = own_entry(known, kit)
    if rival and not is_confirmed:
        if remembered and remembered.is_replaced and options.address:
            return  # an earlier kit still has its runs, and verifies their evidence
        why = f"{_describe_move(kit, rival)}. Only the new kit's words move this machine to it."
        is_confirmed = _ask_for_words(kit, options, why)
        if not is_confirmed:
            raise MoveRefused(kit, rival)
    if is_further_kit(known, kit) and not is_confirmed:
        why = (
            f"{kit.address} is a new kit, for {kit.content.config.hsm_name}. This machine already"
            " uses another one, so the fingerprint isn't enough"
        )
        is_confirmed = _ask_for_words(kit, options, f"{why}.")
        if not is_confirmed:
            raise KitRefused(
                why,
                hint="If this machine serves that estate too, ask one of its owners for the twelve"
                " words, and give them once with --words. If not, find out who changed"
                " drengine.yaml.",
            )
    if rival and rival.gives_way_to(kit):
        hsm = kit.content.config.hsm_name
        kit.reporter.notice(f"From now on, this machine uses the kit at {kit.address} for {hsm}.")
        _move_identity(kit, rival)
    accept_kit(known, kit, is_confirmed=is_confirmed)


def _ask_for_words(kit: Kit, options: KitOptions, why: str) -> bool:
    """Ask for the kit's words, and return whether they match; False if there is no one to ask."""
    if options.ask_words is None:
        return False
    kit.reporter.warning(f"⚠ {why}")
    words = options.corrected(options.ask_words(), kit.chain)
    return with_words(kit.chain, words) is not None


def _move_identity(kit: Kit, old_kit: KnownKit) -> None:
    """Point the person's identity at the new kit. Their key stays: a new kit carries it over."""
    with suppress(DrError):
        identity = read_identity(kit.home)
        if identity and identity.kit == old_kit.address:
            save_identity(kit.home, replace(identity, kit=kit.address))


def _describe_move(kit: Kit, rival: KnownKit) -> str:
    hsm = min(rival.hsms & estate_hsms(kit), default=rival.copy.content.config.hsm_name)
    where = f", at {rival.address}" if rival.address not in ("", kit.address) else ""
    return f"{kit.address} is not the expected kit: this machine uses another kit for {hsm}{where}"
