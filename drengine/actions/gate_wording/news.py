"""Find what a gate's request says that its last request didn't, so that it can begin with that."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from drengine.actions.gate_wording.describe_fact import describe, first_rows
from drengine.actions.gate_wording.fact_wordings import choose_wording
from drengine.actions.gate_wording.principals import Principals
from drengine.common.azure_ids import GUID
from drengine.common.text import format_count
from drengine.runbook.types.gate_context import GateContext

_MOST_NEWS: Final = 5
_MOST_WITH_IDS: Final = 200
"""This keeps the request within a journal record."""


def list_news(request: Mapping[str, Any], last_request: Mapping[str, Any]) -> list[str]:
    """Return the first new sentences about a request's facts, and each that has a principal."""
    context: GateContext = request.get("context", {})
    known = set(_describe_facts(last_request["facts"], context))
    news = [text for text in _describe_facts(request["facts"], context) if text not in known]
    shown = [*news[:_MOST_NEWS], *filter(GUID.search, news[_MOST_NEWS:])][:_MOST_WITH_IDS]
    if hidden := len(news) - len(shown):
        shown.append(f"The details have {format_count(hidden, 'more new fact')}.")
    return shown


def _describe_facts(facts: Mapping[str, Any], context: GateContext) -> Iterator[str]:
    """Yield the sentences about facts. Each item of a list gets its heading."""
    principals = Principals(context)
    for name, fact in facts.items():
        heading = ""
        for line in describe(name, first_rows(fact, []), choose_wording(name, context), principals):
            if line.startswith(("-", " ")):
                yield f"{heading} {line.lstrip('- ')}".strip()
            elif line.endswith(":"):
                heading = line
            else:
                heading = ""
                yield line
