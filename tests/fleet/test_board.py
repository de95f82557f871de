"""The page of all runs shows a fleet: its workers, and who is needed where."""

import json

import pytest
from support.brokers import Redis
from web import conftest as pages

new_browser, browser, serve = pages.new_browser, pages.browser, pages.serve


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("fleet", [Redis], indirect=True)
def test_the_board_names_each_hsm_and_who_is_needed_for_it(fleet, serve, browser):
    runs = json.loads(fleet.do("fleet", "submit", *fleet.plans(2), "-o", "json"))["runs"]
    served = serve(fleet.env)
    served.sign_in(browser, "Ada")
    browser.get(served.address)
    assert browser.find_element("id", "open").text.count("waits for a worker") == 2
    assert "No worker is running" in browser.find_element("id", "fleet").text

    fleet.start("<b>one")
    fleet.until(lambda: {fleet.status(run) for run in runs} == {"waiting"})
    browser.get(served.address)
    shown = browser.find_element("id", "open").text
    assert "2 open, 2 waiting for people" in shown
    assert shown.count("Security officer: Agree") == 2
    assert "new-hsm-1" in shown
    assert "Worker <b>one" in browser.find_element("id", "fleet").text
    assert pages.faults_of(browser, "board") == []
