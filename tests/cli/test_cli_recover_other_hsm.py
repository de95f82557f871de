"""`recover` turns to the outage of an HSM that nobody has named."""

from __future__ import annotations

from types import SimpleNamespace

from drengine.cli.recover import command as recover
from drengine.present.outages import KeyStoreName
from drengine.present.watch import TenantWatch
from drengine.recover.planner.other_outages import OtherOutage


def test_turning_to_another_hsm_invents_no_option_and_names_no_store(command, monkeypatch):
    offers = []
    outage = SimpleNamespace(
        problem="", recover_command=str, group=None, store=KeyStoreName("other")
    )

    def offer(planner, request, **_):
        offers.append((request.hsm, planner.has_out, planner.has_auth, request.watch.focus.named))
        if not request.hsm:
            raise OtherOutage(outage)
        return 0

    monkeypatch.setattr(recover, "_offer_hsm", offer)
    monkeypatch.setattr(TenantWatch, "refresh", lambda _, **__: None)
    monkeypatch.setattr(TenantWatch, "wait", lambda *_: [])

    command("recover", "-o", "json")

    assert offers == [("", False, False, frozenset()), ("other", False, False, frozenset())]
