from collections.abc import Callable

import pytest

from drengine.runbook.loading.lint import lint
from drengine.runbook.types.catalogue import Catalogue
from drengine.runbook.types.runbook import Runbook

Load = Callable[[str], Runbook]


@pytest.fixture
def codes(load_yaml: Load, catalogue: Catalogue) -> Callable[[str], list[str]]:
    return lambda text: [advice.code for advice in lint(load_yaml(text), catalogue)]


def test_good_runbook_gets_no_advice_but_on_what_it_does_not_use(
    load_yaml: Load, catalogue: Catalogue, valid_runbook: str
) -> None:
    assert [str(advice) for advice in lint(load_yaml(valid_runbook), catalogue)] == [
        "r.yaml:12:3: nothing uses discovery 'backup' [unused-discovery]"
    ]


@pytest.mark.parametrize(
    ("old", "new", "code"),
    [
        ("description: A small one\n", "", "no-description"),
        ("description: Account", "optional: true", "no-description"),
        ("rto: 4h, ", "", "no-objective"),
        ("    title: Look\n", "", "no-title"),
        ("title: Look", "title: 'Look at ${inputs.target}'", "expression-in-title"),
        ("    title: Look\n", "    title: Look\n    group: g\n", "group-of-one"),
        ("    expected: {duration: 10m, source: drill}\n", "", "no-expected-duration"),
        ("    expected: {duration: 15m, source: measured}\n", "", "no-expected-duration"),
        (", source: measured", "", "no-source"),
        ('facts: [target], ask: "Create ${inputs.target}?"', "ask: Go", "gate-without-facts"),
        (', ask: "Create ${inputs.target}?"', "", "gate-without-question"),
        ("approvals: 2, ", "", "one-approval"),
        ("roles: [owner]", "roles: [ownner]", "similar-role"),
        ("    title: Approve\n", "    title: Approve\n    with: {target: x}\n", "unused-with"),
        ("    title: Create\n", "    title: Create\n    rollback: hsm.delete\n", "unused-rollback"),
        ("before: [name-available], ", "", "no-guard-before"),
        ("${inputs.storage}", "x", "unused-input"),
        (
            "    title: Look\n",
            "    title: Look\n    when: '${inputs.protects}'\n",
            "output-of-skipped",
        ),
    ],
)
def test_what_had_better_not_be_is_advised_on(
    codes: Callable[[str], list[str]], valid_runbook: str, old: str, new: str, code: str
) -> None:
    assert old in valid_runbook
    before = codes(valid_runbook)
    assert code not in before
    assert code in codes(valid_runbook.replace(old, new, 1))


def test_a_role_of_ones_own_gets_no_advice(
    codes: Callable[[str], list[str]], valid_runbook: str
) -> None:
    assert codes(valid_runbook.replace("roles: [owner]", "roles: [network-lead]")) == codes(
        valid_runbook
    )


WHEN = "    when: '${inputs.protects}'\n"


def test_coalesce_covers_a_skipped_step(
    codes: Callable[[str], list[str]], valid_runbook: str
) -> None:
    skipped = valid_runbook.replace("    title: Look\n", f"    title: Look\n{WHEN}")
    path = "steps.look.outputs.state"
    assert "output-of-skipped" in codes(skipped)
    assert "output-of-skipped" not in codes(skipped.replace(path, f"coalesce({path}, '')"))


def test_same_condition_covers_a_skipped_step(
    codes: Callable[[str], list[str]], valid_runbook: str
) -> None:
    for title in ("Look", "Create", "Bring"):
        valid_runbook = valid_runbook.replace(
            f"    title: {title}\n", f"    title: {title}\n{WHEN}"
        )
    assert "output-of-skipped" not in codes(valid_runbook)


def test_action_that_must_not_be_sent_twice_should_be_irreversible(
    codes: Callable[[str], list[str]], with_steps: Callable[[str], str]
) -> None:
    step = "  - {id: a, action: hsm.restore, with: {folder: x}, guards: {after: [K09]}}\n"
    assert "not-irreversible" in codes(with_steps(step))
