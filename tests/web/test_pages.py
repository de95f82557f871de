"""People follow runs in a browser."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Event, Thread
from typing import ClassVar

import pytest
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from web.browser_page import errors, text, wait_for
from web.conftest import faults_of, press

from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import WORK_LEFT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
MARKUP = "<img src=x onerror=document.title='hit'><b>bold</b>"


@pytest.fixture
def told(story):
    """A run that has done a step, left work for people, and waits for one of them."""
    found = story(title=f"A recovery {MARKUP}").plans()
    work = [f"database owner: compare {MARKUP}"]
    step = {"step": "create-hsm"}
    found.tell((R.STEP_BEGUN, {**step, "attempt": 1}))
    found.tell((R.PROBE_PRESENT, {**step, "outputs": {WORK_LEFT: work}}))
    found.tell((R.STEP_SUCCEEDED, step))
    return found.asks(ask=f"Lost {MARKUP}?", roles=["incident-commander"])


@pytest.mark.usefixtures("told")
def test_what_people_type_stays_text(served, browser):
    served.sign_in(browser, f"ada {MARKUP}", "--may-note")
    note = browser.find_element(By.ID, "text")
    note.send_keys(f"seen {MARKUP}", Keys.TAB, Keys.TAB, Keys.ENTER)  # by keyboard alone
    wait_for(browser, "#timeline", f"ada {MARKUP} (not signed): seen {MARKUP}")
    browser.find_element(By.CSS_SELECTOR, ".tick a").send_keys(Keys.ENTER)
    wait_for(browser, "h1", "Mark this task as done")
    browser.find_element(By.ID, "text").send_keys(MARKUP, Keys.TAB, Keys.TAB, Keys.ENTER)
    wait_for(browser, "main", f"Done, says ada {MARKUP}")
    for place in ("h1", "#now", "#work", "#notes"):
        assert MARKUP in text(browser, place)
    assert not browser.find_elements(By.CSS_SELECTOR, "main img")
    assert browser.title != "hit"
    assert errors(browser) == []


def test_a_change_is_sent_to_an_open_page_and_keeps_what_is_typed(served, browser, told):
    told.asks("late", ask="Late?")
    served.sign_in(browser, "ada", "--may-note")
    browser.find_element(By.ID, "text").send_keys("half a note")
    browser.find_element(By.CSS_SELECTOR, "#now summary").click()
    browser.execute_script("document.querySelector('#need-2 .button').focus()")
    told.asks("restore", ask="Is it really lost?")  # it takes the place of the second
    wait_for(browser, "#now", "Is it really lost?")
    assert browser.execute_script("return document.activeElement.href").endswith("step=late")
    assert browser.find_element(By.ID, "text").get_attribute("value") == "half a note"
    assert browser.find_element(By.CSS_SELECTOR, "#now details").get_attribute("open")


def test_an_opened_phase_and_step_stay_open_when_both_change(served, browser, told):
    served.sign_in(browser, "ada")
    step = "[data-part^=step][data-part$='/restore']"
    phase = f".phase:has({step})"
    assert text(browser, step) == ""
    for place in (phase, step):
        browser.find_element(By.CSS_SELECTOR, f"{place} summary").click()
    told.asks("restore", ask="Is it really lost?")
    wait_for(browser, f"{phase} summary", "waiting")
    assert text(browser, f"{step} .inside .event")
    assert browser.execute_script("return document.activeElement.closest(arguments[0])", step)
    assert errors(browser) + faults_of(browser, "opened") == []


class ErrorPage(BaseHTTPRequestHandler):
    """What a proxy answers while the server behind it restarts."""

    asked: ClassVar = Event()

    def do_GET(self) -> None:
        self.send_error(502)

    def do_HEAD(self) -> None:
        self.do_GET()
        self.asked.set()

    def log_message(self, *_) -> None:
        pass


def test_an_open_page_outlives_a_server_behind_a_proxy(home, serve, served, browser, told):
    served.sign_in(browser, "ada")
    browser.execute_script("window.isSamePage = true")
    served.process.terminate()
    served.process.wait()
    with HTTPServer(("127.0.0.1", served.port), ErrorPage) as proxy:
        thread = Thread(target=proxy.serve_forever)
        thread.start()
        ErrorPage.asked.wait()
        assert "connection to drengine is lost" in text(browser, "#connection")
        proxy.shutdown()
        thread.join()
    told.asks("late", ask="Is it really lost?")
    serve({"DRENGINE_HOME": str(home)}, "--port", str(served.port))
    wait_for(browser, "#now", "Is it really lost?")
    assert browser.execute_script("return window.isSamePage")


@pytest.mark.usefixtures("told")
def test_many_pages_can_be_open_in_one_browser(served, browser):
    served.sign_in(browser, "ada")
    address = browser.current_url
    for _ in range(7):  # a browser has six connections to a site
        browser.switch_to.new_window("tab")
        browser.get(address)
    assert "Incident commander" in text(browser, "#now")


@pytest.mark.usefixtures("told")
def test_a_page_is_complete_without_scripts(served, new_browser):
    browser = new_browser(scripts=False)
    served.sign_in(browser, "ada")
    assert "Incident commander" in text(browser, "#now")
    browser.find_element(By.CSS_SELECTOR, "#now summary").click()
    assert "drengine approve r-0123456789ab declare" in text(browser, "#now")
    browser.find_element(By.CSS_SELECTOR, ".phase:has([data-part$=create-hsm]) summary").click()
    assert "✓ done" in text(browser, "#steps")
    assert text(browser, ".tile .big").startswith("00:0")


@pytest.mark.usefixtures("told")
def test_axe_finds_nothing_serious_and_nothing_is_cut_off_on_a_telephone(served, browser):
    browser.get(served.invite("ada", "--may-note"))
    found = faults_of(browser, "sign-in")
    press(browser, "button")
    found += faults_of(browser, "run")
    press(browser, ".tick a")
    found += faults_of(browser, "work")
    for name, path in (("runs", "/"), ("refused", "/runs/r-nothing")):
        browser.get(served.address + path)
        found += faults_of(browser, name)
    assert found == []
