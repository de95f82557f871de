"""Decide which causes a triage would leave to people, although a run can repair them. Pure."""

from dataclasses import replace

from drengine.actions.access.operator_roles import HsmOperator
from drengine.actions.access.plan_repairs import is_basic
from drengine.estate.access.chain import AccessCause, Diagnosis, Repairer
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reading import AccessReading
from drengine.estate.consumers.kinds import MANAGED_INSTANCE


def diagnose_for_triage(
    reading: AccessReading, operator: HsmOperator, *, repairs: bool
) -> Diagnosis:
    """Return the diagnosis with who really repairs each cause. `repairs` is the triage's input."""
    diagnosis = diagnose(reading)
    gets_roles = repairs and operator.may_assign(reading)

    def limit(cause: AccessCause, *, is_certain: bool) -> AccessCause:
        has_instance = any(consumer.type == MANAGED_INSTANCE for consumer in cause.consumers)
        is_allowed = repairs or (is_certain and has_instance and is_basic(cause))
        if is_allowed and (gets_roles or not operator.list_missing_for(reading, cause)):
            return cause
        return replace(cause, repairer=Repairer.PEOPLE)

    return replace(
        diagnosis,
        causes=tuple(limit(cause, is_certain=True) for cause in diagnosis.causes),
        possible_causes=tuple(
            limit(cause, is_certain=False) for cause in diagnosis.possible_causes
        ),
    )
