"""Add to a drill's plan what `recover` records about a deleted HSM, which `plan` doesn't read."""

import json
from dataclasses import asdict, replace
from pathlib import Path

from drengine.common.canonical_json import canonical
from drengine.common.errors import DrError
from drengine.common.files import replace_file
from drengine.common.times import utc_text
from drengine.engine.state.notes import BY_ASSUMED_PROBE
from drengine.host.connect import SignedIn
from drengine.host.home import Home
from drengine.host.reporter import SILENT
from drengine.host.sign_in import SignIn
from drengine.recover.planner.found_loss import describe_found_loss
from drengine.recover.planner.options import AzureState, lost_hsm
from drengine.recover.planner.read_azure import locate_hsm
from drengine.recover.planner.reader import AzureReader
from drengine.runbook.types.plan import Plan


def record_loss(plan_file: str, hsm: str, probe_ms: int | None) -> None:
    """Read an HSM's state and deletion, and write them into a plan whose run hasn't begun.

    Only the drill's engine process may call this, because its environment leads to the lab.

    Parameters:
        probe_ms: when the probe would have reported the loss; None if the drill assumes no probe.
    """
    home = Home.from_environment()
    now_ms = home.clock().now_ms()

    async def read(session: SignedIn) -> AzureState:
        azure = AzureState(session.identity, is_recorded=True)
        return await locate_hsm(session.cloud, azure, hsm, "", {}, now_ms, [])

    try:
        lost = lost_hsm(AzureReader(home, SignIn(), SILENT).read(hsm, read), hsm)
    except DrError:
        return  # an injected fault; the report then says that the state isn't recorded
    if lost.listed:
        return  # its state would need the other reads of `recover`
    loss = replace(describe_found_loss(lost, now_ms, None), noticed_at="", noticed_by="")
    if probe_ms is not None:
        loss = replace(loss, noticed_at=utc_text(probe_ms), noticed_by=BY_ASSUMED_PROBE)
    path = Path(plan_file)
    plan = Plan.from_json(json.loads(path.read_bytes()))
    plan = replace(plan, summary={**plan.summary, "loss": asdict(loss)})
    replace_file(path, canonical(plan.to_json()) + b"\n", "the plan")
