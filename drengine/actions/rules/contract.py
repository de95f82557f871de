"""Define a rule: a pure function from observed facts to findings."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Final, Protocol

from drengine.actions.shapes.plan import Discovered
from drengine.common.canonical_json import JsonObject
from drengine.common.ids import RunId
from drengine.common.times import instant_ms
from drengine.engine.state.notes import FoundLoss
from drengine.engine.state.own_changes import OwnWork
from drengine.estate.signed_estate import SignedEstate
from drengine.runbook.types.catalogue import NO_NEEDS, Needs
from drengine.runbook.types.findings import Findings
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.plan_summary import RequestSummary
from drengine.runbook.types.runbook import RunClass, Step

DOCS: Final = "https://learn.microsoft.com/azure/"
RECOVERY: Final = f"{DOCS}key-vault/managed-hsm/disaster-recovery-guide"
"""Azure's own procedure for a lost HSM."""

BACKUPS: Final = f"{DOCS}key-vault/managed-hsm/backup-restore"
SQL_KEYS: Final = f"{DOCS}azure-sql/database/transparent-data-encryption-byok-overview"
"""How an instance uses a key of an HSM, and what happens where it cannot."""

SAFETY: Final = "drengine itself: a run changes only the HSM that it has created"


class RuleCheck(Protocol):
    """A pure function from observed facts to findings."""

    def __call__(self, facts: JsonObject, ctx: RuleContext) -> Findings:
        """Return the rule's findings for `facts` (observation name -> facts)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleContext:
    """The data that a check may read besides the facts. Nothing in it gives access to Azure.

    Attributes:
        root: the id of the root run. The target HSM is tagged with it.
        step: the step's id, empty for an observation made for a plan.
        values: the step's `with`, resolved.
        inputs: the runbook's inputs.
        plan: what the runbook's discoveries read when the plan was created.
        outputs: step id -> outputs. In a run, every step has an entry from the start, so this is
            empty only while a plan is being created.
        now_ms: the engine's clock when the call was made.
        where: the tenant, subscription and principal of the sign-in.
        steps: the runbook's steps. Find a step by what it does, because its author chooses its id.
        signed: what the kit's owners had signed when the plan was created.
        own_work: what the run has changed so far. It is empty unless a gate asks again after steps
            behind it have begun. A fact must not use it, because facts are compared later.
        planned_failovers: returns the names of the failover groups that the root run fails over
            because their region is lost.
        has_hsm_returned: returns whether the run has noticed that its written-off HSM responds.
        requested: what the root plan's summary records of the loss.
    """

    run_class: RunClass
    root: RunId
    step: str
    now_ms: int
    where: CloudIdentity
    values: JsonObject = field(default_factory=dict)
    inputs: JsonObject = field(default_factory=dict)
    plan: Discovered = field(default_factory=Discovered)
    outputs: Mapping[str, JsonObject] = field(default_factory=dict)
    steps: Sequence[Step] = ()
    signed: SignedEstate = field(default_factory=SignedEstate)
    own_work: OwnWork = field(default_factory=OwnWork)
    planned_failovers: Callable[[], frozenset[str]] = frozenset
    has_hsm_returned: Callable[[], bool] = bool
    requested: RequestSummary = field(default_factory=RequestSummary)

    @property
    def outage_ms(self) -> int | None:
        """When the outage began: the input `incident_at`, unless the keys worked after that."""
        outage_ms = FoundLoss.from_summary(self.requested).outage_ms
        return outage_ms or instant_ms(self.inputs.get("incident_at"))

    def first_outputs(self, action: str) -> JsonObject:
        """Return the first non-empty outputs of a step with this action; else an empty dict."""
        outputs = (self.outputs.get(step.id) for step in self.steps if step.action == action)
        return next(filter(None, outputs), {})


@dataclass(frozen=True, slots=True)
class Rule:
    """A named check from the catalogue.

    Attributes:
        id: stable; runbooks and evidence contain it.
        needs: the facts that are read before `check` is called.
        source: where the rule comes from, such as the address of a page.
        advice: what to do when the rule fails.
        needs_inputs, reads: the required and the optional inputs and discoveries of `check`, like
            `needs` and `reads` of an `ActionSpec`. Its facts declare their own.
    """

    id: str
    title: str
    needs: tuple[str, ...]
    source: str
    advice: str
    check: RuleCheck
    _: KW_ONLY
    needs_inputs: Needs = NO_NEEDS
    reads: tuple[str, ...] = ()


def rule_of(
    rule: str,
    title: str,
    needs: tuple[str, ...],
    source: str,
    check: RuleCheck,
    *,
    needs_inputs: Needs = NO_NEEDS,
    reads: tuple[str, ...] = (),
) -> Rule:
    """Return a rule whose advice is the docstring of its check.

    Users read that docstring, so notes for developers belong in comments. `rule` is the rule's id;
    the other parameters are described in `Rule`.
    """
    advice = " ".join(str(check.__doc__).split())
    return Rule(rule, title, needs, source, advice, check, needs_inputs=needs_inputs, reads=reads)
