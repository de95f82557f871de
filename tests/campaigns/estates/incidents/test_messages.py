"""The judges of messages and screens accept what is right, and find each kind of fault."""

import pytest

from campaigns.estates.incidents import messages, screens
from campaigns.estates.incidents.messages import ALL_CLEAR, DOUBT, LOSS, NEEDED


def probe(kind, detail="", title=""):
    return {"type": kind, "data": {"title": title, "details": [detail]}}


KEY = probe(LOSS, "At 2027-01-02T10:00:00Z, tde is disabled.")
KEY_AGAIN = probe(LOSS, "At 2027-01-02T10:01:00Z, tde is disabled.")
ROLE = probe(LOSS, "At 2027-01-02T10:01:00Z, mi has no role.")
REPAIRED = probe(ALL_CLEAR, title="The keys in use are usable again")
ACCEPTED = probe(ALL_CLEAR, title="The change was accepted")


@pytest.mark.parametrize(
    ("events", "losses", "faults"),
    [
        ([KEY], 1, 0),
        ([probe(DOUBT), KEY], 1, 0),
        ([KEY, ROLE], 2, 0),
        ([], 1, 1),
        ([KEY, ROLE], 1, 1),
        ([KEY, KEY_AGAIN], 2, 1),
        ([KEY, REPAIRED], 1, 1),
    ],
)
def test_each_loss_has_one_alarm_and_no_all_clear_while_it_lasts(events, losses, faults):
    assert len(list(messages.wrong_alarms(events, losses))) == faults


@pytest.mark.parametrize(
    ("events", "is_accepted", "faults"),
    [
        ([REPAIRED], False, 0),
        ([ACCEPTED], True, 0),
        ([], False, 1),
        ([REPAIRED, REPAIRED], False, 1),
        ([REPAIRED], True, 1),
        ([ACCEPTED], False, 1),
        ([REPAIRED, KEY], False, 1),
    ],
)
def test_one_all_clear_says_how_the_last_loss_has_ended(events, is_accepted, faults):
    assert len(list(messages.wrong_all_clear(events, is_accepted=is_accepted))) == faults


def test_neither_a_reminder_nor_a_repeat_nor_an_advance_call_counts_as_a_request():
    def needed(number, text="Decision needed: Approve", reminder=0):
        data = {"reminder": reminder, "points": [{"step": "approve", "text": text}]}
        return {"id": number, "type": NEEDED, "subject": "r-1", "data": data}

    events = [needed(1), needed(1), needed(2, reminder=1), needed(3, "Custodians: gather now")]
    assert messages.count_requests(events, "r-1", "approve") == 1
    assert messages.count_requests(events, "r-2", "approve") == 0


@pytest.mark.parametrize(
    ("screen", "code", "faults"),
    [
        ("Azure answered 403 AuthorizationFailed", 4, 0),
        ("⚠ Notifications: StoreFailed the store was closed", 0, 1),
        ("⚠ A bug in drengine may have left the output incomplete", 0, 1),
        ("", 1, 1),
    ],
)
def test_an_internal_error_is_a_fault_whatever_the_exit_code(screen, code, faults):
    assert len(list(screens.internal_errors("recover", screen, code))) == faults


@pytest.mark.parametrize(
    ("module", "story", "faults"),
    [
        ("kit.kit", ["kit-down"], 0),
        ("kit.kit", ["purged"], 1),
        ("recover.planner.find_options", [], 0),
        ("runs.notify.notifier", ["kit-down", "deputy"], 1),
    ],
)
def test_a_warning_needs_something_in_the_story_that_explains_it(module, story, faults):
    warnings = [screens.GivenWarning(module, "⚠ text")]
    assert len(list(screens.unexplained_warnings(warnings, story))) == faults


@pytest.mark.parametrize(
    ("body", "question", "faults"),
    [
        ("row\n" * 28, "Start option 1? [y/N]: ", 0),
        ("row\n" * 29, "Start option 1? [y/N]: ", 1),
        ("row\n" * 27 + "x" * 101 + "\n", "Approve as database-owner? [y/N] ", 1),
        ("row\n" * 29, "Type approve, reject or details: ", 1),
        ("row\n" * 50, "Passphrase: ", 0),
        ("row\n" * 29 + "Repeated from above:\nDeadline\n", "Start option 1? [y/N]: ", 0),
    ],
    ids=["30 rows", "31 rows", "a wrapped row", "without a kit", "no decision", "repeated"],
)
def test_a_decision_of_more_than_thirty_rows_is_a_fault(body, question, faults):
    printed = "earlier\n" * 40 + f" INCIDENT  LAB  hsm is lost\n{body}{question}"
    assert len(list(screens.long_decisions("recover", printed))) == faults


def test_a_result_is_found_by_its_place_whatever_it_says():
    decision = "tde/0123 would be lost\nStart option? [y/N]: "
    run = "y\nINCIDENT LAB 00:01 a step misses tde/4567\nKeys: tde/89ab\nINCIDENT LAB  recovered\nGo on? "
    follow_up = "y\nINCIDENT LAB 30:00 a step\nNext: nothing"
    assert screens.find_results([decision, run, follow_up]) == (
        "Keys: tde/89ab INCIDENT LAB recovered Go on? Next: nothing"
    )
