"""Name HSMs and their keys, and check that the target HSM belongs to this run.

The target's tags name the run that created it and the host that may change it now.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final, TypeGuard
from urllib.parse import urlsplit

from drengine.actions.action import StepContext
from drengine.errors import GuardError, HandedOver, InputError
from drengine.model.addresses import NamedHsm
from drengine.model.catalogue import ActionSpec, Permissions, Repeat
from drengine.model.cloud import HsmResource
from drengine.model.ids import RunId
from drengine.model.run import StepState
from drengine.model.times import instant_ms
from drengine.shell import command

RUN_TAG = "drengine-run"
"""The tag by which a run recognises the HSM that it created."""

HOLDER_TAG = "drengine-holder"
"""Which host's turn it is: `<number of moves>.<the record that began it or took it over>`."""


def living_tag(run: RunId) -> str:
    """Return the same tag on an HSM that lived before the run, where other runs may have theirs."""
    return f"{HOLDER_TAG}-{run}"


CREATE_ACTION: Final = "hsm.create"

SAME_MS: Final = 30_000
"""So far two readings of one time may differ. Another HSM of the same name is minutes younger: the
first had to be deleted and purged before it."""

_CLOCKS_MS: Final = 15 * 60_000
"""So far the clocks of Azure and of this host may differ, and a create be late."""

_NO_HOLDER: Final = "0"
"""The tag of a target that no host has marked: it is absent, or the first drengine set it."""


def was_lost(ctx: StepContext, uri: str) -> bool:
    """Whether a key is the lost HSM's; that is the target where it comes back under its name."""
    return (ctx.source if ctx.inputs.get("source_hsm") else ctx.target).holds(uri)


def is_elsewhere(ctx: StepContext, uri: str) -> bool:
    """Whether a protector's key is on neither: such a protector works, and is left as it is."""
    return not ctx.target.holds(uri) and not was_lost(ctx, uri)


_USER_IDENTITY: Final = re.compile(
    r"/subscriptions/([^/]+)/resourceGroups/[^/]+/providers"
    r"/Microsoft\.ManagedIdentity/userAssignedIdentities/[^/]+",
    re.IGNORECASE,
)


def subscription_of_identity(resource_id: str) -> str | None:
    """Return the subscription in the id of a user-assigned identity, None for another id."""
    found = _USER_IDENTITY.fullmatch(resource_id)
    return found[1].lower() if found else None


def host_of(uri: str) -> str:
    """Return the host of a URI in lower case, empty where it has none."""
    return (urlsplit(uri).hostname or "").lower()


def key_parts(kid: str) -> tuple[str, str]:
    """Return name and version of a key identifier; the version is empty where it has none.

    Raises:
        InputError: `kid` is no key identifier.
    """
    parts = urlsplit(kid).path.strip("/").split("/")
    if len(parts) not in (2, 3) or parts[0] != "keys" or not all(parts):
        raise InputError(
            f"{kid!r} is not a key identifier",
            hint="https://HSM.managedhsm.azure.net/keys/NAME/VERSION",
        )
    return parts[1], "".join(parts[2:])


def used_keys(hsm: NamedHsm, uris: Iterable[str]) -> set[tuple[str, str]]:
    """Return name and version of the keys of an HSM; an address may name the HSM alone."""
    here = (uri for uri in uris if hsm.holds(uri))
    return {key_parts(uri) for uri in here if urlsplit(uri).path.strip("/")}


def kid_on(kid: str, target_host: str) -> str:
    """Return the same key on another HSM: a full restore keeps name and version."""
    return f"https://{target_host}/keys/{'/'.join(filter(None, key_parts(kid)))}"


def instance_key_name(kid: str) -> str:
    """Return the name of a key's row on an instance: `<first DNS label>_<key>[_<version>]`.

    Source: azure-cli `_get_server_key_name_from_uri`.
    """
    return "_".join(filter(None, (host_of(kid).split(".")[0], *key_parts(kid))))


def keys_of(members: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the names of the keys that instances of a plan have linked.

    The names of their rows tell them: no part of `HSM_KEY_VERSION` has a `_` in it.
    """
    rows = (str(row) for member in members for row in member.get("keys") or ())
    return sorted({row.split("_")[1] for row in rows if "_" in row})


async def target_hsm(ctx: StepContext) -> HsmResource | None:
    """Return the target HSM's resource, None where it does not exist."""
    group, name = str(ctx.inputs["resource_group"]), ctx.target.name
    return await ctx.cloud.hsms.get(group, name)


def holder_of(hsm: HsmResource, tag: str = HOLDER_TAG) -> str:
    """Return what the holder tag says; one that no host has marked need not have it."""
    return hsm.tags.get(tag, _NO_HOLDER)


def has_moved(holder: str) -> bool:
    """Whether a run has come from another host."""
    return _moves(holder) > 0


def refuse_if_superseded(hsm: HsmResource, holder: str, tag: str = HOLDER_TAG) -> None:
    """Check that no other host has taken this run over and marked the target.

    Raises:
        HandedOver: the tag says a later holder, another one of the same turn, or nonsense.
    """
    found = holder_of(hsm, tag)
    if found == holder or _moves(found) < _moves(holder):
        return
    raise HandedOver(
        f"target HSM {hsm.name} has the holder tag {found!r}, this host's is {holder!r}: another"
        " host drives this run (it took it over, or began the same plan); nothing was sent from"
        " here",
        hint="Continue on the other host. Do not resume the run here.",
    )


def _moves(holder: str) -> float:
    if holder == _NO_HOLDER:
        return -1
    count = holder.partition(".")[0]
    # What cannot be read was not written by this version: it counts as later than anything.
    return int(count) if count.isascii() and count.isdigit() else float("inf")


def has_old_name(ctx: StepContext) -> bool:
    """Whether the run's HSM is to have the name of the lost one."""
    names = [str(ctx.inputs.get(name) or "").lower() for name in ("source_hsm", "target_hsm")]
    return names[0] == names[1] != ""


def was_sent(step: StepState | None) -> TypeGuard[StepState]:
    """Whether a request of the step may have taken effect, by the journal."""
    return step is not None and step.sends > step.refused


def is_same_time(one: object, other: object) -> bool:
    """Whether two times are known and, as far as two readings of one differ, the same."""
    one_ms, other_ms = instant_ms(one), instant_ms(other)
    return one_ms is not None and other_ms is not None and abs(one_ms - other_ms) <= SAME_MS


def against_own(ctx: StepContext, hsm: HsmResource) -> Iterator[str]:
    """Yield why it isn't proved that this run has created an HSM.

    A tag proves nothing by itself: anyone can copy it.
    """
    made = ctx.by_action.get(CREATE_ACTION)
    if made is None or not was_sent(made):
        yield "the journal has no create of this run that may have taken effect"
        return
    answered = made.operation.resource if made.operation else ""
    recorded = [str(one) for one in (answered, made.outputs.get("id")) if one]
    if not recorded:
        yield "the journal has neither an answer to the create nor the id of what it made"
    if any(one.lower() != hsm.id.lower() for one in recorded):
        yield f"its id is {hsm.id}, this run created {recorded[0]}"
    yield from _against_time(made, hsm)
    if hsm.tags.get(RUN_TAG) != ctx.root:
        yield f"it carries the run tag {hsm.tags.get(RUN_TAG)!r}, not {ctx.root!r}"


def is_successor(ctx: StepContext, hsm: HsmResource) -> bool:
    """Whether an HSM has the name of the lost one, and was created by this run."""
    return has_old_name(ctx) and not any(against_own(ctx, hsm))


def _against_time(made: StepState, hsm: HsmResource) -> Iterator[str]:
    """Compare when an HSM was created with what the journal has of it.

    Someone may have purged the copy since, and made another HSM of the same name and tags. Where
    the answer to the create was lost, what was recorded is of an HSM that was found by its tag.
    """
    recorded, created_ms = made.outputs.get("created_at"), instant_ms(hsm.created_at)
    if recorded and not is_same_time(recorded, hsm.created_at):
        yield f"it was created at {hsm.created_at}, this run's at {recorded}"
    if recorded and made.operation:
        return
    first_ms, last_ms = made.began_ms, made.intent_at_ms
    if created_ms is None or first_ms is None or last_ms is None:
        yield "it is not known when it was created"
    elif not first_ms - _CLOCKS_MS <= created_ms <= last_ms + _CLOCKS_MS:
        yield f"it was created at {hsm.created_at}, not when this run sent its request"


async def our_target(ctx: StepContext) -> HsmResource:
    """Return the target HSM after making sure that it is this run's, and this host's turn.

    Raises:
        GuardError: it does not exist or carries another run's tag or none.
        HandedOver: another host took the run over.
    """
    hsm = await _existing_target(
        ctx, command("drengine status {}   # says how the step that creates it ended", ctx.root)
    )
    refuse_unless_ours(ctx, hsm)
    return hsm


async def named_target(ctx: StepContext) -> HsmResource:
    """Return the target HSM: this run's own where it made one, else the one that was named.

    A runbook that works on any HSM has the input `own_target`: it says that the parent run
    made the target.

    Raises:
        GuardError: it does not exist, or is to be this run's and is not.
        HandedOver: another host took the run over.
    """
    if ctx.inputs.get("own_target"):
        return await our_target(ctx)
    return await _existing_target(ctx, "Check its name and its resource group, then plan again.")


async def _existing_target(ctx: StepContext, hint: str) -> HsmResource:
    hsm = await target_hsm(ctx)
    if hsm is None:
        raise GuardError(
            f"target HSM {ctx.target.name} does not exist; nothing was sent", hint=hint
        )
    return hsm


def refuse_unless_ours(ctx: StepContext, hsm: HsmResource) -> None:
    """Check that a target is this run's, and that it is this host's turn.

    Raises:
        GuardError: it carries another run's tag or none.
        HandedOver: another host took the run over.
    """
    if hsm.tags.get(RUN_TAG) != ctx.root:
        raise GuardError(
            f"target HSM {hsm.name} carries the run tag {hsm.tags.get(RUN_TAG)!r}, expected"
            f" {ctx.root!r}: it is not this run's",
            hint="Nothing was sent. Choose another target name, or find out who created it.",
        )
    # With own_target, the run above has the proof in its journal, and has checked it.
    is_checked = ctx.inputs.get("own_target") or not has_old_name(ctx)
    if not is_checked and (why := [*against_own(ctx, hsm)]):
        raise GuardError(
            f"target HSM {hsm.name} has the name of the source, and it is not proved that this run"
            f" has created it: {'; '.join(why)}",
            hint="Nothing was sent. Find out who created it, and plan with another target name.",
        )
    refuse_if_superseded(hsm, ctx.holder)


hsm_update_spec: Final = partial(
    ActionSpec,
    repeat=Repeat.BY_NAME,
    rest="PATCH Microsoft.KeyVault/managedHSMs/{name}",
    quiet_ms=120_000,
    poll_ms=15_000,
    settle_ms=120_000,
    expected_ms=240_000,
    expected_source="recorded updates took 4 to 6 minutes",
    permissions=Permissions(hsm_resource=("Microsoft.KeyVault/managedHSMs/write",)),
)
"""`ActionSpec` of an action that changes the resource of an HSM with a PATCH."""

quick_spec: Final = partial(
    ActionSpec,
    repeat=Repeat.BY_NAME,
    quiet_ms=15_000,
    look_gap_ms=5_000,
    settle_ms=60_000,
    expected_ms=10_000,
)
"""`ActionSpec` of an action whose effect can be read within seconds."""
