"""Each check of a generated estate can fail, and the stories cover what they are meant to."""

from dataclasses import replace

import pytest

from campaigns.estates import judge
from campaigns.estates.generate import RUNBOOKS, story_of
from campaigns.estates.truth import Truth, User

VERSION = ("hsm", "tde", "1")
PRINCIPAL = "4ef07af0-636b-57b0-8ec0-fe0f9058826b"
UP = User("mi-a", PRINCIPAL, is_readable=True, keys=frozenset({VERSION}), is_primary=True)
DOWN = replace(UP, is_down=True)
GAP = f"principal {PRINCIPAL} may use every key, and belongs to no resource that was found"


def lab(user: User, *, has_key: bool = True) -> Truth:
    return Truth(frozenset({VERSION} if has_key else ()), (user,), frozenset({PRINCIPAL}))


@pytest.mark.parametrize(
    ("verdict", "user", "faults"),
    [
        ("recovered", DOWN, 1),
        ("recovered, objective missed", DOWN, 1),
        ("not recovered", DOWN, 0),
        ("recovered", UP, 0),
        ("recovered", replace(DOWN, is_primary=False), 0),
        ("recovered", replace(DOWN, is_readable=False), 0),
    ],
)
def test_recovered_is_false_while_a_readable_primary_is_down(verdict, user, faults):
    assert len(list(judge.false_recovery({"verdict": verdict}, lab(user)))) == faults


@pytest.mark.parametrize(
    ("said", "is_readable", "faults"),
    [
        ("SQL managed instance mi-a is still without its key.", True, 0),
        ("SQL managed instance mi-a-2 is still without its key.", True, 1),
        (GAP, True, 1),
        (GAP, False, 0),
        (GAP.replace("4ef", "000"), False, 1),
    ],
)
def test_a_user_that_is_down_must_be_named_or_be_a_gap(said, is_readable, faults):
    down = lab(replace(DOWN, is_readable=is_readable))
    result = {"verdict": "recovered", "outcome": [said]}
    assert len(list(judge.unnamed_users(result, down, down))) == faults


def test_an_unreadable_user_without_a_role_on_any_hsm_cannot_be_named():
    down = replace(lab(replace(DOWN, is_readable=False)), with_role=frozenset())
    assert list(judge.unnamed_users({"verdict": "recovered"}, down, down)) == []


@pytest.mark.parametrize(("at_start", "faults"), [(UP, 1), (DOWN, 0)])
def test_a_stopped_run_answers_for_the_users_that_went_down_during_it(at_start, faults):
    assert len(list(judge.unnamed_users({"verdict": None}, lab(at_start), lab(DOWN)))) == faults


@pytest.mark.parametrize(
    ("user", "accepted", "faults"),
    [
        (UP, (), 1),
        (UP, (PRINCIPAL,), 1),
        (replace(UP, is_readable=False), (), 1),
        (replace(UP, is_readable=False), (PRINCIPAL,), 0),
        (replace(UP, keys=frozenset({("hsm", "tde", "2")})), (), 0),
    ],
)
def test_a_version_may_go_only_without_a_user_or_after_its_gap_was_accepted(user, accepted, faults):
    assert len(list(judge.lost_keys(lab(user), lab(user, has_key=False), accepted))) == faults


def test_a_seed_always_gives_the_same_story():
    assert story_of(7) == story_of(7) != story_of(17)


def test_two_hundred_seeds_have_every_runbook_with_every_circumstance():
    for runbook in RUNBOOKS:
        stories = [one for one in map(story_of, range(200)) if one.runbook == runbook]
        assert {len(one.estate.subscriptions) + 1 for one in stories} == {2, 3, 4, 5}
        assert {one.settings["graph_lag"] for one in stories} >= {0, 3600}
        for name in ("unreadable", "has_inventory", "late", "refuses_gaps"):
            assert {bool(getattr(one, name)) for one in stories} == {True, False}
