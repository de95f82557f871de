"""What a tabletop puts in the place of outputs does for every expression of the shipped runbooks."""

from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.registry import CATALOGUE, REGISTRY
from drengine.actions.tabletop import TabletopAction
from drengine.host.runbooks.library import find_shipped, shipped_runbook_names
from drengine.runbook.expressions.evaluate import evaluate, references, texts
from drengine.runbook.loading.loader import load_runbook


@pytest.mark.parametrize("name", shipped_runbook_names())
def test_a_tabletop_has_an_output_of_the_right_kind_for_each_expression(name):
    runbook = load_runbook(find_shipped(name).text.decode(), name, CATALOGUE)
    steps: dict[str, Any] = {}
    for step in runbook.steps:
        if action := REGISTRY.actions.get(step.action):
            made = TabletopAction.of(action)._placeholders(context(None, values=step.with_))
            steps[step.id] = {"outputs": made, "status": "succeeded"}
    for step in runbook.steps:
        for text in (step.when or "", *texts(step.with_)):
            used = references(text)
            if used and all(path[0] == "steps" and path[1] in steps for path in used):
                assert "${" not in str(evaluate(text, {"steps": steps}))
