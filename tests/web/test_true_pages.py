"""The pages say what the journal says, and nothing is decided on them by accident."""

import signal
import subprocess

import pytest
from selenium.webdriver import Keys
from selenium.webdriver.common.by import By
from support import launcher
from support.soft_passkey import SoftPasskey
from web.approver import Approver
from web.browser_page import text, wait_for
from web.conftest import faults_of, press, start_browser
from web.gates import gated_runs

from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import REJECTED
from drengine.web.drill_roles import PlayedParts

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def shared_browser(tools):
    tools("chromium", "chromedriver")
    with start_browser() as browser:
        yield browser


@pytest.fixture
def browser(shared_browser):
    yield shared_browser
    shared_browser.get("about:blank")
    if shared_browser.virtual_authenticator_id:
        shared_browser.remove_virtual_authenticator()


@pytest.fixture
def new_place(gated_store, tmp_path, served):
    return gated_runs(gated_store, tmp_path / "trust", served.address)


def test_a_decision_is_confirmed_from_the_journal_also_after_a_restart(
    home, serve, served, browser, new_place
):
    ada = Approver("ada", browser, served)
    place = new_place(("ada", ada.makes_a_passkey()))
    ada.prepares(place.chain.run, "agree", "reject", reason="the wrong HSM")
    press(browser, ".small a")  # back, to change it
    assert browser.find_element(By.ID, "reason").get_attribute("value") == "the wrong HSM"
    browser.find_element(By.CSS_SELECTOR, "[value=approve]").click()
    ada.press()
    ada.press()
    signed = ada.saved("Save the signed decision")
    assert "hasn't read it" in ada.text("#journal")

    assert place.record_signals().type is R.GATE_APPROVED
    served.process.terminate()
    served.process.wait()
    serve({"DRENGINE_HOME": str(home)}, "--port", str(served.port))
    browser.refresh()
    assert ada.text("h1") == "✓ Approval of agree by ada is submitted"
    assert "is recorded" in ada.text("#journal")
    assert ada.saved("Save the signed decision") == signed

    place.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "the facts changed"})
    place.ask()
    browser.refresh()
    assert "newer request" in ada.text()


def test_a_request_that_was_answered_shows_the_answer_and_no_form(served, browser, new_place):
    ada = Approver("ada", browser, served)
    place = new_place(("ada", ada.makes_a_passkey()))
    ada.prepares(place.chain.run, "agree", "reject", reason="the wrong HSM")
    ada.press()
    assert place.record_signals().type is R.GATE_REJECTED
    browser.get(f"{served.address}/decide?run={place.chain.run}&step=agree")
    assert "Rejected by ada" in ada.text("#answers")
    assert "the wrong HSM" in ada.text("#answers")
    assert browser.find_elements(By.TAG_NAME, "form") == []
    assert faults_of(browser, "closed") == []


def test_someone_without_a_passkey_reads_a_request_and_is_offered_no_decision(
    served, browser, new_place
):
    guest = Approver("A guest", browser, served)
    place = new_place(("ada", SoftPasskey(page=served.address).text))
    browser.get(f"{served.address}/decide?run={place.chain.run}&step=agree")
    assert "Shall it be?" in guest.text(".question")
    assert browser.find_elements(By.CSS_SELECTOR, "[name=decision], main button") == []
    assert faults_of(browser, "only-reads") == []

    browser.find_element(By.CSS_SELECTOR, "#other-name summary").click()
    guest.press("#other-name a")
    browser.find_element(By.CSS_SELECTOR, "[value=approve]").click()
    guest.press()
    browser.find_element(By.CSS_SELECTOR, "main button").click()
    wait_for(browser, "[role=alert]", "this device doesn't have the passkey")
    assert list(place.store.peek_signals(place.chain.run)) == []


def test_in_a_drill_neither_a_view_only_link_nor_enter_decides(served, browser, story, home):
    begun, parts = story().plans().asks(), PlayedParts(home)
    parts.open()
    served.sign_in(browser, "guest")
    press(browser, "#now .button")
    assert browser.find_elements(By.CSS_SELECTOR, "[name=decision], main button") == []

    served.sign_in(browser, "ada", "--may-note")
    press(browser, "#now .button")
    browser.find_element(By.CSS_SELECTOR, "main button").click()  # a double click's second half
    browser.find_element(By.CSS_SELECTOR, "[value=approve]").send_keys(Keys.SPACE, Keys.ENTER)
    browser.find_element(By.ID, "reason").send_keys("No, do not", Keys.ENTER, "do this")
    browser.find_element(By.CSS_SELECTOR, "[value=reject]").click()
    press(browser, "main button")
    part = parts.decision(begun.run, "declare", 1)
    assert (part.by, part.decision, part.reason) == ("ada", "reject", "No, do not\ndo this")


def test_a_rejection_is_shown_at_once_while_another_step_still_runs(
    served, browser, story, command
):
    backup = {"step": "create-hsm"}
    begun = story().plans().asks()
    begun.tell(
        (R.STEP_BEGUN, {**backup, "attempt": 1}),
        (R.GATE_REJECTED, {"step": "declare", "error": {"code": REJECTED, "message": "Not lost"}}),
    )
    begun.store.acquire(begun.run, "the operator's process")
    served.sign_in(browser, "ada")
    state = text(browser, ".state b")
    assert state.startswith("✗ Rejected")
    assert state.lower() in command("status", begun.run).out
    assert text(browser, ".idle").startswith("Operator")
    assert "Not lost" in text(browser, "#now .is-bad")


def test_a_double_click_records_a_note_once(served, browser, story):
    begun = story().plans()
    served.sign_in(browser, "ada", "--may-note")
    for _ in range(2):  # the same text in a new form is another note
        browser.find_element(By.ID, "text").send_keys("Payments are back")
        # A browser merges two clicks unless the first request has left, so that one is sent here.
        browser.execute_script(
            "const form = document.querySelector('form.add-note');"
            "fetch(form.action, {method: 'POST', body: new FormData(form), keepalive: true})"
        )
        press(browser, ".add-note button")
    notes = [record for record in begun.store.read(begun.run) if record.type is R.NOTE]
    assert [note.body["why"] for note in notes] == ["Payments are back"] * 2


@pytest.mark.usefixtures("home")
def test_ctrl_c_ends_the_server_quietly_while_a_page_is_open(browser, story, unused_tcp_port):
    begun = story().plans()
    arguments = launcher.command("serve", "--port", str(unused_tcp_port))
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with launcher.Command(arguments, **pipes) as server:
        try:
            browser.get(server.stdout.readline().split()[-1])
            press(browser, "button")
            begun.asks(ask="Is it lost?")
            wait_for(browser, "#now", "Is it lost?")  # so its stream is open
        finally:
            server.send_signal(signal.SIGINT)
        _, said = server.communicate()
    assert (server.returncode, len(said.splitlines())) == (0, 1), said
