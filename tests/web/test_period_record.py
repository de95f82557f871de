"""The most crowded record of a period fits a phone, and its answers fit the first sheet."""

import base64
import subprocess
from dataclasses import replace

import pytest
from support import periods
from web.conftest import faults_of

from drengine.evidence.period.answers import list_answers
from drengine.evidence.period.page import render_period

LETTER, A4 = (8.5, 11), (8.27, 11.69)


@pytest.mark.tools("pdftotext")
def test_a_crowded_record_fits_a_phone_and_its_first_sheet_has_every_answer(browser, tmp_path):
    decade = periods.crowded_decade()
    # More rows would only make the tables longer, and axe-core slower.
    checks = replace(decade.checks, findings=decade.checks.findings[:5])
    report = replace(decade, events=decade.events[:12], actions=decade.actions[:4], checks=checks)
    page = tmp_path / "record.html"
    page.write_text(render_period(report, is_package=True), "utf-8")
    browser.get(page.as_uri())
    assert faults_of(browser, "period") == []

    for width, height in (LETTER, A4):
        paper = {"paperWidth": width, "paperHeight": height, "pageRanges": "1"}
        pdf = base64.b64decode(browser.execute_cdp_cmd("Page.printToPDF", paper)["data"])
        sheet = subprocess.check_output(["pdftotext", "-", "-"], input=pdf).decode()
        labels = [answer.label for answer in list_answers(report)]
        for words in (*labels, "Recovery times", "Backups by day", "Computed from"):
            assert words in sheet
        assert "Began (UTC)" not in sheet
