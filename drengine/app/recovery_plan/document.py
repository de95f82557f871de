"""Collect the recovery plan from verified parts of the kit, and render its files."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine import __version__
from drengine.app.kit.history import CHECK_EVERY_MS, History
from drengine.app.kit.inventories import newest_inventory
from drengine.app.kit.kit import Kit
from drengine.app.kit.people import members
from drengine.app.kit.runbooks import InUse, Runbooks
from drengine.app.plans.from_kit import config_for, objectives_for
from drengine.app.recover.options import FAIL_OVER, PROTECT, REBUILD, TAKE_OVER, UNDELETE
from drengine.app.recovery_plan.approval import HTML, Approval, last_approval
from drengine.app.recovery_plan.card import join_command, possible_combiners
from drengine.app.runbooks.show import described
from drengine.app.whatif.daily import last_forecast, with_findings
from drengine.errors import InputError
from drengine.evidence.report.key_register import NOTE, KeyRow, key_register, register_csv
from drengine.evidence.report.pdf import pdf_of, why_no_pdf
from drengine.evidence.report.readiness import Accepted, HsmReadiness, Todo
from drengine.evidence.report.render import render_page
from drengine.model.consumers import kind_of
from drengine.model.forecast import Forecast
from drengine.model.inventory import Inventory
from drengine.model.key_users import with_remedy

_ANNEX_ROWS: Final = 200
"""More would make the PDF slow and unreadable. The CSV file has every key."""


@dataclass(frozen=True, slots=True)
class RecoveryPlan:
    """Everything that the plan shows.

    Attributes:
        substance: by section, what an owner's signature covers. It has no daily figures.
        drills: when each rehearsal or recovery ended, and its run; the newest first.
        combiners: who may combine the shares in a ceremony, the most suitable first.
        has_domain_file: the kit stores the security domain file, so nobody has to bring it.
    """

    hsm: str
    at_ms: int
    is_lab: bool
    address: str
    substance: dict[str, Any]
    inventory: Inventory
    forecast: Forecast | None
    ways: Sequence[InUse]
    drills: Sequence[tuple[int, str]]
    findings: Sequence[Todo] | None
    keys: Sequence[KeyRow]
    approval: Approval | None
    combiners: Sequence[str] = ()
    has_domain_file: bool = False
    accepted: Sequence[Accepted] = ()

    def with_readiness(self, readiness: HsmReadiness) -> RecoveryPlan:
        """Return the plan with the findings and acceptances of a check."""
        return replace(self, findings=readiness.todo, accepted=readiness.accepted)

    def html(self) -> str:
        """Return the plan as one page that loads nothing else."""
        words = self.substance["card"]["words"]
        used_first = sorted(self.keys, key=lambda key: not key.is_used)
        forecast = self.forecast and with_findings(self.forecast, self.findings or ())
        return render_page(
            "recovery-plan.html.j2",
            plan=replace(self, forecast=forecast),
            version=__version__,
            join=join_command(self.address, words),
            recover="drengine recover",
            ways=[described(way.runbook, way.children.__getitem__) for way in self.ways],
            annex=used_first[:_ANNEX_ROWS],
            key_note=NOTE,
            gaps=[with_remedy(gap) for gap in self.inventory.get("gaps") or ()],
        )

    def files(self) -> dict[str, bytes]:
        """Return the files by name; the PDF only where WeasyPrint is installed."""
        html = self.html()
        files = {HTML: html.encode()}
        if not why_no_pdf():
            files["recovery-plan.pdf"] = pdf_of(html, self.at_ms)
        files["key-register.csv"] = register_csv(self.keys)
        return files


def read_plan(kit: Kit, hsm: str) -> RecoveryPlan:
    """Return the plan as of the last daily check.

    Raises:
        DrError: the kit has no inventory, or a signed runbook doesn't load.
    """
    inventory = newest_inventory(kit, hsm)
    if not inventory:
        raise InputError(f"the kit has no inventory of {hsm} yet", hint="drengine check")
    history = History.read(kit, hsm)
    runbooks = Runbooks(kit)
    takeover = [TAKE_OVER] if inventory.get("standbys") else []
    names = (UNDELETE, *takeover, REBUILD, FAIL_OVER, PROTECT)
    ways = {name: runbooks.find(name) for name in names}
    drills = [
        (outcome.practised_ms, outcome.run)
        for outcome in history.work.outcomes
        if outcome.practised_ms and history.hsm in outcome.hsms
    ]
    plan = RecoveryPlan(
        hsm=hsm,
        at_ms=kit.home.clock().now_ms(),
        is_lab=kit.content.is_lab,
        address=kit.address,
        substance=_collect_substance(kit, hsm, inventory, ways),
        inventory=inventory,
        forecast=last_forecast(kit, hsm),
        ways=list(ways.values()),
        drills=sorted(drills, reverse=True),
        findings=None,
        keys=key_register(inventory, kit.config.consumers),
        approval=last_approval(kit),
        combiners=possible_combiners(members(kit)),
        has_domain_file=kit.content.has_domain_file,
    )
    if history.last is None:
        return plan
    return plan.with_readiness(history.assess().as_of(plan.at_ms, CHECK_EVERY_MS, {}))


def _collect_substance(
    kit: Kit, hsm: str, inventory: Inventory, ways: dict[str, InUse]
) -> dict[str, Any]:
    """Return the parts of the plan that an owner's signature covers, by section."""
    objectives = objectives_for(kit, ways[REBUILD].runbook)
    consumers = [
        ["SQL managed instance", instance["name"]] for instance in inventory.get("instances") or ()
    ]
    consumers += [
        [kind_of(consumer["type"]).singular, consumer["name"]]
        for consumer in inventory.get("consumers", ())
    ]
    consumers += [["application", name] for name in kit.config.consumers]
    standbys = [
        [standby["name"], standby["location"]] for standby in inventory.get("standbys") or ()
    ]
    steps = {name: [step.id for step in way.steps()] for name, way in ways.items()}
    return {
        "card": {"words": kit.version.words, "version": kit.version.number},
        "scope": {
            "hsm": inventory["hsm"]["id"].lower(),
            "standbys": sorted(standbys),
            "consumers": sorted(consumers),
        },
        "objectives": {"rto_ms": objectives.rto_ms, "rpo_ms": objectives.rpo_ms},
        "people": _people_rows(kit),
        "quorum": kit.content.domain.get("required"),
        # Not the shipped text, or each release that rewords a title would need a new signature.
        "runbooks": {
            "own": dict(kit.content.runbooks),
            "steps": steps,
        },
        "backups": config_for(kit, hsm).container_url,
    }


def _people_rows(kit: Kit) -> list[list[Any]]:
    """Return the name, roles and contact of each person.

    The setting `contacts` replaces the contact of a member, and adds a row for any other name.
    """
    rows: dict[str, list[Any]] = {}
    for member in members(kit):
        roles = list(member.roles)
        if member.custodian:
            roles.append("custodian")
        rows[member.name.lower()] = [member.name, roles, member.contact]
    for name, contact in sorted(kit.config.contacts.items()):
        rows.setdefault(name.lower(), [name, [], ""])[2] = contact
    return list(rows.values())
