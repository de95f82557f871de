"""Read a daily check from its result in a kit, whichever release has written it."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from drengine.engine.state.stored.trait_sentences import find_blocked_losses
from drengine.estate.check_findings import PROTECTION, CheckFinding, Recommendation
from drengine.estate.stored.finding_sentences import find_saved_backup
from drengine.evidence.report.readiness import Gap, ReadinessCheck


def parse_check(doc: Any) -> ReadinessCheck:
    """Return the check in a stored result, with only the findings that the check itself made."""
    # An earlier release has stored the findings that `assess` adds among those of the check.
    added_rules = ("lost-", "copy", "incident", "drill", "unsigned-journal", PROTECTION)
    own_findings = [todo for todo in doc["todo"] if not todo["rule"].startswith(added_rules)]
    observed = [CheckFinding(**todo) for todo in doc.get("observed", own_findings)]
    for index, about in enumerate(doc.get("about", ())):
        observed[index] = replace(observed[index], about=str(about))
    gap_docs = doc["gaps"]
    open_gap_docs = doc.get("open_gaps")
    return ReadinessCheck(
        run=str(doc["run"]),
        hsm=str(doc["hsm"]),
        is_lab=doc["is_lab"],
        at_ms=int(doc["at_ms"]),
        todo=tuple(observed),
        inventory=str(doc["inventory"]),
        fine=tuple(doc["fine"]),
        known=tuple(doc["known"]),
        ended_ms=int(doc["ended_ms"]),
        gaps=_parse_optional_list(gap_docs, lambda gap: CheckFinding(**gap)),
        has_unknowns=bool(doc.get("has_unknowns")),
        open_gaps=_parse_optional_list(open_gap_docs, Gap.from_json),
        subjects=dict(doc.get("subjects", {})),
        advice=tuple(doc.get("advice", ())),
        recommendations=tuple(Recommendation(**row) for row in doc.get("recommendations", ())),
        forecasts=tuple(doc.get("forecasts", ())),
        exceptions=str(doc.get("exceptions", "")),
        blocked_after=tuple(
            doc.get("blocked_after") or find_blocked_losses(str(doc.get("exceptions")))
        ),
        kept=dict(doc.get("kept", {})),
        unsearched=tuple(doc.get("unsearched", ())),
        backup=str(doc["backup"]) if "backup" in doc else find_saved_backup(doc["fine"]),
        backup_test=str(doc.get("backup_test", "skipped")),
    )


def _parse_optional_list[T](docs: Any, parse: Callable[[Any], T]) -> tuple[T, ...] | None:
    return None if docs is None else tuple(map(parse, docs))
