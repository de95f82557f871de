"""Fill in the inputs of a runbook that follows a recovery, from that recovery's journal."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import reduce
from itertools import dropwhile, takewhile
from pathlib import Path
from typing import Any, Final

from drengine.actions.inventory.take_inventory import inventory_bytes
from drengine.actions.lookup.inventory import parse_inventory, read_inventory
from drengine.app.status.planned import runbook_of
from drengine.app.status.recoveries import KnownRun, follow_ups, hsms_in, list_runs
from drengine.app.status.view import read_run
from drengine.app.store import LATEST
from drengine.engine.core.fold import fold
from drengine.errors import DrError, InputError, InputFileError, PlanStale
from drengine.evidence.facts.protection import protection_in
from drengine.evidence.facts.purpose import steps_that
from drengine.files import read_file
from drengine.journal.store import JournalStore
from drengine.model.canonical import Json, JsonObject
from drengine.model.catalogue import READ_ACCESS
from drengine.model.first_record import as_first_record
from drengine.model.follow_up import protect_command
from drengine.model.ids import RunId, group_of, root_of
from drengine.model.inventory import Inventory
from drengine.model.known_inputs import as_names
from drengine.model.merge_inventories import with_earlier, with_given
from drengine.model.plan import Plan
from drengine.model.run import RunStatus, StepStatus
from drengine.model.runbook import Runbook
from drengine.model.times import instant_ms
from drengine.shell import command

_PROOFS: Final = ("proof.keys", "proof.databases")
_LONGEST_UNPROTECTED_MS: Final = 90 * 24 * 3_600_000
"""After this time, people have probably restored by hand what they still wanted."""

_MAX_INVENTORY_BYTES: Final = 256 * 1024 * 1024
_COPIED: Final = ("target_hsm", "resource_group", "storage_identity", "storage_sas")


def with_inputs_of_recovery(
    store: JournalStore,
    runbook: Runbook,
    inputs: Mapping[str, Json],
    find_run: Callable[[JournalStore, str], RunId],
) -> Mapping[str, Json]:
    """Return the inputs, completed from the run in the input `recovery`.

    Given ones win, except that an inventory only adds to that of the recovery.

    Raises:
        InputError: that run is no recovery, hasn't proved its keys, or has been superseded.
    """
    name = runbook.name_of("recovery")
    if not follows_recovery(runbook):
        return inputs
    text = str(inputs.get(name) or LATEST).strip()
    run = _newest_recovery(store) if text == LATEST else root_of(find_run(store, text))
    if earlier := _inputs_of(store, run).get("recovery"):  # a follow-up names its recovery
        run = RunId(str(earlier))
    _check_recovery(store, run)
    values = _values(store, run) | _of_earlier_recoveries(store, run)
    if given := inputs.get(runbook.name_of("inventory")):
        inputs = {**inputs, runbook.name_of("inventory"): _merged(store, run, values, given)}
    found = {runbook.name_of(known): value for known, value in values.items() if value}
    found.pop("", None)
    return {**found, **inputs, name: run}


def inventories_of_recovery(store: JournalStore, run: RunId) -> list[str]:
    """Return the stored inventories from which the follow-up of a recovery gets its own."""
    runs = (run, *_unprotected_before(store, run))
    files = filter(None, (_inputs_of(store, each).get("inventory") for each in runs))
    digests = (file["sha256"] for file in files)
    return [str(store.object_path(sha256)) for sha256 in digests if store.has_object(sha256)]


def _recoveries(store: JournalStore) -> list[KnownRun]:
    """Return the recoveries that have proved their keys, the newest first.

    Drills and cancelled runs count, too: they may have switched consumers to their HSM.
    """
    proved = []
    for known in reversed(list_runs(store)):
        with suppress(DrError):  # a damaged journal of another run must not block this one
            if known.is_recovery and _has_proved_keys(store, known.run):
                proved.append(known)
    return proved


def _newest_recovery(store: JournalStore) -> RunId:
    for known in _recoveries(store):
        return known.run
    raise InputError(
        f"no recovery in {store.location} has proved its keys; nothing was sent",
        hint="Plan in the home of the recovery. This lists its runs: drengine status --all",
    )


def loss_of(store: JournalStore, run: RunId) -> tuple[str, int]:
    """Return the HSM that a recovery replaced or brought back, and when it was lost."""
    incident_ms = instant_ms(_inputs_of(store, run).get("incident_at"))
    return hsms_in(_inputs_of(store, run))[0], incident_ms or fold(store.read(run)).created_ms


def _was_protected(store: JournalStore, recovery: RunId) -> bool:
    found = (protection_in(one, store.get_object) for one in follow_ups(store, recovery))
    return any(one is not None and one.is_protected for one in found)


def _unprotected_before(store: JournalStore, run: RunId) -> Iterator[RunId]:
    """Yield the recoveries that led to a run's lost HSM, as long as none was followed up."""
    own, *older = dropwhile(lambda known: known.run != run, _recoveries(store))
    lost = own.source
    for other in older:
        if other.target != lost:
            continue
        is_too_old = own.created_ms - other.created_ms > _LONGEST_UNPROTECTED_MS
        if is_too_old or _was_protected(store, other.run):
            return
        lost = other.source
        yield other.run


def _of_earlier_recoveries(store: JournalStore, run: RunId) -> dict[str, Json]:
    """Return an inventory that also has what earlier losses took away, and their recoveries."""
    earlier = list(_unprotected_before(store, run))
    given = (_inputs_of(store, one).get("inventory") for one in (run, *earlier))
    files = [one for one in given if one and store.has_object(one["sha256"])]
    if not earlier or not files:
        return {"earlier_recoveries": [*earlier]}
    merged = reduce(with_earlier, (read_inventory(store, one) for one in files))
    path = store.object_path(store.put_object(inventory_bytes(merged)))
    return {"inventory": str(path), "earlier_recoveries": [*earlier]}


def _inventory_in(file: Json) -> Inventory:
    path = str(file.get("path") if isinstance(file, Mapping) else file)
    data = read_file(
        Path(path).expanduser(), "inventory", max_bytes=_MAX_INVENTORY_BYTES, allow_pipe=True
    )
    return parse_inventory(data, path)


def _merged(store: JournalStore, run: RunId, values: Mapping[str, Json], file: Json) -> str:
    """Return the path of the recovery's inventory with what a given one adds.

    Raises:
        InputError: it is of another HSM, or it is the only one and was taken after the loss.
        InputFileError: it can't be read.
    """
    given, runs = _inventory_in(file), [run, *map(RunId, as_names(values["earlier_recoveries"]))]
    _, lost_ms = loss_of(store, run)
    is_before = (instant_ms(given.get("taken_at")) or lost_ms) < lost_ms
    hint = "Give an inventory from before the loss, or leave the input out."
    try:
        name = given["hsm"]["name"].lower()
        if not any(name in hsms_in(_inputs_of(store, one)) for one in runs):
            text = f"the inventory is of {name}, which run {run} did not recover; nothing was sent"
            raise InputError(text, hint=hint)
        if own := values.get("inventory"):
            given = with_given(_inventory_in(own), given, is_before_loss=is_before)
        elif not is_before:
            text = "the inventory was taken after the loss, so it can't show what is missing"
            raise InputError(f"{text}; nothing was sent", hint=hint)
    except (AttributeError, KeyError, TypeError):
        raise InputFileError("the given inventory is incomplete or damaged", hint=hint) from None
    return str(store.object_path(store.put_object(inventory_bytes(given))))


def follows_recovery(runbook: Runbook) -> bool:
    """Whether its input `recovery` names a run: an earlier release's runbook may use that name."""
    sources = (one.source for one in runbook.discovery)
    return bool(runbook.name_of("recovery")) and "recovery.inspect" in sources


def _inputs_of(store: JournalStore, run: RunId) -> JsonObject:
    return as_first_record(next(store.read(run)))["inputs"]


def _has_proved_keys(store: JournalStore, run: RunId) -> bool:
    for state in read_run(store, run).states.values():
        runbook = None if "actions" in state.first_record else runbook_of(store, state)
        proofs = [step.id for step in runbook.steps if step.action in _PROOFS] if runbook else []
        for step in proofs or steps_that(state.first_record, _PROOFS):
            if state.steps[step].status is StepStatus.SUCCEEDED:
                return True
    return False


def _check_recovery(store: JournalStore, run: RunId) -> None:
    if not any(known.run == run and known.is_recovery for known in list_runs(store)):
        raise InputError(
            f"run {run} is not a recovery after which an HSM serves; nothing was sent",
            hint="Name a rebuild, undelete, takeover or failback: drengine status --all",
        )
    if not _has_proved_keys(store, run):
        raise InputError(
            f"run {run} has not proved its keys yet; nothing was sent",
            hint=command("Continue it first: drengine status {}", run),
        )
    # Following an older recovery would move the users of the keys back to its HSM.
    for later in _later_recoveries(store, run):
        raise InputError(
            f"run {later} has recovered the same keys since run {run}; nothing was sent",
            hint=f"Plan with --input recovery={later}",
        )


def refuse_if_superseded(store: JournalStore, plan: Plan) -> None:
    """Check again, on run and resume, that the HSM of a follow-up still serves.

    Raises:
        PlanStale: a later recovery has replaced it. The run can still be cancelled or rolled back.
    """
    run, recovery = plan.run_id, RunId(str(plan.root.inputs.get("recovery")))
    if not store.exists(recovery):
        return
    cancel = ""
    if store.exists(run):
        state = fold(store.read(run))
        is_ending = any(one.kind in ("cancel", "rollback") for one in store.peek_signals(run))
        if state.status.is_over or state.rolling_back or is_ending:
            return
        cancel = command("drengine cancel {} --reason superseded; ", run)
    for later in _later_recoveries(store, recovery):
        raise PlanStale(
            f"this plan follows run {recovery}, and run {later} has recovered the same keys since;"
            " nothing was sent",
            hint=f"Follow that one instead: {cancel}{protect_command(later, plan.run_class)}",
        )


def _later_recoveries(store: JournalStore, run: RunId) -> Iterator[RunId]:
    """Yield the recoveries since a run that have moved away from its HSM."""
    _, hsm = hsms_in(_inputs_of(store, run))
    for later in takewhile(lambda known: known.run != run, _recoveries(store)):
        if later.replaces == hsm:
            yield later.run


def _values(store: JournalStore, run: RunId) -> dict[str, Json]:
    given = _inputs_of(store, run)
    values = {name: given.get(name) for name in _COPIED}
    values["source_hsm"] = given.get("source_hsm") or given["target_hsm"]
    values["container_url"] = given.get("target_container_url") or given.get("container_url")
    with suppress(DrError):  # without it, a new backup is taken
        done = [one.run for one in follow_ups(store, run) if one.status is RunStatus.FINISHED]
        values["last_follow_up"] = done[-1] if done else None
    deleted: Any = Plan.from_json(store.get_document(run, "plan")).root.discovery.get("deleted")
    hsm_id = (deleted or {}).get("hsm_id")
    if (inventory := given.get("inventory")) and store.has_object(inventory["sha256"]):
        # The daily check may have replaced the file since, so the stored copy is used.
        values["inventory"] = str(store.object_path(inventory["sha256"]))
        hsm_id = hsm_id or read_inventory(store, inventory)["hsm"].get("id")
    hsm_id = hsm_id or _triaged_hsm_id(store, run)
    values["resource_group"] = values["resource_group"] or group_of(hsm_id)
    return values


def _triaged_hsm_id(store: JournalStore, run: RunId) -> str:
    """Return the resource id of the HSM that a triage has read; empty for any other run."""
    state = fold(store.read(run))
    for step in steps_that(state.first_record, (READ_ACCESS,)):
        return str(state.steps[step].outputs.get("hsm_id") or "")
    return ""
