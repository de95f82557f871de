"""Look at what happened to an HSM, choose the way back, and plan it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

from drengine.azure.auth import AuthKind
from drengine.azure.blocking_calls import run_in_loop
from drengine.cli import output
from drengine.cli.home import open_clock
from drengine.cli.recover.check_inputs import check_backup, check_form, check_region
from drengine.cli.recover.documents import Documents, choose_inventory
from drengine.cli.recover.duration import time_to_key
from drengine.cli.recover.fill import (
    Proposal,
    ReadSurroundings,
    ask_for_rest,
    fill_living,
    fill_rebuild,
    fill_takeover,
)
from drengine.cli.recover.questions import Questions, again, tell_unusable
from drengine.cli.recover.read_azure import (
    Surroundings,
    find_consumers,
    read_losses,
    read_surroundings,
)
from drengine.cli.recover.ways import (
    FAIL_OVER,
    REBUILD,
    TAKE_OVER,
    TRIAGE,
    UNDELETE,
    LostHsm,
    Seen,
    Way,
    candidates,
    left_behind,
    left_by,
    lost_hsm,
    may_be_left,
    ways_back,
)
from drengine.cli.runbooks.library import Library, catalogue, find_document
from drengine.cli.runs.connect import SignedIn, signed_in
from drengine.cli.runs.incident import typed_incident
from drengine.cli.runs.make_plan import PlanOptions, given_inputs, make
from drengine.cli.runs.store import open_store
from drengine.cli.show_answers import show_answers
from drengine.commands import command
from drengine.errors import GuardError, InputError
from drengine.model.addresses import NamedHsm, hsm_name
from drengine.model.canonical import Json
from drengine.model.cloud import Consumer
from drengine.model.findings import named
from drengine.model.ids import RunId, region_key
from drengine.model.runbook import Runbook, RunClass
from drengine.model.times import instant_ms, utc_seconds
from drengine.quick_dataclass import dataclass

T = TypeVar("T")

_NOW: Final = "now"


@dataclass(frozen=True, slots=True)
class RecoverOptions:
    """What a person said; `files` are folders or files with documents, `way` is a runbook."""

    hsm: str
    way: str
    files: tuple[Path, ...]
    run_class: RunClass
    inputs: tuple[str, ...]
    inputs_file: Path | None
    out: Path
    auth: AuthKind
    record_answers: Path | None


def propose(options: RecoverOptions, output_format: str) -> int:
    """Find the way back, show it, and write the plan."""
    questions, is_text = Questions.at(output_format), output_format != "json"
    given = given_inputs(options.inputs_file, options.inputs)
    now_ms = open_clock().now_ms()
    check_form(given, now_ms)
    name = hsm_name(options.hsm or str(given.get("source_hsm") or given.get("hsm") or ""))
    seen = _read(options, name, lambda one: read_losses(one.cloud, one.where, name, now_ms))
    lost = lost_hsm(seen, name or questions.which_hsm(candidates(seen)))
    check_region(given, seen)
    check_backup(given, lost.name)
    documents = Documents(lost.name)
    documents.add_named(given)
    with open_store() as store:
        documents.add_runs(store)
    documents.add_folders(options.files)
    if is_text:
        tell_unusable(documents.unusable)
    _refuse_unknown(seen, lost, documents, given)
    is_written_off = _is_written_off(lost, given, questions)
    is_region_lost = is_written_off and _is_region_lost(lost, given, questions)
    ways = ways_back(lost, is_written_off=is_written_off, is_region_lost=is_region_lost)
    way = _chosen(options, lost, ways, names_new_hsm=bool(given.keys() & {"adopt", "target_hsm"}))
    proposal = Proposal(lost, given)
    proposal.note_unread(seen.unread)
    proposal.warnings += [f"Not usable: {file}" for file in documents.unusable]
    for run in documents.under_way:
        text = "A run for this HSM has not ended. Two at once get into each other's way: "
        proposal.warnings.append(text + command("drengine status {}", run))
    if way.runbook in (REBUILD, FAIL_OVER) and not proposal.given.keys() & {"adopt", "target_hsm"}:
        left = documents.cancelled.items()
        of_class = [run for run, created in left if created["class"] == options.run_class]
        proposal.warnings += _left_hsms(seen, lost.name, of_class)
    _find_beginning(proposal, questions, now_ms)
    earlier = list(_recovered_already(proposal, documents, options.run_class))
    facts = _json(proposal, ways, _consumers(options, seen, proposal, documents), now_ms)
    if is_text:
        _show_ways(proposal, facts["ways"], earlier)
    if way.runbook in (UNDELETE, TRIAGE):
        fill_living(proposal, documents)
    elif way.runbook == TAKE_OVER and lost.standby:
        fill_takeover(proposal, documents, lost.standby, leaves_region=is_region_lost)
    else:
        fill_rebuild(
            *(proposal, documents, questions, _look_around(options, proposal)),
            leaves_region=way.runbook == FAIL_OVER,
        )
    runbook = Library(catalogue()).load(find_document(way.runbook))

    def check(answer: Mapping[str, Json]) -> None:
        check_form(answer, now_ms)
        check_region(answer, seen)

    ask_for_rest(proposal, runbook, questions, check)
    if is_text:
        _show_inputs(proposal)
    facts |= {"sources": proposal.sources, "warnings": [*proposal.warnings, *earlier]}
    return make(_plan_options(options, proposal, ways, runbook, facts), output_format)


def _chosen(
    options: RecoverOptions, lost: LostHsm, ways: Sequence[Way], *, names_new_hsm: bool
) -> Way:
    """Return the way that is planned: the one that was named, or the first that is open.

    Parameters:
        names_new_hsm: whether an input says which HSM is to be made, or used: no standby is then.

    Raises:
        GuardError: none is open.
        InputError: the one that was named is not.
    """
    open_ = [one for one in ways if not one.closed]
    if not open_:
        raise _nothing_to_do(lost)
    if not options.way:
        fitting = [one for one in open_ if not (names_new_hsm and one.runbook == TAKE_OVER)]
        return (fitting or open_)[0]
    for one in open_:
        if one.runbook == options.way:
            return one
    names = ", ".join(one.runbook for one in open_)
    raise InputError(
        f"--way {options.way} is not open for {lost.name}; nothing was changed",
        hint=f"Open: {names}",
    )


def _consumers(
    options: RecoverOptions, seen: Seen, proposal: Proposal, documents: Documents
) -> Sequence[Consumer]:
    """Return what else uses the lost HSM's keys; by the inventory, too, where Azure says less."""
    host = NamedHsm(proposal.lost.name, seen.where.hsm_suffix).host
    found = _read(options, proposal.lost.name, lambda one: find_consumers(one.cloud, host))
    proposal.note_unread(found.unread)
    known = choose_inventory(documents.inventories, None, proposal.began_ms)
    if not found.unread or known is None:
        return found.consumers
    listed = {one.id.lower() for one in found.consumers}
    return *found.consumers, *(one for one in known.consumers if one.id.lower() not in listed)


def _left_hsms(seen: Seen, name: str, runs: Sequence[RunId]) -> Iterator[str]:
    """Yield how to use an HSM that a cancelled recovery has left, instead of another new one."""
    for run, hsm in left_by(seen, runs).items():
        use = again(name, "--input", f"adopt={run}")
        yield f"The cancelled run {run} left {hsm}. To use it and create no other: {use}"


def _recovered_already(
    proposal: Proposal, documents: Documents, run_class: RunClass
) -> Iterator[str]:
    """Yield which runs have rebuilt the HSM since it was lost, or let its standby take over."""
    if proposal.lost.is_taken_over and proposal.lost.standby:  # perhaps on another host
        name = proposal.lost.standby.name
        yield f"Its standby {name} has taken over, or has begun to: what is switched has its key"
    for run, created in documents.finished.items():
        inputs: Any = created["inputs"]
        is_later = proposal.began_ms is None or int(str(created["at_ms"])) > proposal.began_ms
        present = inputs.get("target_hsm") or inputs.get("standby_hsm")
        if present and created["class"] == run_class and is_later:
            yield (
                f"The run {run} has recovered it already, as {present}. For what still"
                f" lacks its key, no other HSM is needed: {command('drengine status {}', run)}"
            )


def _look_around(options: RecoverOptions, proposal: Proposal) -> ReadSurroundings:
    """Return what reads from Azure where the backups are, and who reaches them."""

    def read(container_url: str, identities: Sequence[str]) -> Surroundings:
        has_access = proposal.has("storage_identity") or proposal.has("storage_sas")
        name = proposal.lost.name
        return _read(
            options,
            name,
            lambda one: read_surroundings(
                one.cloud,
                name,
                began_ms=proposal.began_ms,
                container_url=container_url,
                identities=identities,
                needs_identity=not has_access,
            ),
        )

    return read


def _read(options: RecoverOptions, name: str, read: Callable[[SignedIn], Awaitable[T]]) -> T:
    """Read from Azure, in a session that can change nothing."""

    async def reading() -> T:
        async with (
            signed_in(
                options.auth,
                only_reads=True,
                record_answers=options.record_answers,
                searches_standbys=True,
            ) as session,
            show_answers(f"looking for {name or 'the lost HSM'}"),
        ):
            return await read(session)

    return run_in_loop(reading())


def _refuse_unknown(
    seen: Seen, lost: LostHsm, documents: Documents, given: dict[str, Json]
) -> None:
    """Refuse a name that has left no trace where another HSM seems to be lost: it was mistyped.

    Raises:
        InputError: it names the others.
    """
    traces = (lost.live, lost.deleted, lost.deletion, lost.name.lower() in seen.used)
    if any(traces) or documents.inventories or documents.container_url or given:
        return
    if others := candidates(seen):
        raise InputError(
            f"{lost.name} is neither listed nor deleted here, no instance uses it, and no earlier"
            f" run or inventory names it. These seem to be lost: {', '.join(others)}",
            hint=again(next(iter(others))),
        )


def _is_written_off(lost: LostHsm, given: dict[str, Json], questions: Questions) -> bool:
    """Whether a person says that an HSM is lost though Azure lists it."""
    if lost.live is None or not lost.is_silent or lost.is_being_deleted:
        return False
    written_off = hsm_name(str(given.get("written_off") or ""))
    region = region_key(str(given.get("region") or ""))
    is_named = written_off.lower() == lost.name.lower() or region == region_key(lost.live.location)
    return is_named or questions.is_lost_for_good(lost.live)


def _is_region_lost(lost: LostHsm, given: dict[str, Json], questions: Questions) -> bool:
    """Whether a person says that instances in the region of a lost HSM are lost, too."""
    if lost.live is None or not lost.near or given.keys() & {"adopt", "written_off_instances"}:
        return False
    if given.get("region"):
        return True
    return questions.are_lost_too(lost.live.location, lost.near)


def _nothing_to_do(lost: LostHsm) -> GuardError:
    """Return why no way is open, with what to look at instead."""
    name = lost.name
    if lost.is_being_deleted:
        return GuardError(
            f"{name} is being deleted: it can be undeleted after that; nothing was changed",
            hint=f"{again(name)}   # again in some minutes",
        )
    if lost.is_silent:
        hint = "Check the network of this machine first. "
        if lost.near and lost.live:
            lost_too = again(name, "--input", f"region={lost.live.location}")
            hint += f"If its region is lost for good, with {named(lost.near)}: {lost_too}\n"
            hint += "If these instances live, and only the HSM is lost for good: "
        else:
            hint += "If its region is lost for good: "
        return GuardError(
            f"{name} {lost.state}: only a person can say whether it is lost; nothing was changed",
            hint=hint + again(name, "--input", f"written_off={name}"),
        )
    if lost.standby:
        take_over = command(
            "drengine plan mhsm-standby-takeover --class incident --input source_hsm={} --input"
            " standby_hsm={} --input resource_group={}",
            *(name, lost.standby.name, lost.standby.resource_group),
        )
        return GuardError(
            f"{name} {lost.state}: it is not lost; nothing was changed",
            hint=f"If its keys are wrong or others control it, its standby takes over: {take_over}",
        )
    return GuardError(
        f"{name} {lost.state}, and no instance that uses its keys has an inaccessible database:"
        " there is nothing to recover; nothing was changed",
        hint=f"If something else is wrong, find its runbook: {command('drengine runbooks')}",
    )


def _find_beginning(proposal: Proposal, questions: Questions, now_ms: int) -> None:
    """Find when the loss began: a person's word counts, then Azure's; else it is asked for."""
    typed = str(proposal.given.get("incident_at") or "")
    if typed == _NOW:
        proposal.began = utc_seconds(now_ms)
        return
    began, how = proposal.lost.began
    if not typed and (began_ms := instant_ms(began)):
        proposal.began = utc_seconds(began_ms)
        proposal.add("incident_at", proposal.began, how)
    else:
        proposal.began = typed_incident(typed, now_ms) if typed else questions.began(now_ms)
        proposal.add("incident_at", proposal.began, "your answer")


def _show_ways(
    proposal: Proposal, ways: Sequence[Mapping[str, Any]], earlier: Sequence[str] = ()
) -> None:
    lost = proposal.lost
    output.say(f"{output.styled(lost.name, bold=True)} {lost.state}")
    how = proposal.sources.get("incident_at", "your input")
    output.say(f"Lost since {proposal.began}: {how}" if proposal.began else "Lost since: unknown")
    azure_ms = instant_ms(lost.began[0])
    if azure_ms is not None and proposal.began and utc_seconds(azure_ms) != proposal.began:
        output.say(
            f"⚠ Azure has another time, {utc_seconds(azure_ms)}: {lost.began[1]}. Check yours: the"
            " choice of the backup depends on it"
        )
    for line in earlier:
        output.say(f"⚠ {output.one_line(line)}")
    who = "Databases that still lack their key have it" if earlier else "Databases have their key"
    for way in ways:
        takes = output.spell_ms(way["key_back_after_ms"])
        if way["open"]:
            output.say(f"✓ Possible: {way['title']}")
            output.say(f"  {who} after {takes} or more, {_HEALS[way['heals']]}")
            left = named(way["leaves_behind"]) or "no one, as far as is known who uses its keys"
            output.say(f"  Left behind without a key: {left}")
            if unsure := named(way["may_leave_behind"]):
                output.say(f"  Not confirmed whether they take the new key: {unsure}")
        else:
            output.say(f"✗ Not possible: {way['title']}: {way['why']}")
    for other in [way["runbook"] for way in ways if way["open"]][1:]:
        output.say(f"To plan the other way: {again(lost.name, '--way', other)}")


_HEALS: Final = {
    "yes": "in time for them to heal by themselves",
    "perhaps": "perhaps in time for them to heal by themselves",
    "no": "too late for them to heal by themselves",
}


def _show_inputs(proposal: Proposal) -> None:
    output.say()
    output.say(output.styled("How the inputs were found", bold=True))
    for name, source in proposal.sources.items():
        output.say(f"  {name}: {output.one_line(source)}")
    for warning in proposal.warnings:
        output.say(f"⚠ {output.one_line(warning)}")
    output.say()


def _plan_options(
    options: RecoverOptions,
    proposal: Proposal,
    ways: Sequence[Way],
    runbook: Runbook,
    facts: dict[str, Any],
) -> PlanOptions:
    others = {
        name
        for way in ways
        for name in Library(catalogue()).load(find_document(way.runbook)).inputs
        if name not in runbook.inputs
    }
    given = {name: value for name, value in proposal.given.items() if name not in others}
    return PlanOptions(
        runbook=runbook.name,
        run_class=options.run_class,
        inputs=(),
        inputs_file=None,
        out=options.out,
        auth=options.auth,
        record_answers=options.record_answers,
        known={**proposal.found, **given},
        proposal=facts,
    )


def _json(
    proposal: Proposal, ways: Sequence[Way], consumers: Sequence[Consumer], now_ms: int
) -> dict[str, Any]:
    found = []
    for way in ways:
        # The failover of a region gives the key back by a rebuild, too.
        time = time_to_key(REBUILD if way.runbook == FAIL_OVER else way.runbook)
        found.append(
            {
                "runbook": way.runbook,
                "title": way.title,
                "open": not way.closed,
                "why": way.closed,
                "key_back_after_ms": time.takes_ms,
                "heals": time.heals(proposal.began_ms, now_ms, is_silent=proposal.lost.is_silent),
                "leaves_behind": left_behind(proposal.lost, way, consumers),
                "may_leave_behind": may_be_left(proposal.lost, way, consumers),
            }
        )
    lost = proposal.lost
    return {"hsm": lost.name, "state": lost.state, "lost_since": proposal.began, "ways": found}
