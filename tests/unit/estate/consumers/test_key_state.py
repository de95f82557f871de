"""One decision says whether a consumer has its key."""

from __future__ import annotations

from dataclasses import replace

import pytest

from drengine.common.addresses import NamedKeyStore
from drengine.estate.consumers.key_state import (
    Cause,
    ConsumerReading,
    HasKey,
    HsmRoster,
    apply_validation,
    count_with_key,
    decide_key_state,
    format_key_count,
)
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.recovery.outcome import KeyCount, qualify_verdict

OLD, NEW = (NamedKeyStore(name, "managedhsm.azure.net") for name in ("old", "new"))
ON_OLD, ON_NEW = (f"{hsm.uri}keys/tde/1" for hsm in (OLD, NEW))
MOVED = HsmRoster(NEW, (OLD,))
YES, NO, UNKNOWN = HasKey.YES, HasKey.NO, HasKey.UNKNOWN
USABLE = ConsumerReading(ON_NEW, key_problem="", has_role=True)

CASES = {
    Cause.HEALTHY: (ConsumerReading(ON_NEW, inaccessible=()), YES),
    Cause.PROVED: (ConsumerReading(ON_NEW, key_problem="", has_role=True), YES),
    Cause.ON_LOST_HSM: (ConsumerReading(ON_OLD, inaccessible=()), NO),
    Cause.INACCESSIBLE: (
        ConsumerReading(ON_NEW, inaccessible=("shop",), key_problem="", has_role=True),
        NO,
    ),
    Cause.KEY_UNUSABLE: (ConsumerReading(ON_NEW, key_problem="is disabled", has_role=True), NO),
    Cause.NO_IDENTITY: (replace(USABLE, identity_problem="it was deleted"), NO),
    Cause.NO_ROLE: (ConsumerReading(ON_NEW, has_role=False), NO),
    Cause.NO_PERMISSION: (ConsumerReading(error="403", is_forbidden=True), UNKNOWN),
    Cause.UNREADABLE: (ConsumerReading(error="500"), UNKNOWN),
    Cause.KEY_NOT_PROVED: (ConsumerReading(ON_NEW, has_role=True), UNKNOWN),
    Cause.ROLE_NOT_PROVED: (ConsumerReading(ON_NEW, key_problem=""), UNKNOWN),
    Cause.FIREWALL: (replace(USABLE, passes_firewall=False), NO),
    Cause.ACCESS_NOT_PROVED: (replace(USABLE, passes_firewall=None), UNKNOWN),
    Cause.NO_REGION: (replace(USABLE, missing_region="northeurope"), UNKNOWN),
    Cause.USES_NO_KEY: (ConsumerReading(NEW.uri, only_names_hsm=True), UNKNOWN),
    Cause.MENTION: (replace(USABLE, has_role=False, is_mention=True), UNKNOWN),
    Cause.VALIDATION_FAILED: (USABLE, NO),
    Cause.NOT_ONLINE: (replace(USABLE, inaccessible=(), not_online=(("a", "Suspect"),)), UNKNOWN),
    Cause.GONE: (ConsumerReading(exists=False), UNKNOWN),
    Cause.STOPPED: (ConsumerReading(ON_OLD, state="Stopped", error="409"), UNKNOWN),
    Cause.ELSEWHERE: (ConsumerReading("https://other.vault.azure.net/keys/tde/1"), UNKNOWN),
}


def state_in_case(cause):
    failure = "AkvKeyTimeout" if cause is Cause.VALIDATION_FAILED else ""
    return apply_validation(decide_key_state(CASES[cause][0], MOVED), KeyValidation(failure))


# Only `LeftOut.excuse` knows that a loss is intended.
@pytest.mark.parametrize("cause", [cause for cause in Cause if cause is not Cause.REVOKED])
def test_each_case_has_its_answer(cause):
    state = state_in_case(cause)
    assert (state.cause, state.answer) == (cause, CASES[cause][1])


def test_a_server_that_azure_reports_as_inaccessible_lacks_its_key_whatever_its_role():
    reading = ConsumerReading(ON_NEW, state="Inaccessible", key_problem="", has_role=True)
    assert decide_key_state(reading, MOVED).answer is NO


def test_an_hsm_that_is_back_under_its_name_is_no_longer_lost():
    reading = ConsumerReading(ON_OLD, inaccessible=())
    assert decide_key_state(reading, HsmRoster(OLD, (OLD,))).answer is YES
    assert decide_key_state(reading, HsmRoster(None, (OLD,))).answer is NO


def test_unknown_counts_against_the_result_and_deleted_stopped_or_moved_ones_do_not_count():
    states = [state_in_case(cause) for cause in CASES]
    assert count_with_key(states) == (2, 16)
    assert sum(state.may_lack_key for state in states) == 14


def test_the_count_is_a_sentence():
    assert format_key_count(2, 3) == "2 of 3 consumers have their key"
    assert format_key_count(0, 1) == "0 of 1 consumer has its key"


def test_a_consumer_that_could_not_be_checked_is_not_counted_as_lacking_its_key():
    assert (
        str(KeyCount(0, 1, unconfirmed=("disks",))) == "0 of 1 consumer is known to have its key."
    )
    assert str(KeyCount(1, 2, without_key=("disks",))) == "1 of 2 consumers have their key."


@pytest.mark.parametrize(
    ("verdict", "count", "shown"),
    [
        ("recovered", KeyCount(0, 2), "partly recovered (only the HSM)"),
        (
            "recovered, objective missed",
            KeyCount(0, 1),
            "partly recovered (only the HSM), objective missed",
        ),
        ("recovered", KeyCount(1, 2), "partly recovered (1 of 2 consumers)"),
        (
            "recovered",
            KeyCount(1, 1, tuple("edcba")),
            "partly recovered (without a, b, c and 2 more)",
        ),
        ("recovered", KeyCount(1, 2, unconfirmed=("a",)), "partly recovered (not confirmed: a)"),
        ("recovered", KeyCount(2, 2), "recovered"),
        ("recovered", KeyCount(0, 0), "recovered"),
        ("recovered", None, "recovered"),
        ("not recovered", KeyCount(0, 2), "not recovered"),
    ],
)
def test_recovered_is_qualified_if_no_consumer_has_its_key(verdict, count, shown):
    assert qualify_verdict(verdict, count) == shown


def test_an_inaccessible_server_whose_key_is_unread_may_need_more_than_a_revalidation():
    unread = ConsumerReading(ON_NEW, inaccessible=("shop",), unproved="403")
    assert "couldn't be checked" in decide_key_state(unread, MOVED).reason
    assert "checked" not in decide_key_state(replace(unread, key_problem=""), MOVED).reason


def test_an_unread_key_does_not_hide_that_the_identity_has_no_role_of_its_own():
    state = decide_key_state(ConsumerReading(ON_NEW, unproved="403", has_no_own_role=True), MOVED)
    assert (state.cause, state.answer) == (Cause.ROLE_NOT_PROVED, UNKNOWN)
