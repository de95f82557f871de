"""Read a page that is open in a browser."""

from selenium.common.exceptions import StaleElementReferenceException
from selenium.webdriver.common.by import By
from selenium.webdriver.support.ui import WebDriverWait


def text(browser, place: str) -> str:
    return browser.find_element(By.CSS_SELECTOR, place).text


def wait_for(browser, place: str, words: str) -> None:
    replaced = [StaleElementReferenceException]  # between finding a part and reading it
    WebDriverWait(browser, 300, ignored_exceptions=replaced).until(
        lambda _: words in text(browser, place), f"{place} never says {words!r}"
    )


def errors(browser) -> list[str]:
    return [row["message"] for row in browser.get_log("browser") if row["level"] == "SEVERE"]
