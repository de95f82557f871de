"""The judge of the scan's alarm decides for each store and kind of outage."""

import pytest

from campaigns.estates.accidents.alarm_judge import Incident, wrong_all_clears, wrong_repeats
from campaigns.estates.incidents.messages import ALL_CLEAR, LOSS

ONE, TWO = Incident("one", "no-key"), Incident("two", "no-key")
ONE_SILENT = Incident("one", "silent-store")


def message(kind: str, incident: Incident, *, repeat: bool = False) -> dict:
    key = f"tenant/vault/{incident.name}/{incident.kind}"
    data = {"incident": key, "repeat": repeat}
    return {"type": kind, "subject": f"vault/{incident.name}", "data": data}


@pytest.mark.parametrize(
    ("cleared", "fault"),
    [
        ([ONE], ""),
        ([ONE, Incident("", "unread")], ""),
        ([], "the outage of one (no-key) is over, but gets no all-clear"),
        ([ONE, TWO], "the outage of two (no-key) lasts, but gets an all-clear"),
        ([ONE, ONE_SILENT], "the outage of one (silent-store) lasts, but gets an all-clear"),
        ([ONE, ONE], "one (no-key) gets an all-clear, but has no open alarm"),
    ],
)
def test_only_the_repaired_one_of_three_outages_gets_an_all_clear(cleared, fault):
    events = [message(LOSS, incident) for incident in (ONE, TWO, ONE_SILENT)]
    events += [message(ALL_CLEAR, incident) for incident in cleared]
    faults = wrong_all_clears(events, 3, lasting={TWO, ONE_SILENT}, over={ONE})
    assert "; ".join(faults) == fault


@pytest.mark.parametrize(
    ("sent", "worse", "faults"),
    [
        ([], "", 0),
        ([message(LOSS, TWO)], "", 0),
        ([message(LOSS, ONE)], "one", 0),
        ([message(LOSS, ONE, repeat=True)], "", 0),
        ([message(LOSS, ONE)], "", 1),
        ([message(LOSS, ONE)], "two", 1),
        ([message(LOSS, ONE)] * 2, "one", 1),
        ([], "one", 1),
    ],
)
def test_an_open_alarm_is_sent_again_once_when_a_database_of_its_store_goes_down(
    sent, worse, faults
):
    events = [message(LOSS, ONE), *sent]
    assert len(list(wrong_repeats(events, 1, {worse}, {worse}))) == faults
