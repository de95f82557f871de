"""Only a finished recovery or an owner's signature changes which HSM is in production."""

from drengine.estate.hsm.production import HsmSuccession, SuccessionKind, find_production


def recovery(source, target, at_ms):
    return HsmSuccession(source, target, at_ms)


def switch(source, target, at_ms):
    return HsmSuccession(source, target, at_ms, kind=SuccessionKind.PARTIAL_SWITCH)


def signature(hsm, at_ms):
    return HsmSuccession("", hsm, at_ms, kind=SuccessionKind.SIGNATURE)


def serving(*successions):
    production = find_production("a", successions)
    return [production.hsm, *(other.target for other in production.partial_switches)]


def test_production_follows_recoveries_and_a_failback_in_the_order_of_their_times():
    assert serving() == ["a"]
    assert serving(recovery("b", "c", 2), recovery("a", "b", 1)) == ["c"]
    assert serving(recovery("a", "b", 1), recovery("b", "a", 2)) == ["a"]


def test_a_run_of_an_hsm_that_was_never_in_production_changes_nothing():
    assert serving(recovery("x", "b", 1), switch("x", "c", 2)) == ["a"]


def test_a_signature_overrides_earlier_recoveries_and_later_ones_continue_from_it():
    assert serving(recovery("a", "b", 1), signature("a", 1)) == ["a"]
    later = recovery("c", "d", 3)
    production = find_production("a", [recovery("a", "b", 1), signature("C", 2), later])
    assert (production.hsm, production.recoveries) == ("d", (later,))


def test_the_target_of_a_partial_switch_serves_beside_the_production_hsm():
    assert serving(switch("a", "b", 1)) == ["a", "b"]
    assert serving(recovery("a", "b", 1), switch("b", "a", 2)) == ["b", "a"]
    assert serving(switch("a", "a", 1)) == ["a"]


def way_back(source, target, at_ms):
    return HsmSuccession(source, target, at_ms, kind=SuccessionKind.RETURN)


def test_a_return_puts_only_a_former_production_hsm_into_production():
    assert serving(recovery("a", "b", 1), way_back("b", "a", 2)) == ["a", "b"]
    assert serving(recovery("a", "b", 1), signature("b", 2), way_back("b", "a", 3)) == ["a", "b"]
    assert serving(recovery("a", "b", 1), way_back("b", "x", 2)) == ["b", "x"]
    assert serving(recovery("a", "b", 1), way_back("x", "a", 2)) == ["b"]


def test_a_return_brings_back_the_recoveries_that_led_to_its_target():
    first, back = recovery("a", "b", 1), way_back("b", "a", 2)
    production = find_production("a", [first, back])
    assert (production.recoveries, production.find_return_from("b", 1)) == ((), back)
    production = find_production("a", [first, back, way_back("a", "b", 3)])
    assert (production.recoveries, production.find_return_from("b", 1)) == ((first,), None)


def test_it_still_serves_after_the_other_consumers_have_moved_to_a_third_hsm():
    assert serving(switch("a", "b", 1), recovery("a", "c", 2), signature("c", 3)) == ["c", "b"]


def test_a_partial_switch_ends_permanently_once_its_target_has_been_in_production():
    assert serving(switch("a", "b", 1), signature("B", 2)) == ["B"]
    assert serving(switch("a", "b", 1), recovery("a", "b", 1), recovery("b", "c", 2)) == ["c"]
