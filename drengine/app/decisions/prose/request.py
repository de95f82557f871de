"""Put a request's facts, context and findings in the order in which an approver reads them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from drengine.app.decisions.prose.wording import (
    CONTEXT,
    FACTS,
    OTHER_WAY,
    SAID_BY_FACT,
    Wording,
    describe,
    describe_hsms,
    first_rows,
    in_full,
)
from drengine.evidence.text import visible
from drengine.model.marks import MARK_PREFIXES
from drengine.model.run import SECOND_PERSON, UNVERIFIED, unverified_operator
from drengine.shell import command
from drengine.text import one_line
from drengine.trust.approval import Asked

_MEMBERS: Final = frozenset(
    {"step", "ask", "facts", "findings", "context", "generation", "approvals", "roles"}
    | {"break_glass", SECOND_PERSON, UNVERIFIED}
)
_ANNOUNCING: Final = ("like-source", "endpoints")
"""The rules whose passed checks say what the run creates or replaces."""
_NO_NEWS: Final = re.compile(
    r"^no private endpoint is needed|days, like its source$", re.IGNORECASE
)
_POLICY_PATH: Final = re.compile(r"/subscriptions/\S+/policyAssignments/", re.IGNORECASE)
_COMMAND_OR_PATH: Final = re.compile(r"\b(az|drengine) | -|/")
_NOT_FAILED: Final = ("ok", "info", "warn")


@dataclass(frozen=True, slots=True)
class Prose:
    """A request in words. Each text is one line, without control characters or a leading symbol."""

    lines: tuple[str, ...]
    warnings: tuple[str, ...]
    failed_checks: tuple[str, ...]
    question: str

    def lines_with_symbols(self) -> Iterator[str]:
        """Yield everything that precedes the question; warnings and failures get their symbols."""
        yield from (f"  {line}" for line in self.lines)
        yield from (f"⚠ {line}" for line in self.warnings)
        yield from (f"✗ {line}" for line in self.failed_checks)


def _describe_asking_again(asked_again: Any) -> Iterator[str]:
    """Yield why a gate asks again, and which of the steps behind it are done or have begun."""
    yield f"This gate asks again: {asked_again['why'].removesuffix('.')}."
    done, begun = asked_again["done"], asked_again["begun"]
    if done:
        yield f"Already done, and not repeated: {'; '.join(done)}."
    if begun:
        yield f"Begun, and not finished: {'; '.join(begun)}."
    if done or begun:
        yield "You approve the rest of the run. The state of Azure now includes these changes."


_ASKED_AGAIN: Final = Wording(_describe_asking_again, "why done begun")


def describe_request(shown: Mapping[str, Any], asked: Asked) -> Prose:
    """Return a gate's request as sentences for an approver: facts, warnings and failed checks.

    The caller has checked that `asked` has the digest of `shown`.

    Parameters:
        shown: the whole request; empty if only the signed statement is at hand.
        asked: what the signature is bound to, which includes the facts.
    """
    context = dict(shown.get("context", {}))
    lines = []
    if "asked_again" in context:
        lines += describe("asked_again", context.pop("asked_again"), _ASKED_AGAIN)
    findings = shown.get("findings", ())
    # A sentence of the context is left out if one of the facts says the same in more detail.
    context_sentences = [
        sentence
        for sentence in describe("context", context, CONTEXT)
        if not asked.facts.get(SAID_BY_FACT.get(sentence, ""))
    ]
    names = names_in([context, asked.facts])
    lines += describe_hsms(context)
    # Another recovery option that would be in time, and values that no owner has signed.
    warnings = [line for line in context_sentences if line.startswith((OTHER_WAY, *MARK_PREFIXES))]

    known_facts = [name for name in FACTS if name in asked.facts]
    other_facts = sorted(set(asked.facts) - set(FACTS))
    for name in (*known_facts, *other_facts):
        excerpts: list[Any] = []
        lines += describe(name, first_rows(asked.facts[name], excerpts), FACTS.get(name))
        warnings += [_describe_excerpt(name, excerpt, asked) for excerpt in excerpts]
    lines += [sentence for sentence in context_sentences if sentence not in warnings]
    # A member that this version doesn't know is shown as JSON, so that nothing is hidden.
    for name in sorted(shown.keys() - _MEMBERS):
        lines += in_full(name, shown[name])

    lines += [
        describe_finding(finding, names) for finding in findings if _announces_change(finding)
    ]
    warnings += _unverified_warnings(shown)
    warnings += [
        describe_finding(finding, names)
        for finding in findings
        if finding["severity"] in ("warn", "info")
    ]
    failed = [
        describe_finding(finding, names)
        for finding in findings
        if finding["severity"] not in _NOT_FAILED
    ]

    warned = {warning.strip() for warning in warnings}
    lines = [line for line in lines if line not in warned]
    (question,) = _as_printable_lines([str(shown.get("ask", ""))])
    return Prose(
        _as_printable_lines(lines),
        _as_printable_lines(dict.fromkeys(warnings)),
        _as_printable_lines(failed),
        question,
    )


def _describe_excerpt(name: str, excerpt: Mapping[str, Any], asked: Asked) -> str:
    """Return the warning that a fact shows only the first rows of a list."""
    status = command("drengine status {} -o json", asked.run.partition("/")[0])
    return (
        f"The list of {name} is incomplete. You approve its first rows and {excerpt['more']} more:"
        f" {status} shows them on the operator's machine (SHA-256 of the list: {excerpt['sha256']})"
    )


def _announces_change(finding: Mapping[str, Any]) -> bool:
    """Return whether a finding is a passed check that says what the run creates or replaces."""
    if finding["severity"] != "ok" or finding["rule"] not in _ANNOUNCING:
        return False
    return not _NO_NEWS.search(finding["message"])


def _unverified_warnings(shown: Mapping[str, Any]) -> Iterator[str]:
    """Yield a warning if an unverified person drove the run, or a second approver is needed."""
    if operator := unverified_operator(shown):
        yield (
            f"An unverified person, who gave the name {operator.name}, drove this run without"
            " an operator's key."
        )
    if shown.get(SECOND_PERSON):
        yield "This gate therefore also needs a second admitted person, in any role."


def describe_finding(finding: Mapping[str, Any], names: set[str]) -> str:
    """Return a finding's message and advice as sentences.

    The first word is capitalized unless it is in `names`. Advice with a command or path gets no
    full stop. Of a policy assignment's id, only the name remains.
    """
    text = _POLICY_PATH.sub("", finding["message"]).removesuffix(".")
    advice = finding.get("advice", "")
    first_word = text.partition(" ")[0]
    if first_word.isalpha() and first_word.islower() and first_word not in names:
        text = text[0].upper() + text[1:]
    if advice[-1:].isalpha() and not _COMMAND_OR_PATH.search(advice):
        advice += "."
    return f"{text}. {advice}"


def names_in(document: Any) -> set[str]:
    """Return "drengine" and every string in a document: the words that must not be capitalized."""
    return {"drengine", *_strings_in(document)}


def _strings_in(document: Any) -> Iterator[str]:
    """Yield every string value in a JSON document, at any depth."""
    if isinstance(document, str):
        yield document
    elif isinstance(document, Mapping):
        for member in document.values():
            yield from _strings_in(member)
    elif isinstance(document, (list, tuple)):
        for member in document:
            yield from _strings_in(member)


def _as_printable_lines(texts: Iterable[str]) -> tuple[str, ...]:
    return tuple(visible(one_line(text)) for text in texts)
