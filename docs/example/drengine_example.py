"""Publish a notice on a status page, which is a text file here."""

from pathlib import Path
from typing import Any

from drengine.api import (
    Absent,
    Action,
    ActionSpec,
    FactSpec,
    Parameter,
    Present,
    ProbeResult,
    Repeat,
    Rule,
    RuleContext,
    StepContext,
    Undecidable,
    Verified,
    block,
    ok,
)


class Publish(Action):
    """Write a notice once."""

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Check whether the notice is there; called before each `start`, and after a crash."""
        found = _text(ctx)
        if not found:
            return Absent("the page is empty")
        if found == ctx.values["notice"]:
            return Present({"characters": len(found)}, "the notice is there")
        return Undecidable("the page has another notice", "Ask who wrote it.")

    async def start(self, ctx: StepContext) -> dict[str, Any]:
        """Send one request; never repeat it here."""
        _write(ctx)
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        """Read the effect back: only this makes the step succeed."""
        found = _text(ctx)
        if found != ctx.values["notice"]:
            return Verified((block("notice", "the notice is not on the page"),))
        return Verified((ok("notice", "the notice is on the page"),), {"characters": len(found)})

    def manual(self, ctx: StepContext) -> str:
        """Return the command that does the same, for people."""
        return f"edit {ctx.values['page']}"


def _write(ctx: StepContext) -> None:
    Path(ctx.values["page"]).write_text(ctx.values["notice"], encoding="utf-8")


def _text(ctx: StepContext) -> str:
    page = Path(ctx.values["page"])
    return page.read_text(encoding="utf-8") if page.exists() else ""


PUBLISH = Publish(
    ActionSpec(
        name="status-page.publish",
        title="Publish a notice on the status page",
        parameters=(
            Parameter("page", "path of the page", type="string"),
            Parameter("notice", "its text", type="string"),
        ),
        outputs=("characters",),
        repeat=Repeat.BY_NAME,  # the same notice twice is one notice
        quiet_ms=1_000,  # for this long after a lost response, "absent" is not trusted
        # An action may also declare `needs`, `reads`, `permissions`, `irreversible`, `creates` and
        # `recovers`. This one reads no input and calls no Azure service.
    )
)


async def read_page(ctx: StepContext) -> dict[str, Any]:
    """Return what people approve at a gate, and what rules judge."""
    return {"text": _text(ctx)}


PAGE = FactSpec("status-page", read_page)  # it takes `needs` and `reads`, too


def _is_free(facts: Any, ctx: RuleContext) -> Any:
    del ctx
    if facts["status-page"]["text"]:
        return (block("page-is-free", "the page has a notice already", "Remove it first."),)
    return (ok("page-is-free", "the page is empty"),)


PAGE_IS_FREE = Rule(
    id="page-is-free",
    title="The status page has no notice",
    needs=("status-page",),
    source="our own rule",
    advice="Remove the old notice first.",
    check=_is_free,
)
