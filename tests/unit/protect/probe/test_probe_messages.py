"""Which messages a series of probes sends."""

import json
from dataclasses import replace
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.kits import CONFIG, Site, first_content
from support.webhook import SECRET, Hook

from drengine.common.errors import NotAuthorized
from drengine.common.times import MINUTE_MS
from drengine.estate.hsm.production import HsmSuccession, Production
from drengine.host.reporter import SILENT
from drengine.host.sign_in import SignIn
from drengine.kit.options import KitOptions
from drengine.protect.incidents import UNREAD, NoticeKind
from drengine.protect.probe import files, run, with_kit
from drengine.protect.probe.files import load, read_noticed_ms
from drengine.protect.probe.judge import judge_reading
from drengine.protect.probe.result import SILENCE
from drengine.protect.probe.state import ProbeReading, ProbeState, ProbeStatus
from drengine.runs.notify import heartbeat

pytestmark = pytest.mark.expensive

READINGS = {
    ".": {"uses": 1},
    "?": {"failures": ("a key",)},
    "H": {"hsm_loss": "it was deleted"},
    "a": {"lost_keys": {"a": "a was deleted"}},
    "b": {"lost_keys": {"b": "b was deleted"}},
    "B": {"lost_keys": {"b": "b was deleted"}, "failures": ("a",)},
    "~": {"uses": 1, "unread_consumers": ("sql",), "undecided_keys": ("a",)},
    "c": {"uses": 1, "unread_consumers": ("sql",)},
    "A": {"lost_keys": {"a": "a was deleted"}, "unread_consumers": ("sql",)},
    "k": {"failures": ("b",), "read_keys": ("a",)},
    "v": {"lost_keys": {"a/1": "1 is disabled"}},
    "V": {"lost_keys": {"a/1": "1 is deleted", "a/2": "2 is deleted"}},
    "x": {"lost_keys": {"a/1": "1 is disabled"}, "lost_users": {"a/1": ["test"]}},
    "X": {"lost_keys": {"a/1": "1 is disabled"}, "lost_users": {"a/1": ["shop", "test"]}},
    "u": {"unread_consumers": ("sql",), "undecided_keys": ("a/1",)},
    "2": {"lost_keys": {"a": "a was deleted", "b": "b was deleted"}},
}


def judge_all(letters, state=None, first_minute=0):
    """Yield the result of each reading; they are a minute apart."""
    state = state or ProbeState()
    for minute, letter in enumerate(letters, first_minute):
        result = judge_reading(state, ProbeReading("hsm", minute * MINUTE_MS, **READINGS[letter]))
        state = result.state
        yield result


@pytest.mark.parametrize(
    ("readings", "messages"),
    [
        (".??.??.", "       "),
        (".????..???", "   ^ ^   ^"),
        (".HH..H", " ^ ^ ^"),
        (".H????H.", " ^     ^"),
        (".???HH.", "   ^^ ^"),
        (".a?aHa.", " ^  ^ ^"),
        (".a???a.", " ^  ^^^"),
        (".aBab", " ^^ ^"),
        (".a~.", " ^ ^"),
        (".AcAcccc.", " ^^^^ ^ ^"),
        (".HcH", " ^^^"),
        (".vvVVvV.", " ^ ^  ^^"),
        (".xx?XX?XxX", " ^  ^    ^"),
        (".vxX", " ^ ^"),
        (".vuv", " ^  "),
        (".aka", " ^^^"),
        (".ccc?c????c???", "   ^    ^ ^  ^"),
    ],
)
def test_each_change_is_reported_once(readings, messages):
    assert "".join("^" if result.is_news else " " for result in judge_all(readings)) == messages


@pytest.mark.parametrize(
    ("readings", "minutes"),
    [("..??HH", 31), (".aab", 32), ("?H", None), (".aaH", 30), (".aa2", 30), (".cccA", 33)],
)
def test_the_deadline_counts_from_the_last_probe_that_found_the_key_usable(readings, minutes):
    *_, last = judge_all(readings)
    assert last.deadline_ms == (minutes and minutes * MINUTE_MS)


def test_the_deadline_of_a_deleted_hsm_counts_from_its_deletion():
    reading = ProbeReading("hsm", 9 * MINUTE_MS, "it was deleted", deleted_ms=8 * MINUTE_MS)
    result = judge_reading(ProbeState(complete_ms=0), reading)
    assert result.deadline_ms == 38 * MINUTE_MS
    assert "1970-01-01 00:38:00" in "".join(result.details()).replace("T", " ")
    assert result.details()[-1].endswith("drengine recover")


def test_the_message_of_a_deletion_has_one_time_the_minutes_left_and_the_warnings():
    loss = {"is_deleted": True, "deleted_ms": MINUTE_MS, "sql_servers": ("vm",)}
    reading = ProbeReading("hsm", 3 * MINUTE_MS, "hsm was soft-deleted at T", **loss)
    result = judge_reading(ProbeState(), reading)
    deletion, deadline, instances, servers, _ = result.details()
    assert (result.headline, deletion) == ("The HSM was deleted", "hsm was soft-deleted at T.")
    assert "28 minutes after this probe" in deadline
    assert "don't fail over, restart or scale" in instances
    assert "SQL Server on vm" in servers
    without_sql = judge_reading(ProbeState(), replace(reading, may_have_sql=False))
    assert (without_sql.deadline_ms, len(without_sql.details())) == (None, 3)


def test_a_further_loss_or_outage_keeps_the_time_at_which_the_first_was_noticed():
    *_, last = judge_all(".a???H")
    assert last.state.noticed_ms == MINUTE_MS


def test_an_unreadable_hsm_is_reported_an_hour_after_its_loss_and_so_is_its_second_deletion():
    news = [result.is_news for result in judge_all("H" + "?" * 70)]
    assert [minute for minute, is_news in enumerate(news) if is_news] == [0, 60]
    deleted = ProbeReading("hsm", 9, "it was deleted", deleted_ms=1)
    state = judge_reading(ProbeState(), deleted).state
    assert not judge_reading(state, deleted).is_news
    assert judge_reading(state, replace(deleted, deleted_ms=5)).is_news


@pytest.mark.parametrize(
    ("before", "deleted_ms", "lost_ms"),
    [
        (ProbeState(complete_ms=2, is_outage_reported=True), 8, 2),
        (ProbeState(complete_ms=99), None, 9),
        (ProbeState(complete_ms=2, hsm="other"), None, None),
    ],
)
def test_a_loss_is_never_dated_too_late_or_by_another_hsm(before, deleted_ms, lost_ms):
    reading = ProbeReading("hsm", 9, "it was deleted", deleted_ms=deleted_ms)
    assert judge_reading(before, reading).state.lost_ms == lost_ms


@pytest.mark.parametrize(("readings", "sent"), [("H.", ["usable"]), ("H.H", ["unusable"])])
def test_an_unsent_message_that_is_no_longer_true_is_not_sent(estate, readings, sent):
    for letter in readings:
        estate.hook.codes = [503] * 3
        estate.probe(letter)
    estate.hook.codes = []
    estate.probe(readings[-1])
    assert estate.sent() == sent


def test_a_message_lists_only_the_first_failures():
    reading = ProbeReading("hsm", 0, unread_consumers=("sql",) * 44)
    assert judge_reading(ProbeState(), reading).details()[5:] == [
        "Not listed: 39 more failed reads."
    ]


def test_each_probe_says_that_a_message_is_unsent_while_its_secret_is_missing(estate, monkeypatch):
    monkeypatch.delenv("HOOK")
    estate.probe("H")
    warnings = []
    with_kit.warn_of_unsent(estate.home, SimpleNamespace(warning=warnings.append))
    (warning,) = warnings
    assert "Keys in use are unusable" in warning
    assert "HOOK" in warning
    monkeypatch.setattr(with_kit, "warn_of_unsent", lambda *_: warnings.append("again"))
    estate.probe("H")
    assert warnings[1:] == ["again"]


def test_a_state_of_another_release_is_read_and_a_damaged_one_is_not(tmp_path):
    (path := tmp_path / "state.json").write_text('{"reported": ["hsm"], "later": 1}')
    state = load(path, ProbeState)
    assert (state.starts_ms, [*state.log.open]) == ({"hsm": None}, ["hsm/hsm/no-key"])
    path.write_text('{"reported": ["hs')
    assert load(path, ProbeState) is None


@pytest.fixture
def estate(tmp_path, monkeypatch):
    """An estate whose HSMs give the readings in `letters`, by name."""
    hook = Hook()
    monkeypatch.setenv("HOOK", SECRET)
    notify = [{"webhook": f"http://{hook.address}/", "secret": "env:HOOK"}]
    site = Site(
        tmp_path, first_content(config=replace(CONFIG, notify=notify, heartbeat="env:DAILY"))
    )
    options, home = KitOptions(site.write_config()), site.home("job")
    estate = SimpleNamespace(hook=hook, site=site, home=home, letters={})

    async def read_azure(_home, _sign_in, target, _inventory, now_ms, _before):
        letter = estate.letters[target.hsm]
        if letter == "!":
            raise NotAuthorized("not signed in")
        return ProbeReading(target.hsm, now_ms, **READINGS[letter])

    def probe(letter, beat=""):
        estate.letters[CONFIG.hsm_name] = letter
        return run.run_probe(home, options, SignIn("environment"), SILENT, beat).reading

    monkeypatch.setattr(run, "_read_azure", read_azure)
    estate.probe = probe
    estate.sent = lambda: [event["type"].rpartition(".")[2] for event in hook.events]
    yield estate
    hook.server.shutdown()
    hook.server.server_close()


def test_a_message_that_was_not_delivered_is_sent_by_the_next_probe_even_without_the_kit(estate):
    estate.probe(".")
    estate.site.root.rename(estate.site.folder / "away")
    estate.hook.codes = [503]
    noticed_ms = estate.probe("H").at_ms
    assert (estate.hook.tried, estate.sent()) == ([503], [])
    estate.probe("H")
    estate.probe("H")
    assert estate.sent() == ["unusable"]
    assert read_noticed_ms(estate.home, CONFIG.hsm_name) == noticed_ms


def test_a_failed_sign_in_is_an_unknown_result(estate):
    assert {estate.probe("!").status for _ in range(4)} == {ProbeStatus.UNKNOWN}
    assert estate.sent() == ["unknown"]


def test_the_probe_follows_a_recovery_to_another_hsm(estate, monkeypatch):
    estate.probe("H")
    recovery = HsmSuccession(CONFIG.hsm_name, "new-hsm", 0)
    monkeypatch.setattr(with_kit, "read_production", lambda _: Production("new-hsm", (recovery,)))
    estate.letters["new-hsm"] = "."
    assert [estate.probe("H").hsm for _ in range(2)] == ["new-hsm"] * 2
    sent = [(event["subject"], event["data"]["ok"]) for event in estate.hook.events]
    assert sent == [(CONFIG.hsm_name, False), ("new-hsm", True)]
    assert read_noticed_ms(estate.home, CONFIG.hsm_name) is None


@pytest.mark.parametrize("slow_reading", [".", "H"])
def test_a_probe_that_another_one_has_overtaken_sends_nothing(estate, monkeypatch, slow_reading):
    estate.probe(".")

    def judge_after_another_probe(before, reading, unsent=()):
        monkeypatch.setattr(run, "judge_reading", judge_reading)
        estate.probe("H")
        return judge_reading(before, reading, unsent)

    monkeypatch.setattr(run, "judge_reading", judge_after_another_probe)
    estate.probe(slow_reading)
    estate.probe("H")
    assert estate.sent() == ["unusable"]


def list_alerts(estate):
    """Return the type of each event, and the last part of each of its alerts' keys."""
    return [
        (
            event["type"].rpartition(".")[2],
            *(key.rpartition("/")[2] for key in event["data"]["alerts"]),
        )
        for event in estate.hook.events
    ]


def test_a_probe_that_ends_before_it_stores_its_state_pages_no_second_time(estate, monkeypatch):
    estate.probe(".")
    with monkeypatch.context() as patch:
        patch.setattr(run, "save", lambda *_: None)
        estate.probe("H")
    estate.probe("H")
    estate.probe("H")
    assert list_alerts(estate) == [("unusable", "no-key")] * 2


def test_a_state_that_lacks_the_all_clear_swallows_no_later_loss(estate, monkeypatch):
    estate.probe("a")
    with monkeypatch.context() as patch:
        patch.setattr(run, "save", lambda *_: None)
        estate.probe(".")
    for letter in "aa.":
        estate.probe(letter)
    assert estate.sent() == ["unusable", "usable", "unusable", "usable"]


def test_on_a_read_only_disk_the_all_clear_waits_and_each_alarm_is_sent(estate, monkeypatch):
    estate.probe("a")
    with monkeypatch.context() as patch:
        patch.setattr(files.os, "access", lambda path, _: Path(path).name != "probe")
        patch.setattr(run, "stamp_run", lambda _, stamp: stamp)
        patch.setattr(run, "save", lambda *_: None)
        for letter in ".a.":
            estate.probe(letter)
    assert estate.sent() == ["unusable", "unusable"]
    estate.probe(".")
    assert estate.sent()[2:] == ["usable"]


def test_a_worsening_is_a_further_alert_and_the_end_of_a_silence_closes_no_loss(estate):
    for letter in ".a2???2.":
        estate.probe(letter)
    assert list_alerts(estate) == [
        ("unusable", "no-key"),
        ("unusable", "2"),
        ("unknown", "silent-store"),
        ("usable", "silent-store"),
        ("usable", "no-key", "2"),
    ]
    first, *_, last = (event["data"] for event in estate.hook.events)
    assert ("): Act by " in first["title"], first["incident"]) == (True, last["incident"])
    assert last["details"][-1].endswith("drengine actions list")


def test_a_new_cause_of_a_lost_version_is_news():
    state = ProbeState()
    news = []
    for cause in ("key-disabled", "key-disabled", "key-deleted"):
        reading = ProbeReading("hsm", 0, lost_keys={"a/1": "lost"}, key_causes={"a/1": [cause]})
        result = judge_reading(state, reading)
        state, news = result.state, [*news, result.is_news]
    assert news == [True, False, True]


def test_an_hsm_whose_responses_flap_sends_three_messages_until_it_is_quiet():
    news = [result.is_news for result in judge_all("???." * 20 + "." * 40)]
    assert [minute for minute, is_news in enumerate(news) if is_news] == [2, 3, 6, 109]


def test_no_four_readings_swallow_a_loss_or_close_it_early_or_leave_an_alert_open():
    for letters in product(".?Ha2c", repeat=4):
        paged, lost = set(), set()
        for result in judge_all("." + "".join(letters) + "."):
            reading, before = result.reading, {*paged}
            for notice in result.notices:
                alerts = {(notice.name, number) for number in notice.alerts}
                is_end = result.describe(notice)[0] == "usable"
                paged = paged - alerts if is_end else paged | alerts
            assert paged - before or reading.losses.keys() <= lost, letters
            if reading.hsm_loss:
                lost |= reading.losses.keys()
            elif not reading.failures:
                lost = {*reading.losses}
            assert bool(lost) == any(name.endswith("no-key") for name, _ in paged), letters
        assert not paged, letters


def test_the_heartbeat_needs_a_reading_a_saved_state_and_a_url_of_its_own(estate, monkeypatch):
    beats = []
    monkeypatch.setattr(heartbeat, "send_heartbeat", lambda _, ref: beats.append(ref))
    for name, path in {"DAILY": "daily", "SAME": "daily", "OWN": "own"}.items():
        monkeypatch.setenv(name, f"http://127.0.0.1/{path}")

    def has_beat(letter, reference="env:OWN"):
        beats.clear()
        estate.probe(letter, reference)
        return beats == [reference]

    assert [has_beat(letter) for letter in "..a?"] == [True, True, True, False]
    assert [has_beat(".", ref) for ref in ("env:DAILY", "env:SAME", "")] == [False] * 3
    assert not beats

    def fail(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(run, "save", fail)
    assert (has_beat("H"), estate.sent()[-1]) == (False, "unusable")


def test_a_routine_probe_does_not_open_the_kit(estate, monkeypatch):
    estate.probe(".")
    monkeypatch.delattr(with_kit, "open_briefly")
    monkeypatch.setattr(run, "_KIT_EVERY_MS", 2**62)
    assert estate.probe(".").status is ProbeStatus.USABLE


@pytest.mark.parametrize(("letter", "text"), [("V", "2 is deleted"), ("H", "it was deleted")])
def test_a_loss_during_an_old_one_comes_first_and_has_its_own_deadline(letter, text):
    *_, last = judge_all("." + "v" * 100 + letter)
    assert (last.is_news, last.deadline_ms) == (True, 130 * MINUTE_MS)
    assert text in last.details()[0]
    new, old = (line for line in last.details() if "deadline" in line)
    assert "02:10:00" in new
    assert "00:30:00" in old


def test_a_state_that_names_only_the_key_repeats_nothing_and_hides_no_later_version(tmp_path):
    (path := tmp_path / "state.json").write_text('{"reported": ["hsm/a"], "lost_ms": 7}')
    results = [*judge_all("?uvvV", load(path, ProbeState), first_minute=1)]
    assert [result.is_news for result in results] == [False, False, False, False, True]
    assert results[-1].state.starts_ms == {"hsm/a/1": 7, "hsm/a/2": 4 * MINUTE_MS}


@pytest.mark.parametrize(
    ("flags", "incident"),
    [
        ({"is_unknown_reported": True}, UNREAD),
        ({"is_unknown_reported": True, "is_outage_reported": True}, f"hsm/hsm/{SILENCE}"),
    ],
)
def test_an_alarm_that_a_state_has_only_as_a_flag_gets_its_all_clear(tmp_path, flags, incident):
    (path := tmp_path / "state.json").write_text(json.dumps({"hsm": "hsm", **flags}))
    (result,) = judge_all(".", load(path, ProbeState))
    assert [(notice.name, notice.kind) for notice in result.notices] == [
        (incident, NoticeKind.ENDED)
    ]
