from dataclasses import replace
from html.parser import HTMLParser
from itertools import pairwise
from xml.etree import ElementTree as ET

import pytest
from support import hostile_text, recovery_stories
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore

from drengine.engine.state.records import RecordType as R
from drengine.estate.recovery.outcome import Verdict
from drengine.evidence.facts.collect import collect
from drengine.evidence.facts.types import FindingFacts
from drengine.evidence.report.charts import (
    ChartLine,
    _label_extent,
    _line_with_label_before,
    _separate_labels,
    chart_of,
    text_width,
)
from drengine.evidence.report.render import (
    numbers_of,
    read_numbers,
    render_html,
    render_markdown,
    timeline_svg,
)
from drengine.runbook.types.runbook import RunClass

pytestmark = pytest.mark.expensive


class Page(HTMLParser):
    """Counts elements, attributes and visible text."""

    def __init__(self, text):
        super().__init__()
        self.tags, self.attributes, self.texts = set(), set(), []
        self.feed(text)
        self.close()

    def handle_starttag(self, tag, attrs):
        self.tags.add(tag)
        self.attributes |= {name for name, _ in attrs}

    def handle_data(self, data):
        self.texts.append(data)

    @property
    def text(self):
        return " ".join(" ".join(self.texts).split())


def test_hostile_text_in_every_field_stays_text(troubled_run, collect_facts):
    honest, page = (
        render_html(collect_facts(troubled_run)),
        render_html(hostile_text.poisoned(collect_facts(troubled_run))),
    )
    good, bad = Page(honest), Page(page)
    assert bad.tags <= good.tags
    assert bad.attributes <= good.attributes
    assert "script" not in bad.tags
    assert "<script" not in page
    assert "onerror=alert(1)>" not in page
    assert "49" not in page.split("{{7*7}}")[1][:10]
    assert "\u202e" not in page
    assert "\u0000" not in page
    assert "⟦U+202E⟧" in page


def test_hostile_text_cannot_leave_the_style_element(troubled_run, collect_facts):
    page = render_html(hostile_text.poisoned(collect_facts(troubled_run)))
    assert page.count("</style>") == 1
    assert page.count("<style>") == 1


def test_the_page_is_self_contained_and_has_no_script(troubled_run, collect_facts):
    page = render_html(collect_facts(troubled_run))
    parsed = Page(page)
    assert parsed.tags.isdisjoint({"script", "iframe", "object", "embed", "link", "form", "img"})
    assert not any(name.startswith("on") for name in parsed.attributes)
    assert "src" not in parsed.attributes
    assert "default-src 'none'" in page
    assert "url(http" not in page
    assert page.lstrip().startswith("<!DOCTYPE html>")


def test_the_same_facts_give_the_same_bytes(troubled_run, collect_facts):
    assert render_html(collect_facts(troubled_run)) == render_html(collect_facts(troubled_run))


def test_the_timeline_is_well_formed_alone(troubled_run, collect_facts):
    root = ET.fromstring(timeline_svg(collect_facts(troubled_run)))  # noqa: S314 - our own text
    assert root.tag == "{http://www.w3.org/2000/svg}svg"


@pytest.mark.parametrize(
    ("run_class", "lab", "word", "other"),
    [
        (RunClass.DRILL, True, "DRILL", "INCIDENT"),
        (RunClass.INCIDENT, False, "INCIDENT", "DRILL"),
        (RunClass.TABLETOP, False, "TABLETOP", "INCIDENT"),
    ],
)
def test_class_and_lab_stand_on_the_page_in_words(run_class, lab, word, other):
    store = MemoryStore()
    story = recovery_stories.recover(Story(store, make_plan(run_class, lab=lab)))
    page = render_html(
        collect(story.plan, {row.run: list(store.read(row.run)) for row in store.runs()})
    )
    text = Page(page).text.split("Evidence of run")[0]
    assert word in text
    assert other not in text.split("}")[-1]
    assert ("REAL AZURE" in Page(page).text.split("Criteria")[0].split("}")[-1]) is not lab
    assert (f'class="banner {run_class}"') in page


def test_an_incident_in_a_lab_is_not_called_a_real_loss():
    store = MemoryStore()
    story = recovery_stories.recover(Story(store, make_plan(RunClass.INCIDENT, lab=True)))
    page = render_html(
        collect(story.plan, {row.run: list(store.read(row.run)) for row in store.runs()})
    )
    assert "real loss" not in page
    assert "This happened in a lab, not in Azure." in Page(page).text


@pytest.mark.parametrize("back", [600.0, 780.0, 806.0, 815.0])
def test_the_words_of_close_lines_stand_apart(back):
    words = (
        _line_with_label_before(back, "back", "proved back 21:43"),
        _line_with_label_before(806.0, "target", "RTO target 21:49"),
    )
    placed = _separate_labels(list(words))
    assert [line.x for line in placed] == [back, 806.0]
    first, second = ((line.text_x - len(line.text) * 7.0, line.text_x) for line in placed)
    assert first[1] <= second[0] or second[1] <= first[0]


def test_the_words_of_an_incident_close_to_its_objective_stand_apart():
    lines = [
        ChartLine(350.0, "incident", "incident 08:40", "start", 354.0),
        _line_with_label_before(390.0, "back", "proved back 12:10"),
        _line_with_label_before(400.0, "target", "RTO target 12:40"),
    ]
    spans = sorted(map(_label_extent, _separate_labels(lines)))
    assert all(end <= begin for (_, end), (begin, _) in pairwise(spans))


def test_no_deviation_is_said_plainly(store, collect_facts):
    story = Story(store, make_plan()).create().reads("preflight")
    assert "No guard refused, no step was tried twice" in render_html(collect_facts(story))


def test_an_empty_run_renders(store, collect_facts):
    page = render_html(collect_facts(Story(store, make_plan()).create()))
    assert "Not finished" in page


def test_a_question_that_a_cancelled_run_left_is_not_open_any_more(store, collect_facts):
    story = Story(store, make_plan()).create().ask("approve-create")
    assert "◷ open" in render_html(collect_facts(story))
    page = render_html(collect_facts(story.say(R.RUN_CANCELLED, reason="not needed")))
    assert "left undecided" in page
    assert "◷" not in page


def test_many_children_are_one_row_each(store, collect_facts):
    groups = [{"name": f"g{n:02}", "id": f"/g{n}"} for n in range(12)]
    story = Story(store, make_plan(groups=groups)).create()
    story.begin("repoint").say(R.GUARDS_HELD, "repoint", findings=[]).say(R.FANOUT_BEGUN, "repoint")
    for item in groups:
        story.child("repoint", item)
    drawing = timeline_svg(collect_facts(story))
    assert drawing.count("(child run)") >= 12
    assert "Set the TDE protector" not in drawing


def test_markdown_has_one_row_for_a_child_run_that_went_well_among_many(plain_run, collect_facts):
    found = collect_facts(plain_run)
    top, child, *_ = found.runs
    many = tuple(replace(child, run=f"{top.run}/each/{n}") for n in range(12))
    failed = replace(child, run=f"{top.run}/each/bad", status="stopped")
    text = render_markdown(replace(found, runs=(top, *many, failed)))
    assert text.count(f"| all {len(child.steps)} | succeeded |") == 12
    assert text.count("/each/bad |") == len(child.steps)


def test_numbers_are_read_back_from_the_page(troubled_run, collect_facts):
    found = collect_facts(troubled_run)
    page = render_html(found)
    said = read_numbers(page)
    assert said == numbers_of(found, said["version"])


def test_numbers_that_stand_twice_are_not_believed(troubled_run, collect_facts):
    page = render_html(collect_facts(troubled_run))
    assert read_numbers(page + '<div id="drengine-numbers" data-run="x">') is None
    assert read_numbers("<p>nothing</p>") is None


def test_a_long_title_is_shown_whole_where_there_is_room(plain_run, collect_facts):
    found = collect_facts(plain_run)
    title = "Point the SQL Managed Instances at the new HSM, each"
    chart = chart_of(with_title(found, title))
    assert title in {row.label for row in chart.rows}
    assert all(bar.x >= chart.left for row in chart.rows for bar in row.bars)
    longer = chart_of(with_title(found, title * 3))
    (cut_off,) = [row for row in longer.rows if row.label.startswith("Point the SQL")]
    assert cut_off.label.endswith("…")
    assert text_width(cut_off.label) <= longer.left


def with_title(found, title):
    top = found.runs[0]
    steps = (replace(top.steps[0], title=title), *top.steps[1:])
    return replace(found, runs=(replace(top, steps=steps), *found.runs[1:]))


@pytest.mark.parametrize("minutes", [90, 120, 140, 160])
def test_no_note_runs_through_an_upright_line_where_another_place_is_free(
    plain_run, collect_facts, minutes
):
    found = collect_facts(plain_run)
    rto = replace(found.rto, target_ms=minutes * 60_000)
    chart = chart_of(replace(found, rto=rto))
    lines = [line.x for line in chart.lines]
    assert len(lines) == 2
    through = [row.label for row in chart.rows if any(runs_through(row, x) for x in lines)]
    assert through == []


def runs_through(row, line):
    width = len(row.note) * 6.3
    start = row.note_x if row.note_anchor == "start" else row.note_x - width
    return start < line < start + width


def test_the_page_of_a_tabletop_claims_nothing_that_was_only_talked_through(
    plain_run, collect_facts
):
    found = collect_facts(plain_run)
    top, *children = found.runs
    talked = FindingFacts("after", "tabletop", "info", "nothing was sent", "")
    steps = tuple(replace(step, findings=(talked,), sends=0) for step in top.steps)
    runs = (replace(top, steps=steps), *(replace(child, steps=()) for child in children))
    page = render_html(
        replace(
            found, run_class="tabletop", verdict=Verdict.FINISHED, verdict_reasons=(), runs=runs
        )
    )
    assert "Nothing was sent, recovered or measured" in page
    assert page.count(">talked through</span>") == len(steps)
    assert "succeeded only where reading back showed it" not in page


def test_the_report_says_how_long_old_key_versions_must_stay(plain_run, collect_facts):
    found = collect_facts(plain_run)
    kept = (
        "Keep old key versions, and their rows on the instances, as long as the longest retention"
    )
    for render in (render_html, render_markdown):
        assert kept in render(found)
        assert kept not in render(replace(found, databases=()))
