"""Describe a plan: a runbook with its inputs and discoveries, frozen under one digest.

It contains the text of every runbook that it uses, so another host needs nothing else. It
refers to secrets but never contains them. A plan starts one run, whose id is derived from the
digest.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypedDict, cast

from drengine.common.canonical_json import Json, JsonObject, digest
from drengine.common.ids import RunId, run_id_of
from drengine.runbook.types.plan_summary import PlanSummary
from drengine.runbook.types.runbook import Runbook, RunClass, Step

PLAN_SCHEMA = "drengine/plan/v1"
PLANNED_CHANGE = "planned change"


class RecordedCloud(TypedDict):
    """A stored `CloudIdentity`, which describes the members."""

    name: str
    tenant: str
    subscription: str
    principal: str
    hsm_suffix: str
    storage_suffix: str
    lab: bool


@dataclass(frozen=True, slots=True)
class CloudIdentity:
    """The cloud, subscription and principal of a plan; checked against the token before a run.

    Attributes:
        name: the cloud's name (`AzureCloud`).
        tenant, subscription: GUIDs.
        principal: object id of the signed-in principal, empty if it is not known.
        hsm_suffix: DNS suffix of Managed HSMs without a leading dot.
        storage_suffix: DNS suffix of storage without `blob.` (`core.windows.net`).
        lab: whether the plan was made against a lab.
    """

    name: str
    tenant: str
    subscription: str
    principal: str
    hsm_suffix: str = "managedhsm.azure.net"
    storage_suffix: str = "core.windows.net"
    lab: bool = False

    @property
    def vault_suffix(self) -> str:
        """The DNS suffix of Key Vault vaults, which differs from that of HSMs in one label."""
        return self.hsm_suffix.replace("managedhsm", "vault", 1)

    def to_json(self) -> RecordedCloud:
        """Return the identity as it is stored in the plan and in the first record."""
        return {
            "name": self.name,
            "tenant": self.tenant,
            "subscription": self.subscription,
            "principal": self.principal,
            "hsm_suffix": self.hsm_suffix,
            "storage_suffix": self.storage_suffix,
            "lab": self.lab,
        }

    @staticmethod
    def from_json(doc: Mapping[str, Any]) -> CloudIdentity:
        """Return the identity that `doc` describes; unknown keys raise TypeError."""
        return CloudIdentity(**doc)


@dataclass(frozen=True, slots=True)
class DerivedStep:
    """What the planner worked out about a step, in addition to the runbook's text.

    It is frozen in the plan, so that a run and its evidence don't depend on the installed version.
    A field that is None means that the runbook's text applies. In the text, a step without `needs`
    waits only for the step right above it, which is how plans without derived steps were approved.

    Attributes:
        needs: the steps that it waits for.
        irreversible: an expression that is true if its action can't be undone.
        expected_ms: the planned duration of its action.
    """

    id: str
    needs: tuple[str, ...] | None = None
    irreversible: str | None = None
    expected_ms: int | None = None

    def to_json(self) -> dict[str, Json]:
        """Return the step as it is hashed."""
        doc: dict[str, Json] = {
            "id": self.id,
            "needs": None if self.needs is None else list(self.needs),
            "irreversible": self.irreversible,
            "expected_ms": self.expected_ms,
        }
        return {key: value for key, value in doc.items() if value is not None}

    @staticmethod
    def from_json(doc: Mapping[str, Any]) -> DerivedStep:
        """Return the step that `doc` describes.

        Raises:
            TypeError: `doc` has an unknown key, or a value of the wrong type.
        """
        step = DerivedStep(**doc)
        texts = (step.id, *(step.needs or ()), step.irreversible or "")
        has_only_texts = all(type(text) is str for text in texts)
        if not has_only_texts or type(step.expected_ms or 0) is not int:
            raise TypeError("a derived step has a value of the wrong type")
        return step if step.needs is None else replace(step, needs=tuple(step.needs))

    def applied_to(self, step: Step) -> Step:
        """Return `step` with the values that the planner derived in place of the runbook's.

        If the planner found it irreversible, it gets `is_unmarked`, so a gate is optional.
        """
        return replace(
            step,
            needs=step.needs if self.needs is None else self.needs,
            irreversible=self.irreversible or step.irreversible,
            is_unmarked=self.irreversible is not None,
            expected_ms=step.expected_ms if self.expected_ms is None else self.expected_ms,
        )


def with_derived(runbook: Runbook, derived: Sequence[DerivedStep]) -> Runbook:
    """Return a runbook with the values that its plan has derived.

    Raises:
        ValueError: the derived values name a step that the runbook doesn't have.
    """
    by_id = {step.id: step for step in derived}
    named_ids = {step_id for step in derived for step_id in (step.id, *(step.needs or ()))}
    if unknown := named_ids - {step.id for step in runbook.steps}:
        raise ValueError(f"the plan names a step {min(unknown)[:64]!r} that the runbook lacks")
    steps = (
        by_id[step.id].applied_to(step) if step.id in by_id else step for step in runbook.steps
    )
    return replace(runbook, steps=tuple(steps))


@dataclass(frozen=True, slots=True)
class PlanPart:
    """One runbook of a plan with its inputs and what discovery found.

    Attributes:
        runbook_text, runbook_sha256: the document, byte for byte, and its digest.
        inputs: resolved values; an input that only a running parent knows is absent here.
        deferred: names of those absent inputs; they are bound when the child run starts.
        discovery: name -> result, frozen.
        children: step id -> the plan part of the sub-runbook that the step runs.
        derived: what the planner worked out about its steps.
    """

    runbook_name: str
    runbook_text: str
    runbook_sha256: str
    inputs: JsonObject
    discovery: JsonObject = field(default_factory=dict)
    deferred: tuple[str, ...] = ()
    children: Mapping[str, PlanPart] = field(default_factory=dict)
    derived: tuple[DerivedStep, ...] = ()

    def to_json(self) -> dict[str, Json]:
        """Return the part as it is hashed."""
        doc: dict[str, Json] = {
            "runbook": {
                "name": self.runbook_name,
                "sha256": self.runbook_sha256,
                "text": self.runbook_text,
            },
            "inputs": dict(self.inputs),
            "deferred": list(self.deferred),
            "discovery": dict(self.discovery),
            "children": {step: part.to_json() for step, part in self.children.items()},
        }
        if self.derived:
            doc["derived"] = [step.to_json() for step in self.derived]
        return doc

    @staticmethod
    def from_json(doc: Mapping[str, Any]) -> PlanPart:
        """Return the part that `doc` describes.

        Raises:
            KeyError, TypeError: when `doc` is not a plan part.
        """
        return PlanPart(
            runbook_name=doc["runbook"]["name"],
            runbook_text=doc["runbook"]["text"],
            runbook_sha256=doc["runbook"]["sha256"],
            inputs=doc["inputs"],
            discovery=doc["discovery"],
            deferred=tuple(doc["deferred"]),
            children={step: PlanPart.from_json(part) for step, part in doc["children"].items()},
            derived=tuple(DerivedStep.from_json(step) for step in doc.get("derived", ())),
        )


@dataclass(frozen=True, slots=True)
class Plan:
    """A frozen plan.

    Attributes:
        run_class: drill, incident or tabletop.
        created_at: UTC text with milliseconds and `Z`.
        tool_version: version of drengine that created it.
        cloud: the only cloud and subscription in which it may run.
        root: the runbook that is run.
        summary: what an approver reads first: points of no return, gates,
            deliveries, expected duration with its source, warnings, and whether the run recovers
            anything.
    """

    run_class: RunClass
    created_at: str
    tool_version: str
    cloud: CloudIdentity
    root: PlanPart
    summary: PlanSummary

    def part(self, path: Sequence[str]) -> PlanPart:
        """Return the part of the sub-runbook at `path` (step ids from the root).

        Raises:
            KeyError: the plan has no such part.
        """
        part = self.root
        for step in path:
            part = part.children[step]
        return part

    def to_json(self) -> dict[str, Json]:
        """Return the plan as it is written; `digest` covers everything else."""
        doc = self._body()
        return {**doc, "digest": digest(doc)}

    def _body(self) -> JsonObject:
        """Return the plan as JSON without its digest: the part that the digest covers."""
        return {
            "schema": PLAN_SCHEMA,
            "class": str(self.run_class),
            "created_at": self.created_at,
            "tool_version": self.tool_version,
            "cloud": self.cloud.to_json(),
            "root": self.root.to_json(),
            "summary": dict(self.summary),
        }

    @property
    def digest(self) -> str:
        """SHA-256 over the canonical form of everything in the plan."""
        return digest(self._body())

    @property
    def is_planned_change(self) -> bool:
        """Whether the class is `incident` only because the run changes production for real.

        Such a run recovers nothing, and neither responds to an incident nor follows one up.
        """
        has_incident = "incident_at" in self.root.inputs or "recovery" in self.root.discovery
        recovers = self.summary.get("recovers") is not False
        return self.run_class is RunClass.INCIDENT and not (recovers or has_incident)

    @property
    def class_label(self) -> str:
        """What people are shown as the class. Files and JSON keep `run_class`."""
        return PLANNED_CHANGE if self.is_planned_change else str(self.run_class)

    @property
    def run_id(self) -> RunId:
        """The id of the one run that this plan starts."""
        return run_id_of(self.digest)

    @staticmethod
    def from_json(doc: Mapping[str, Any]) -> Plan:
        """Return the plan that `doc` describes, after checking its own digest.

        Raises:
            ValueError: when the schema or the digest does not match.
            KeyError, TypeError: when `doc` is not a plan.
        """
        if doc["schema"] != PLAN_SCHEMA:
            raise ValueError(f"schema is {doc['schema']!r}, expected {PLAN_SCHEMA!r}")
        plan = Plan(
            run_class=RunClass(doc["class"]),
            created_at=doc["created_at"],
            tool_version=doc["tool_version"],
            cloud=CloudIdentity.from_json(doc["cloud"]),
            root=PlanPart.from_json(doc["root"]),
            summary=cast("PlanSummary", doc["summary"]),
        )
        if plan.digest != doc["digest"] or plan.to_json() != doc:
            raise ValueError(
                f"the plan says its digest is {doc['digest']}, but it is {plan.digest}"
            )
        return plan
