"""Both verifiers compare a child's item with the list that its own step iterates over."""

from dataclasses import replace

import pytest
from support.journal_story import GROUPS, ROOT, make_plan

from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.verify_bundle import verify_bundle

WRITTEN = 'foreach: {in: "${plan.groups}", as: group, canary: 1}'
IN_BRACES = WRITTEN.replace("plan.groups", "plan.lost.failovers")
ON_LINES = "foreach:\n      as: group\n      in: ${plan.lost.failovers}\n      canary: 1"
COMPUTED = WRITTEN.replace("plan.groups", "coalesce(plan.lost.failovers, plan.groups)")
OTHERS = [{**group, "data_loss": True} for group in GROUPS]


def plan_with(foreach, *, failovers, groups):
    """The stories start their children with `GROUPS`, whatever the plan lists."""
    plan = make_plan(root=ROOT.replace(WRITTEN, foreach))
    discovery = {**plan.root.discovery, "groups": groups, "lost": {"failovers": failovers}}
    return replace(plan, root=replace(plan.root, discovery=discovery))


@pytest.mark.parametrize("foreach", [IN_BRACES, ON_LINES, COMPUTED])
def test_another_list_with_the_same_names_does_not_fail_an_honest_run(
    make_bundle, signers, verify_standalone, tmp_path, foreach
):
    bundle = make_bundle(tmp_path, plan=plan_with(foreach, failovers=GROUPS, groups=OTHERS))
    assert verify_bundle(bundle, read_trust(signers.trust)).problems == ()
    assert verify_standalone(bundle, signers.trust).returncode == 0


@pytest.mark.parametrize("foreach", [IN_BRACES, ON_LINES])
def test_an_item_from_another_list_of_the_plan_is_refused(
    make_bundle, signers, forging, tmp_path, foreach
):
    honest = make_bundle(tmp_path, plan=plan_with(foreach, failovers=GROUPS, groups=OTHERS))
    forger = forging.Forger(honest, tmp_path / "forged", signers)
    records = forger.records()
    started = next(record for record in records if record["type"] == "child.started")
    started["body"]["item"] = OTHERS[0]
    forger.rechain(records)
    forger.rebuild()
    problem = "fog-weu was started with values that differ from the plan"
    assert problem in str(verify_bundle(forger.path, read_trust(signers.trust)).problems)
    assert problem in forger.alone().stdout
