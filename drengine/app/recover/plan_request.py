"""Complete the inputs of the chosen way: the second half of `recover`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, fields, replace
from typing import TypeVar

from drengine.app.home import Home
from drengine.app.kit.runbooks import InUse, Runbooks
from drengine.app.plans.from_kit import from_kit, refuse_sas_for_edited_container, replaced_defaults
from drengine.app.plans.make_plan import PlanRequest
from drengine.app.recover.check_inputs import check_region, check_values
from drengine.app.recover.compare import Outcome
from drengine.app.recover.documents import Documents
from drengine.app.recover.fill import (
    Proposal,
    ask_for_missing,
    fill_catch_up,
    fill_existing_hsm,
    fill_rebuild,
    fill_surviving_hsm,
    fill_takeover,
    replace_lost_container,
)
from drengine.app.recover.find_ways import Situation
from drengine.app.recover.from_kit import add_inputs, consulted_inventories
from drengine.app.recover.network_policy import follow_network_policy
from drengine.app.recover.own_runbook import choose_runbook, prefer_defaults
from drengine.app.recover.questions import Questions
from drengine.app.recover.reader import AzureReader
from drengine.app.recover.ways import (
    CATCH_UP,
    FAIL_OVER,
    PROTECT,
    SWITCH_CONSUMERS,
    TAKE_OVER,
    WAYS,
)
from drengine.app.reporter import SILENT, Reporter
from drengine.app.sign_in import SignIn
from drengine.model.canonical import Json, JsonObject
from drengine.model.consumers import SWITCHED
from drengine.model.findings import named
from drengine.model.plan_summary import ComparedOption
from drengine.model.standby import inherited_standbys, standby_of
from drengine.runbook.inputs import with_own_names

T = TypeVar("T", Proposal, Documents)


@dataclass(frozen=True, slots=True)
class Recovery:
    """What to pass to `make_plan`, and how its inputs were found.

    Attributes:
        sources: where each input comes from, except those of the request.
        warnings: what the user should know about these inputs.
    """

    request: PlanRequest
    sources: Mapping[str, str]
    warnings: Sequence[str]


def plan_request(
    home: Home,
    situation: Situation,
    sign_in: SignIn,
    questions: Questions,
    reporter: Reporter = SILENT,
) -> Recovery:
    """Find the inputs of the chosen way, and ask for those that are not found.

    Raises:
        InputError: inputs are still missing, or there is no usable backup.
    """
    proposal, documents = _copied(situation.proposal), _copied(situation.documents)
    way, standby = situation.chosen, proposal.lost.standby
    kit, runbooks = situation.kit, situation.runbooks
    used = choose_runbook(runbooks, way.runbook, proposal.lost.name, questions, reporter)
    runbook = used.runbook
    if way.keeps_name:
        proposal.add("target_hsm", proposal.lost.name, "the name of the lost HSM")
    prefer_defaults(proposal, used.defaults, rebuilds=way.rebuilds)
    reader = AzureReader(home, sign_in, reporter)
    read_options = reader.restore_options(
        situation.azure, proposal, documents, dict(situation.restore_options)
    )
    leaves_region = way.runbook == FAIL_OVER and way.rebuilds
    if way.only_fails_over and proposal.lost.live:
        fill_surviving_hsm(proposal, documents, proposal.lost.live)
        replace_lost_container(proposal, documents, read_options)
    elif way.keeps_hsm:
        fill_existing_hsm(proposal, documents)
    elif way.runbook == TAKE_OVER and standby:
        fill_takeover(proposal, documents, standby, leaves_region=situation.is_region_lost)
        if situation.is_region_lost:
            replace_lost_container(proposal, documents, read_options)
    elif way.runbook == CATCH_UP and standby:
        fill_catch_up(proposal, documents, standby, read_options)
    else:
        fill_rebuild(proposal, documents, questions, read_options, leaves_region=leaves_region)

    def check(answer: Mapping[str, Json]) -> None:
        check_values(answer, situation.now_ms, runbooks)
        check_region(answer, situation.azure)

    if kit:
        add_inputs(kit, proposal, runbook)
    ask_for_missing(proposal, runbook, questions, check, leaves_region=leaves_region)
    if "public_access" in runbook.inputs:
        follow_network_policy(proposal, documents, reader)
    _add_switch_consumers(proposal, used, situation)
    inputs = _declared_inputs(proposal, used, runbooks)
    signed = None
    if kit:
        if "container_url" not in proposal.given:
            refuse_sas_for_edited_container(kit, runbook, inputs)
        consulted = consulted_inventories(proposal, documents)
        signed = from_kit(kit, runbook, inputs, consulted=consulted)
    request = PlanRequest(
        used.source, situation.run_class, inputs, kit=signed, ways=_ways(situation)
    )
    warnings = [*proposal.warnings, *_earlier_standbys(situation)]
    return Recovery(request, proposal.sources, warnings)


def _add_switch_consumers(proposal: Proposal, used: InUse, situation: Situation) -> None:
    """Set the input `switch_consumers`, or say which consumers wait without it."""
    if not used.original.name_of(SWITCH_CONSUMERS) or proposal.has(SWITCH_CONSUMERS):
        return
    if SWITCH_CONSUMERS in used.defaults:
        return  # the company has decided
    is_declared = bool(used.runbook.name_of(SWITCH_CONSUMERS))
    if is_declared and situation.switches_consumers:
        proposal.found[SWITCH_CONSUMERS] = True
        proposal.sources[SWITCH_CONSUMERS] = "you start the run at a terminal"
        return
    waiting = sorted(user.name for user in situation.consumers if user.type in SWITCHED)
    if not waiting or situation.chosen.uses_standby:  # a takeover always switches them
        return
    delay = f"This run doesn't switch or revalidate {named(waiting)}; {PROTECT} does that later."
    if is_declared:
        advice = (
            f"To do it as soon as the keys are verified, add --input {SWITCH_CONSUMERS}=true."
            " The run may then also need an HSM administrator's approval"
        )
    else:
        advice = f"{used.runbook.name} lacks the input {SWITCH_CONSUMERS} of {used.name}"
    proposal.warnings.append(f"{delay} {advice}")


def _declared_inputs(proposal: Proposal, used: InUse, runbooks: Runbooks) -> JsonObject:
    """Return the inputs that the runbook declares, and warn of values that aren't used."""
    runbook = used.runbook
    found, given = (with_own_names(runbook, one) for one in (proposal.found, proposal.given))
    proposal.warnings += replaced_defaults(used.defaults, found)
    inputs = used.defaults | found | given
    for name in [one for one in inputs if one not in runbook.inputs]:
        del inputs[name]
        # The user gave the inputs before the way was chosen, so those of other runs are no error.
        others = (runbooks.usable(one).runbook for one in (*WAYS, PROTECT, *runbooks.signed))
        is_expected = proposal.sources.pop(name, "") or used.original.name_of(name)
        if is_expected or not any(name in one.inputs for one in others):
            value = found.get(name, "your value")  # a typed one might be a secret
            proposal.warnings.append(f"{runbook.name} has no input '{name}', so {value} isn't used")
    return inputs


def _ways(situation: Situation) -> tuple[ComparedOption, ...]:
    """Return the possible ways for the plan. Without the time of the loss, none is "in time"."""
    in_time = {"yes": True if situation.proposal.began else None, "no": False}
    return tuple(
        {
            "runbook": one.way.runbook,
            "title": _title_for_approvers(one),
            "chosen": one.way == situation.chosen,
            "keys_back_ms": one.key_back_after_ms,
            # A way that leaves an instance without its key isn't in time for that instance.
            "in_time": None if one.protectors_missing else in_time.get(one.heals),
        }
        for one in situation.possible
    )


def _title_for_approvers(outcome: Outcome) -> str:
    """Return a way's title. A request may suggest a quicker way, so it must name the drawback."""
    stranded = outcome.at_risk.stranded
    if not stranded:
        return outcome.way.title
    return f"{outcome.way.title}, which is expected to leave {named(stranded)} without a key"


def _earlier_standbys(situation: Situation) -> Iterator[str]:
    """Name each standby of a predecessor that isn't offered for a takeover."""
    lost = situation.proposal.lost
    if not situation.chosen.rebuilds:
        return
    predecessors = situation.documents.lineage.names(lost.name)[1:]
    for hsm in inherited_standbys(predecessors, situation.azure.live):
        tags = standby_of(hsm)
        if tags and hsm != lost.standby and tags.source.lower() != lost.name.lower():
            yield (
                f"{hsm.name} is still the standby of {tags.source}, a predecessor of {lost.name},"
                f" with the keys of {tags.refreshed_at}. No takeover is offered, because it isn't"
                " confirmed to have every key in use. Keep it until this run has ended"
            )


def _copied(value: T) -> T:
    """Return a copy with its own lists and dicts, so that the situation stays unchanged."""
    return replace(value, **{one.name: copy(getattr(value, one.name)) for one in fields(value)})
