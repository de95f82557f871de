"""Someone watches a drill on its page, and decides in place of a simulated approver."""

from __future__ import annotations

import contextlib
import math
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, Request, build_opener

import pytest

from drengine.drills import drill, drill_page
from drengine.engine.state.records import RecordType as R

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


class SeenEnough(Exception):
    """Ends the drill: other tests hold whole ones."""


def test_the_link_of_a_drill_leads_to_its_run_where_a_person_decides(monkeypatch, tmp_path):
    monkeypatch.setattr(drill_page, "_PATIENCE_SECONDS", math.inf)
    monkeypatch.setattr(drill_page.webbrowser, "open", lambda _: None)
    opener, pages = build_opener(HTTPCookieProcessor()), []

    def post(address, **form):
        origin = {"Origin": "/".join(address.split("/")[:3])}
        with opener.open(Request(address, urlencode(form).encode(), origin)) as page:  # noqa: S310
            pages.append(page.url)

    def say(line):
        if line.startswith("Page"):
            post(line.split()[1])

    def listen(_, record):
        if record.type is R.GATE_REQUESTED:
            asked = {"run": record.run, "step": record.body["step"], "seq": record.seq}
            post(f"{pages[0]}/part", role="any", decision="approve", reason="looks fine", **asked)
        if record.type is R.GATE_APPROVED:
            raise SeenEnough(record.body["reason"])

    request = drill.DrillRequest(tmp_path / "out", runbook="mhsm-recover-deleted", serve=True)
    with pytest.raises(SeenEnough, match="on the page: looks fine"):
        drill.run_drill(request, drill.DrillDisplay(say, lambda *_: contextlib.nullcontext(listen)))
