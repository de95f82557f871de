"""Who counts as having started a campaign's runs, and how workers sign in to their database."""

import time

from drengine.engine.trust.approvers import Approver
from drengine.fleet.continue_run import submitters
from drengine.host import database_token


def test_whoever_starts_or_continues_a_campaign_counts_in_any_letter_case():
    history = [
        {"by": "operator:ada", "hsms": []},
        {"by": "operator:ben", "reason": "stopped"},
        {"by": "operator:root", "role": "Cleo@Contoso.com", "hsms": []},
    ]
    people = [Approver(name, (), (), (f"{name}@contoso.com",)) for name in ("ada", "ben", "cleo")]
    assert [one.is_starter(*submitters(history)) for one in people] == [True, False, True]


def test_a_database_token_is_reused_until_it_is_about_to_expire(monkeypatch):
    lifetimes = [60, 3600]

    async def token(*_):
        return database_token._DatabaseToken(str(lifetimes[0]), time.time() + lifetimes.pop(0))

    monkeypatch.setattr(database_token, "_fetch_token", token)
    monkeypatch.setattr(database_token, "_TOKENS", {})
    found = [database_token.database_token("environment", lab=False) for _ in range(3)]
    assert found == ["60", "3600", "3600"]
