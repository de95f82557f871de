"""Define the format of a campaign's file, and validate a document against it."""

import re
from collections.abc import Sequence
from typing import Annotated, Any, Final, Literal

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, PlainValidator

from drengine.common.azure_ids import GUID
from drengine.common.ids import STEP_ID
from drengine.common.times import DAY_MS, HOUR_MS, typed_ms
from drengine.runbook.durations import parse_duration
from drengine.runbook.loading.schema import read_as
from drengine.runbook.problems import Problems
from drengine.runbook.suggest import quote_text
from drengine.runbook.types.runbook import RunClass

MOST_HSMS: Final = 1000
_LONGEST_NAME: Final = 60
_DATE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_CLASSES: Final = (RunClass.DRILL, RunClass.ROUTINE, RunClass.TABLETOP)
_FORMAT_HINT: Final = (
    "drengine explain fleet   # shows a campaign; plans go to 'drengine fleet submit'"
)


def _require_text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("expected a text: put it in quotes")
    return value


def _check_campaign_name(name: str) -> str:
    if not STEP_ID.fullmatch(name):
        raise ValueError("expected a short name of small letters, digits and hyphens")
    return name


def _check_hsm_name(name: str) -> str:
    if not (name.strip() and name.isprintable() and len(name) <= _LONGEST_NAME):
        raise ValueError(f"expected one line of 1 to {_LONGEST_NAME} characters")
    return name


def _read_subscription(text: str) -> str:
    if not GUID.fullmatch(text.strip()):
        raise ValueError("expected its id: az account show --query id")
    return text.strip().lower()


def _read_class(value: object) -> RunClass:
    text = _require_text(value)
    if text.lower() not in _CLASSES:
        raise ValueError(
            "a campaign starts drills and tabletops or routine runs, but not the class"
            f" {quote_text(text)}"
        )
    return RunClass(text.lower())


def _read_start_ms(value: object) -> int:
    """Return a time. A date without a time means the start of that UTC day."""
    text = _require_text(value).strip()
    return typed_ms(f"{text}T00:00:00Z" if _DATE.fullmatch(text) else text)


def _read_end_ms(value: object) -> int:
    """Return a time. A date without a time includes that whole UTC day."""
    is_date = _DATE.fullmatch(_require_text(value).strip())
    return _read_start_ms(value) + (DAY_MS if is_date else 0)


def _read_hours(value: object) -> tuple[int, int]:
    """Return two different hours of a day, in either order; the second may be 24."""
    # YAML reads 06 as a text.
    if isinstance(value, list) and [str(hour).isdecimal() for hour in value] == [True, True]:
        first, end = map(int, value)
        if first in range(24) and end in range(25) and first != end:
            return first, end
    raise ValueError("expected two hours of a day in UTC, such as [6, 18] or [22, 4]")


def _read_period_ms(value: object) -> int:
    try:
        every_ms = parse_duration(_require_text(value))
    except ValueError:
        raise ValueError("expected a duration such as 12h, 1d or 90d") from None
    if every_ms < HOUR_MS:
        raise ValueError("a drill is repeated after an hour at the earliest")
    return every_ms


_Text = Annotated[str, BeforeValidator(_require_text)]


class _Doc(BaseModel):
    model_config = ConfigDict(extra="forbid", strict=True, frozen=True, defer_build=True)


class HsmDoc(_Doc):
    """An HSM in a campaign's file."""

    name: Annotated[_Text, AfterValidator(_check_hsm_name)]
    wave: int = Field(1, ge=1)
    subscription: Annotated[_Text, AfterValidator(_read_subscription)] = ""
    inputs: dict[str, Any] = Field(default_factory=dict)


class CampaignDoc(_Doc):
    """A campaign's file."""

    api_version: Literal["drengine/v1"] = Field(alias="apiVersion")
    kind: Literal["Campaign"]
    name: Annotated[_Text, AfterValidator(_check_campaign_name)]
    runbook: _Text
    run_class: Annotated[RunClass, PlainValidator(_read_class)] = Field(alias="class")
    from_ms: Annotated[int, PlainValidator(_read_start_ms)] = Field(alias="from")
    until_ms: Annotated[int, PlainValidator(_read_end_ms)] = Field(alias="until")
    hours: Annotated[tuple[int, int], PlainValidator(_read_hours)] = (0, 24)
    every_ms: Annotated[int, PlainValidator(_read_period_ms)] = Field(0, alias="every")
    at_once: int = Field(1, ge=1)
    canary: int = Field(1, ge=0)
    stop_after_failures: int = Field(1, ge=1)
    approvers: _Text = ""
    notify: _Text = ""
    inputs: dict[str, Any] = Field(default_factory=dict)
    hsms: list[HsmDoc] = Field(min_length=1, max_length=MOST_HSMS)


def read_document(problems: Problems) -> CampaignDoc | None:
    """Return `problems.tree` as a campaign; None after reporting its problems."""
    value = problems.tree.value
    if not isinstance(value, dict) or value.get("kind") != "Campaign":
        problems.add((), "not a campaign: it has no 'kind: Campaign'", hint=_FORMAT_HINT)
        return None
    doc = read_as(CampaignDoc, problems)
    if doc is None:
        return None
    if doc.from_ms >= doc.until_ms:
        problems.add(("until",), "the campaign ends before it begins")
    _check_distinct(problems, doc.hsms)
    return None if problems else doc


def _check_distinct(problems: Problems, hsms: Sequence[HsmDoc]) -> None:
    """Report entries with the same name, `source_hsm` or `target_hsm`, ignoring case."""
    listed_by: dict[tuple[str, str], str] = {}
    for index, hsm in enumerate(hsms):
        must_be_unique = {
            "name": hsm.name,
            "source_hsm": hsm.inputs.get("source_hsm"),
            "target_hsm": hsm.inputs.get("target_hsm"),
        }
        for key, value in must_be_unique.items():
            identity = (key, str(value).casefold())
            other = listed_by.get(identity)
            if value and other:
                message = f"{quote_text(str(value))} is listed twice: see {other}"
                problems.add(("hsms", index), message)
            listed_by[identity] = quote_text(hsm.name)
