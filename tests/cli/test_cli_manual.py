"""What a text sends its reader to is there for who installed a wheel, too."""

import re
from pathlib import Path
from typing import Any

import pytest
from hatchling.builders.wheel import WheelBuilder

from drengine.cli.runbooks.manual import find_page, glossary
from drengine.common.installation import manual_pages

ROOT = Path(__file__).resolve().parents[2]
RELEASED_PAGES = (
    "approve ceremony check design fleet formats guide infrastructure-as-code init key-register kit"
    " kit-runs lab like-the-source networks notifications pipelines recover recovery-plan reference"
    " runbooks schedule security serve setup subscriptions testing what-if windows"
    " approvers-and-custodians audit automation azure commands concepts error-codes first-steps"
    " glossary install limits-and-figures permissions protect shipped-runbooks troubleshooting"
    " tutorial upgrade without-a-kit"
)


@pytest.mark.parametrize("name", manual_pages())
def test_every_page_is_printed_whole(name: str, command: Any) -> None:
    text = manual_pages()[name].read_text("utf-8")
    assert command("explain", name.upper()).out == text
    shown = command("explain", name, "-o", "json").document
    assert text.startswith(f"# {shown['title']}\n")
    assert text.endswith(f"{shown['text']}\n")


@pytest.mark.parametrize("name", RELEASED_PAGES.split())
def test_the_name_of_a_released_page_prints_a_page_or_a_section(name: str, command: Any) -> None:
    shown = command("explain", name, "-o", "json").document
    assert shown["code"] == name
    assert len(shown["text"].split()) > 100


def test_a_section_ends_where_the_next_one_begins(command: Any) -> None:
    text = command("explain", "notifications").out
    assert re.findall(r"^## .*", text, re.MULTILINE) == ["## Notifications"]
    assert "### Receive a webhook" in text


def test_without_a_topic_the_pages_are_listed(command: Any) -> None:
    listed = {line.partition(" ")[0] for line in command("explain").out.splitlines()}
    assert listed >= {page.stem for page in ROOT.glob("docs/**/*.md")}


@pytest.mark.parametrize(
    ("words", "term"),
    [
        ("gap", "unchecked scope"),
        ("Unchecked Scopes", "unchecked scope"),
        ("security-domain", "security domain"),
        ("home", "state directory"),
        ("rto", "RTO"),
    ],
)
def test_a_term_is_found_by_any_of_its_names(words: str, term: str, command: Any) -> None:
    assert command("explain", *words.split(), "-o", "json").document["title"] == term


def test_every_row_of_the_glossary_is_a_term_that_is_explained(command: Any) -> None:
    rows = command("explain", "glossary").out.count("\n| **")
    terms = list(glossary())
    assert len(terms) == rows > 73
    for term in terms:
        explained = command("explain", term.name, "-o", "json").document["text"]
        assert term.meaning in explained or find_page(term.name), term


def test_a_mistyped_topic_gets_a_suggestion(command: Any) -> None:
    ended = command("explain", "trubleshooting")
    assert (ended.code, "'troubleshooting'" in ended.err) == (3, True)


def test_a_wheel_has_the_manual() -> None:
    included = WheelBuilder(str(ROOT)).config.get_force_include()
    assert included[str(ROOT / "docs")] == "drengine/_shipped/docs"
