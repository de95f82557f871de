"""What a state directory remembers about a run beside its journal."""

from support.gated_run import GatedRun, Person

from drengine.runs.history.run_marks import is_not_followed, note_daily_check


def test_each_change_in_whether_the_daily_check_follows_a_recovery_is_remembered():
    place = GatedRun(Person("ada", "security-officer"))
    run = place.chain.run
    for is_followed in (True, False, False, True, True, False, True):
        note_daily_check(place.store, {run: is_followed})
        assert is_not_followed(place.store, run) == (not is_followed)
