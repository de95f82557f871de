"""Turn the findings of rules into sentences, and into warnings with their cause."""

from collections.abc import Collection, Mapping
from typing import Any, Final

from drengine.common.cautions import Audience, Cause, Caution
from drengine.runbook.types.findings import BRIEF, CAUSE, SHORT, SHORT_SUBJECTS

_NOT_FAILED: Final = ("ok", "info", "warn")


def caution_of(finding: Mapping[str, Any], names: Collection[str] = ()) -> Caution:
    """Return the warning for a recorded finding. `names` are words that aren't capitalized.

    The finding of a plugin or an earlier release has no short wording, so it is shown whole.
    """
    facts, rule = finding.get("facts") or {}, finding.get("rule", "")
    statement = _as_sentence(finding["message"], names)
    text = f"{statement} {finding.get('advice', '')}".rstrip()
    short = statement if facts.get(SHORT) is True else str(facts.get(SHORT, ""))
    subjects = tuple(map(str, facts.get(SHORT_SUBJECTS, ())))
    if finding["severity"] not in _NOT_FAILED:
        return Caution(Cause.FAILED_CHECK, text, short, subjects, rule=rule, is_remedy_due=True)
    cause = next((cause for cause in Cause if cause == facts.get(CAUSE)), None)
    audience = Audience.APPROVER if facts.get(BRIEF) == "" else Audience.EVERYONE
    return Caution(cause, text, short, subjects, audience, rule)


def _as_sentence(message: str, names: Collection[str]) -> str:
    """Return a message with a full stop. Its first word is capitalized unless it is in `names`."""
    text = message.removesuffix(".")
    first_word = text.partition(" ")[0]
    if first_word.isalpha() and first_word.islower() and first_word not in names:
        text = text[0].upper() + text[1:]
    return f"{text}."
