"""Find the upload after which a run continues before Resource Manager shows the activation.

Only a runbook with a step `hsm.await_activation` does so. Without that step, it could take its
inventory, or end, while everyone else still sees an HSM that isn't activated.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from drengine.engine.state.run import StepState, StepStatus

AWAIT_ACTIVATION: Final = "hsm.await_activation"

ACTIVATION_SHOWN_MS: Final = 600_000
"""How long Resource Manager may take to show an activation. Recorded: up to four minutes."""


class OwnUpload(NamedTuple):
    """The steps that created an HSM, gave it a security domain, and wait for Resource Manager."""

    creation: StepState
    upload: StepState
    wait: StepState

    def was_unshown_at(self, at_ms: int) -> bool:
        """Whether the run was still waiting for Resource Manager at a time after the upload."""
        if self.wait.status.is_done:
            return at_ms < (self.wait.ended_ms or 0)
        # Nothing may wait for a step that isn't running, because that step may need it.
        return self.wait.status is not StepStatus.PENDING and not self.wait.status.is_stuck


def find_own_upload(runs: Iterable[Mapping[str, StepState]]) -> OwnUpload | None:
    """Return the upload that a run has sent, and whose success Azure itself has reported.

    Parameters:
        runs: the steps by action, of the run and of each of its parents.
    """
    actions = ("hsm.create", "securitydomain.upload", AWAIT_ACTIVATION)
    for steps in runs:
        if all(action in steps for action in actions):
            own = OwnUpload(*(steps[action] for action in actions))
            has_ended = own.upload.status in (StepStatus.VERIFYING, StepStatus.SUCCEEDED)
            if has_ended and own.upload.has_sent and not own.upload.is_overridden:
                return own
    return None
