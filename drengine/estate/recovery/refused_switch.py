"""Find the instances that have refused a run's switch to another HSM, in its journals. Pure."""

from collections.abc import Iterable

from drengine.common.traits import Trait
from drengine.engine.state.read_traits import traits_of_error
from drengine.engine.state.run import RunState
from drengine.estate.recovery.purpose import steps_that
from drengine.runbook.types.catalogue import READ_ROLES


def has_refused_key(run: RunState) -> bool:
    """Whether SQL's refusal of the new key is the last result of one of a run's own steps."""
    open_steps = (step for step in run.steps.values() if not step.status.is_done)
    return any(Trait.KEY_REFUSED in traits_of_error(step.error) for step in open_steps)


def list_refusing_instances(runs: Iterable[RunState]) -> tuple[str, ...]:
    """Return the id of the primary or single instance of each run that has such a refusal."""
    roles = (
        run.steps[step].outputs
        for run in filter(has_refused_key, runs)
        for step in steps_that(run.first_record, (READ_ROLES,))
    )
    return tuple(dict.fromkeys(str(role["primary"]) for role in roles if role.get("primary")))
