"""Decide which losses last after a probe's reading, and since when. Pure.

`protect.incidents` then decides which messages that needs.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from drengine.common.times import HOUR_MS
from drengine.estate.access.watch_memory import limit_to_present
from drengine.estate.consumers.two_copies import TWO_COPIES
from drengine.protect.incidents import (
    UNREAD,
    Harm,
    IncidentLog,
    IncidentReading,
    list_copy_harms,
    update_log,
)
from drengine.protect.probe.accepted import list_statements
from drengine.protect.probe.result import DOUBT, LOSS, SILENCE, ProbeResult
from drengine.protect.probe.state import (
    UNKNOWN_IN_A_ROW,
    ProbeReading,
    ProbeState,
    ProbeStatus,
    is_of_consumer,
)

_RECOVERY_MS: Final = HOUR_MS
"""For so long after an HSM was last seen lost, its recovery explains why it can't be read."""


def judge_reading(
    before: ProbeState, reading: ProbeReading, unsent: Collection[str] = ()
) -> ProbeResult:
    """Return the messages that a reading needs, and the state after it.

    Each loss is reported once, also if it happens while another one lasts. It ends as soon as its
    HSM or key version is read as usable, whatever else could not be read.

    Parameters:
        unsent: the names of the incidents whose last message is still in the outbox.
    """
    before = _limit_to_present(before, reading.at_ms)
    before = _with_losses(before, _list_reported(before, reading))
    # The recovered HSM may already have an inventory of its own, without those left behind.
    lost_hsms = {loss.partition("/")[0] for loss in before.reported} | {before.noticed_hsm}
    predecessor = min(lost_hsms - {reading.hsm.lower(), ""}, default="")
    reading = replace(reading, predecessor=reading.predecessor or predecessor)
    state = _judge_doubts(_judge_keys(before, reading), reading)

    losses = list_harms(state)
    # A loss that this probe hasn't seen again lasts, but is no news.
    seen = {
        name: harms
        for name, harms in losses.items()
        if reading.losses and state.hsm in name.split("/")
    }
    seen |= _list_unknown(state, reading)
    seen |= {copies.incident: list_copy_harms(copies) for copies in reading.online_twice}

    def may_last(name: str, harm: Harm) -> bool:
        if name.endswith(LOSS):
            return harm in losses.get(name, ())
        if name.endswith(TWO_COPIES):
            return reading.copies is None or reading.copies.is_unread(harm.consumer)
        if name.endswith(DOUBT):
            return harm.cause in state.doubts
        if name.endswith(SILENCE):
            return bool(reading.failures or reading.hsm_loss)
        has_unread = any(known.unread for known in state.known.values())
        return bool(reading.failures or reading.hsm_loss or reading.unread_consumers or has_unread)

    is_conclusive = not (reading.failures or reading.unread_consumers)
    log, notices = update_log(
        _with_later_details(before, state),
        IncidentReading(reading.at_ms, seen, may_last, is_conclusive, unsent),
    )
    is_accepted = not set(list_statements(reading.accepted)) <= set(before.accepted)
    state = replace(state, log=log)
    if UNREAD not in log.open:
        state = replace(state, forgotten=())
    return ProbeResult(reading, state, tuple(notices), is_accepted, before.forgotten)


def _limit_to_present(state: ProbeState, now_ms: int) -> ProbeState:
    """Return the state without a time in the future, which a clock that was set back leaves."""
    return replace(
        state,
        starts_ms={loss: at_ms and min(at_ms, now_ms) for loss, at_ms in state.starts_ms.items()},
        complete_ms=state.complete_ms and min(state.complete_ms, now_ms),
        seen_lost_ms=min(state.seen_lost_ms, now_ms),
        known=limit_to_present(state.known, now_ms),
    )


def list_harms(state: ProbeState) -> dict[str, set[Harm]]:
    """Return the harms of the lasting losses, by the name of their incident."""
    harms: dict[str, set[Harm]] = {}
    for loss in state.reported:
        hsm, _, lost = loss.partition("/")
        causes = [*state.users.get(loss, ()), *state.key_causes.get(loss, ())]
        if not lost and state.deleted_ms:
            causes.append(f"deleted at {state.deleted_ms}")
        if history := state.histories.get(lost):
            causes += history.get("broken_links", ())
            if not history.get("is_unreachable"):
                causes.append("has a deadline")
        own = harms.setdefault(f"hsm/{hsm}/{LOSS}", set())
        own.update(Harm(loss, cause) for cause in ("", *causes))
    if own_hsm := harms.get(f"hsm/{state.hsm}/{LOSS}"):
        for consumer, history in state.histories.items():
            own_hsm.update(Harm(consumer, "", name) for name in history.get("inaccessible", ()))
    return harms


def _list_unknown(state: ProbeState, reading: ProbeReading) -> dict[str, set[Harm]]:
    """Return the incidents of what can't be read or tested."""
    seen = {f"hsm/{state.hsm}/{DOUBT}": {Harm(state.hsm, cause) for cause in reading.doubts}}
    if reading.status is not ProbeStatus.UNKNOWN or _may_be_in_recovery(state, reading):
        return seen
    if state.is_outage_reported:
        seen[f"hsm/{state.hsm}/{SILENCE}"] = {Harm(state.hsm)}
    elif state.unknown_count >= UNKNOWN_IN_A_ROW and not reading.doubts:
        seen[UNREAD] = {Harm("")}
    return seen


def _with_later_details(before: ProbeState, after: ProbeState) -> IncidentLog:
    """Return the log with what an earlier probe couldn't know of its losses, which is no news."""
    reported = replace(
        before,
        users=after.users | before.users,
        key_causes=after.key_causes | before.key_causes,
        deleted_ms=before.deleted_ms or after.deleted_ms,
    )
    incidents = dict(before.log.incidents)
    for name, harms in list_harms(reported).items():
        if name in incidents:
            incidents[name] = replace(incidents[name], harms=tuple(sorted(harms)))
    return replace(before.log, incidents=incidents)


def _judge_doubts(state: ProbeState, reading: ProbeReading) -> ProbeState:
    if reading.histories is None:  # no chain was read, so no doubt has begun or ended
        return state
    # A failed validation suspends a doubt for a probe, so only its cause's end forgets it.
    removed = {
        cause for history in reading.histories.values() for cause in history.get("removed", {})
    }
    doubts = tuple(sorted(removed & {*state.doubts, *reading.doubts}))
    state = replace(state, doubts=doubts, returned=(*state.returned, *reading.returned))
    if state.reported or state.doubts:
        return state
    return replace(state, accepted=tuple(list_statements(reading.accepted)))


def _judge_keys(before: ProbeState, reading: ProbeReading) -> ProbeState:
    if before.hsm not in ("", reading.hsm.lower()):
        # No inventory has these versions, so nothing else could tell the daily check of them.
        before = replace(before, left_unbacked=before.list_left_unbacked(reading.hsm))
        before = replace(before, complete_ms=None, histories={}, known={}, backup_ms=0, unbacked={})
    lasting = {
        loss: start_ms
        for loss, start_ms in before.starts_ms.items()
        if not reading.shows_end_of(loss)
    }
    after = replace(
        _with_losses(before, lasting),
        is_outage_reported=before.is_outage_reported and bool(reading.failures),
        complete_ms=reading.at_ms if reading.is_complete else before.complete_ms,
        created_at=reading.created_at or before.created_at,
        answers=before.answers if reading.answers is None else reading.answers,
        histories=before.histories if reading.histories is None else reading.histories,
        known=before.known if reading.histories is None else reading.known,
        backup_ms=reading.backups.backup_ms or before.backup_ms,
        unbacked=reading.backups.update(before.unbacked, reading.at_ms),
        turn=before.turn + 1,
        hsm=reading.hsm.lower(),
        seen_lost_ms=reading.at_ms if reading.hsm_loss else before.seen_lost_ms,
        deleted_ms=reading.deleted_ms or before.deleted_ms,
    )
    if reading.status is ProbeStatus.UNKNOWN:
        return _judge_unknown(before, after, reading)
    after = replace(after, unknown_count=0, outage_count=0)
    if reading.status is ProbeStatus.UNUSABLE:
        return _judge_loss(before, after, reading)
    return replace(_without_loss(after), uses=reading.uses, may_have_unsent=False)


def _list_reported(state: ProbeState, reading: ProbeReading) -> dict[str, int | None]:
    """Return each reported loss with its earliest possible start.

    A loss that names only a key stands for the versions of that key that are lost now.
    """
    starts_ms: dict[str, int | None] = {}
    losses = reading.losses
    for loss in state.reported:
        versions = [lost for lost in losses if "/" in loss and lost.startswith(f"{loss}/")]
        starts_ms |= dict.fromkeys(versions or [loss], state.starts_ms.get(loss))
    return starts_ms


def _with_losses(state: ProbeState, starts_ms: dict[str, int | None]) -> ProbeState:
    # An unknown start may be the earliest.
    lost_ms = min(starts_ms.values(), key=lambda start_ms: start_ms or 0, default=None)
    return replace(
        state,
        reported=tuple(starts_ms),
        starts_ms=starts_ms,
        lost_ms=lost_ms,
        users={loss: names for loss, names in state.users.items() if loss in starts_ms},
        key_causes={loss: kinds for loss, kinds in state.key_causes.items() if loss in starts_ms},
    )


def _judge_loss(before: ProbeState, after: ProbeState, reading: ProbeReading) -> ProbeState:
    # A further user keeps the version's deadline: it may have used it long before a probe knew.
    users = {f"{after.hsm}/{version}": names for version, names in reading.lost_users.items()}
    causes = {f"{after.hsm}/{version}": kinds for version, kinds in reading.key_causes.items()}
    after = replace(after, users=after.users | users, key_causes=after.key_causes | causes)
    new_losses = [loss for loss in reading.losses if loss not in before.reported]
    if new_losses:
        after = replace(after, is_outage_reported=False)
        if not before.is_outage_reported:  # otherwise people were already notified then
            after = _as_noticed(after, reading)
    new_starts_ms = {loss: _find_start_ms(before, reading, loss) for loss in new_losses}
    return _with_losses(after, {**new_starts_ms, **after.starts_ms})


def _find_start_ms(before: ProbeState, reading: ProbeReading, loss: str) -> int | None:
    """Return the earliest time at which a new loss may have begun; None if that is unknown."""
    start_ms = reading.deleted_ms or before.complete_ms
    if before.is_outage_reported:  # the keys may have been lost long before a deletion
        start_ms = before.complete_ms or start_ms
    if consumer := reading.lost_consumers.get(loss.partition("/")[2]):
        # A database that is still down when its key or HSM is back gets no new deadline.
        follows_loss = consumer.is_down and not all(map(is_of_consumer, before.reported))
        start_ms = before.lost_ms if follows_loss else consumer.start_ms
    # The clock may have been set back.
    return None if start_ms is None else min(start_ms, reading.at_ms)


def _judge_unknown(before: ProbeState, after: ProbeState, reading: ProbeReading) -> ProbeState:
    outage_count = before.outage_count + 1 if reading.failures else 0
    after = replace(after, unknown_count=before.unknown_count + 1, outage_count=outage_count)
    if after.is_outage_reported or _may_be_in_recovery(after, reading):
        return after
    if outage_count >= UNKNOWN_IN_A_ROW:
        return _as_noticed(replace(after, is_outage_reported=True), reading)
    return after if after.reported else _without_loss(after)


def _may_be_in_recovery(state: ProbeState, reading: ProbeReading) -> bool:
    is_recent = reading.at_ms - state.seen_lost_ms < _RECOVERY_MS
    return is_recent and reading.hsm.lower() in state.reported


def _as_noticed(state: ProbeState, reading: ProbeReading) -> ProbeState:
    if state.reported and state.noticed_hsm == reading.hsm.lower():
        return state  # the loss that was noticed first still lasts
    return replace(state, noticed_hsm=reading.hsm.lower(), noticed_ms=reading.at_ms)


def _without_loss(state: ProbeState) -> ProbeState:
    return replace(state, noticed_hsm="", noticed_ms=None)
