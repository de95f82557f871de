"""Notifications: real servers on this machine take them, refuse them, or say nothing."""

import base64
import email
import email.policy
import hmac
import json
import re
import socket
import time
from dataclasses import replace
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from support.notices import NoticesTo
from support.webhook import SECRET, Hook

from drengine.common.canonical_json import canonical
from drengine.common.errors import InputError, StoreFailed
from drengine.engine.journal.copies import JournalCopy
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import WORK_LEFT
from drengine.host.home import Home
from drengine.host.notifications import send
from drengine.host.notifications.addresses import read_addresses, store_addresses
from drengine.host.reporter import SILENT
from drengine.host.secrets import SecretResolver
from drengine.lab.tls import TrustAnchor
from drengine.runbook.types.plan import CloudIdentity, Plan, PlanPart
from drengine.runbook.types.runbook import RunClass
from drengine.runs.drive import drive
from drengine.runs.drive.copy_journals import copying
from drengine.runs.notify import notifier as notifier_module
from drengine.runs.notify import outbox
from drengine.runs.notify.message import news_of
from drengine.runs.notify.notifier import notify_in_background
from drengine.runs.status import brief
from drengine.runs.status.result import RunResult
from drengine.runs.status.undelivered import unreached_notifications
from drengine.runs.status.view import read_run

pytestmark = pytest.mark.expensive

MESSAGE = {"title": "DRILL r-1: x", "text": "Who: Jürgen …\n", "event": {"id": "a" * 32}}
BEGUN = (R.STEP_BEGUN, {"step": "declare", "generation": 0, "attempt": 1})


@pytest.fixture
def hook():
    made = []

    def begin(*codes):
        made.append(Hook(*codes))
        return made[-1]

    yield begin
    for each in made:
        each.goes_on.set()
        each.server.shutdown()
        each.server.server_close()


class Post:
    """A mail server on loopback; `refuses` has its answers for people, each given once."""

    def __init__(self, **more):
        self.mails, self.refuses, self.answer, self.session = [], {}, "250 OK", None
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.server = Controller(
            self, "127.0.0.1", self.port, server_hostname="localhost", ready_timeout=60, **more
        )

    async def handle_RCPT(self, _server, _session, envelope, person, _):  # noqa: N802 - aiosmtpd's name
        if answers := self.refuses.get(person):
            return answers.pop(0)
        envelope.rcpt_tos.append(person)
        return "250 OK"

    async def handle_DATA(self, _server, session, envelope):  # noqa: N802 - aiosmtpd's name
        self.mails.append(envelope)
        self.session = session
        return self.answer

    def address(self, *people):
        to = [*people] or ["ada@example.org"]
        return {"mail": to, "from": "dr@example.org", "server": f"localhost:{self.port}"}

    def entry(self, *people):
        return json.dumps([self.address(*people)])

    @property
    def reached(self):
        return [mail.rcpt_tos for mail in self.mails]


@pytest.fixture
def post():
    made = []

    def begin(**more):
        made.append(Post(**more))
        made[-1].server.start()
        return made[-1]

    yield begin
    for each in made:
        each.server.stop()


@pytest.fixture(autouse=True)
def any_speed(monkeypatch):
    """Pause briefly, and give a slow machine all the time that it needs."""
    monkeypatch.setattr(notifier_module, "_BATCH_SECONDS", 0.01)
    monkeypatch.setattr(notifier_module, "_REOPEN_SECONDS", 0.01)
    monkeypatch.setattr(outbox, "_FIRST_PAUSE_MS", 10)
    monkeypatch.setattr(notifier_module, "_CLOSE_SECONDS", 90.0)
    monkeypatch.setattr(notifier_module, "_RECORDING_SECONDS", 20.0)
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    monkeypatch.setenv("HOOK_SECRET", SECRET)


@pytest.fixture
def one_try(monkeypatch):
    monkeypatch.setattr(outbox, "_FIRST_PAUSE_MS", 300_000)
    monkeypatch.setattr(outbox, "_LONGEST_PAUSE_MS", 300_000)


@pytest.fixture
def told(tmp_path):
    """Notify of a run as a process that drives it would; return what it warned of."""

    def tell(story, entries="", *, soon=False, has_kit=False, meanwhile=lambda _: None, **more):
        file = None
        if entries:
            file = tmp_path / "to.yaml"
            file.write_text(entries)
        secret, warned = SecretResolver({"HOOK_SECRET": SECRET, **more}), []
        with notify_in_background(
            Home.from_environment(),
            story.store,
            story.run,
            file,
            secret,
            NoticesTo(warned.append),
            lambda: soon,
            has_kit=has_kit,
        ) as it:
            meanwhile(it)
        return warned

    return tell


def records(story):
    names = [name for name in story.store.documents(story.run) if name.startswith("notification-")]
    return [story.store.get_document(story.run, name) for name in names]


def wake(story, notifier):
    """Hand the notifier the last record, as the driver does."""
    *_, last = story.store.read(story.run)
    notifier.follow(read_run(story.store, story.run).root, last)


def messages(story):
    return list(news_of(story.store, read_run(story.store, story.run)).messages())


def test_a_webhook_is_a_cloud_event_that_its_receiver_can_check(story, told, hook):
    run, to = story().asks(roles=["approver"]), hook()
    assert told(run, to.entry) == []
    [(headers, body)] = to.taken
    manual = (Path(__file__).parents[2] / "docs/reference/automation.md").read_text()
    example = {"base64": base64, "hmac": hmac, "time": time}
    exec(re.findall(r"```python\n(.*?)```", manual, re.DOTALL)[0], example)  # noqa: S102 - our manual
    assert example["is_genuine"](headers, body, SECRET)
    event = json.loads(body)
    assert (event["specversion"], event["type"]) == ("1.0", "drengine.run.needed")
    assert event["data"]["title"].startswith(f"LAB-DRILL {run.run} (contoso-hsm2): Decision")
    assert event["data"]["points"][0]["who"] == "approver"


def test_the_next_process_sends_only_what_is_new(story, told, hook):
    run, to = story().asks(), hook()
    told(run, to.entry)
    told(run)
    assert len(to.taken) == 1
    run.tell((R.RUN_CANCELLED, {"reason": "enough"}))
    told(run)
    assert [event["type"] for event in to.events] == ["drengine.run.needed", "drengine.run.ended"]


def test_the_copy_has_the_receipt_of_the_last_call(story, told, hook, tmp_path):
    run, folder = story().asks().tell((R.RUN_WAITING, {"for": []})), tmp_path / "copy"
    folder.mkdir()
    with copying(JournalCopy(run.store, folder), folder, SILENT, lambda: False) as copier:
        copier.follow([*run.store.read(run.run)][-1])
        told(run, hook().entry, meanwhile=lambda n: n.after_delivery.append(copier.copy_documents))
    assert len([*folder.rglob("*notification-*")]) == 1


def test_a_resumed_run_tells_nothing_of_how_it_rested_before(story, told, hook):
    run, to = story().asks(), hook()
    body = {"step": "declare", "request_seq": 1}
    run.store.put_signal(Signal("s1", run.run, "approve", "approver:ada", body, 0))
    run.tell((R.RUN_WAITING, {"for": ["declare: 0 of 1 approvals"]}))
    told(run, to.entry, meanwhile=lambda _: run.tell((R.RUN_OPENED, {})))
    assert to.events == []


def test_a_server_that_fails_once_is_tried_again(story, told, hook):
    run, to = story().asks(), hook(500)
    assert "answered 500" in told(run, to.entry)[0]
    assert (to.tried, [each["sent"] for each in records(run)]) == ([500, 200], [True])


@pytest.mark.usefixtures("one_try")
def test_what_no_one_took_is_recorded_and_sent_by_the_next_process(story, told, hook):
    run, to = story().asks(), hook(*[503] * 50)
    assert "drengine notifications --send" in told(run, to.entry)[-1]
    assert [one.attempts for one in unreached_notifications(run.store)] == [1]
    to.codes.clear()
    told(run)
    assert (len(to.taken), records(run)[-1]["sent"]) == (1, True)


def test_a_server_that_says_nothing_does_not_hold_up_the_end_of_a_command(story, told, hook):
    run, silent = story().asks(), hook(0, 0, 0)
    told(run, silent.entry, soon=True)
    assert [one.state for one in run.store.outbox.entries() if one.address] == ["due"]


def test_a_silent_address_keeps_no_other_from_being_told(story, told, hook):
    run, silent, good = story().asks(), hook(0, 0, 0), hook()

    def meanwhile(notifier):
        wake(run, notifier)
        assert good.has_one.wait(60)

    warned = told(run, silent.entry + good.entry, soon=True, meanwhile=meanwhile)
    assert (len(good.taken), silent.taken) == (1, [])
    assert "timed out" not in warned[0]  # it was not given up before the other one was begun


def test_a_store_that_fails_once_is_opened_again_without_a_new_record(story, hook):
    run, to, errors = story().asks(), hook(), [StoreFailed("the database did not answer")] * 2

    def open_store():
        if errors:
            raise errors.pop()
        return run.store.open_again()

    address = {"webhook": f"http://{to.address}/", "secret": "env:HOOK_SECRET"}
    store_addresses(run.store, run.run, [address])
    sender = outbox.OutboxSender(Home.from_environment(), SILENT, run.run)
    notifier = notifier_module.Notifier(
        open_store, sender, SILENT, lambda store: outbox.watch(store, run.run, has_kit=False)
    )
    wake(run, notifier)
    assert to.has_one.wait(60)
    notifier.close()


def test_the_cancel_of_a_resting_run_is_told_with_its_reason(story, told, hook, command):
    run, to = story().asks(), hook()
    told(run, to.entry)
    assert command("cancel", run.run, "--reason", "the <b>old</b> one is back").code == 0
    data = to.events[-1]["data"]
    assert (data["verdict"], data["ok"]) == ("cancelled", False)
    assert data["details"][0].endswith(": the <b>old</b> one is back")


def test_the_resume_of_an_ended_run_tells_its_end_once(story, hook, command, tmp_path):
    run, to = story().tell((R.RUN_CANCELLED, {"reason": "enough"})), hook()
    (tmp_path / "to.yaml").write_text(to.entry)
    command("resume", run.run, "--notify", tmp_path / "to.yaml")
    command("resume", run.run)
    assert [event["type"] for event in to.events] == ["drengine.run.ended"]


@pytest.mark.parametrize(
    ("run_class", "lab", "word"),
    [
        ("incident", False, "INCIDENT"),
        ("tabletop", False, "TABLETOP"),
        ("drill", False, "DRILL"),
        ("incident", True, "LAB-INCIDENT"),
    ],
)
def test_the_first_word_is_the_class(story, run_class, lab, word):
    [message] = messages(story(run_class=run_class, lab=lab).asks())
    assert (message.title.split()[0], message.text.split()[0]) == (word, word)


def test_a_run_that_did_not_recover_is_not_told_as_a_success(story, monkeypatch):
    ended = RunResult(
        10, "not recovered", reasons=("files-1 still has the old key",), headline="not recovered"
    )
    monkeypatch.setattr(brief, "result_from_evidence", lambda *_: ended)
    found = (R.PROBE_PRESENT, {"step": "declare", "outputs": {WORK_LEFT: ["start dc-1"]}})
    run = story().tell(BEGUN, found, (R.STEP_SUCCEEDED, {"step": "declare"}), (R.RUN_FINISHED, {}))
    [message] = messages(run)
    assert message.title.endswith("The run has ended: not recovered.")
    assert "files-1 still has the old key\nManual tasks:\n○ start dc-1" in message.text
    assert message.event["data"]["ok"] is False


def test_a_refused_refresh_says_why_and_what_to_do(story):
    reason = "refused at approve-refresh: a person must look: 3 key versions vanished"
    [message] = messages(story().tell((R.RUN_CANCELLED, {"reason": reason})))
    assert message.title.endswith("(contoso-hsm2): The run has ended: refused.")
    assert reason in message.text
    assert "without --standing" in message.text


def test_who_is_needed_learns_of_the_deadline_and_of_the_page(story):
    run = story(inputs={"incident_at": "2026-12-01T10:00:00Z", "autoheal_window": 1_800_000})
    summary = {"foreach": {}, "key_path": [{"step": "restore", "expected_ms": 1, "times": 1}]}
    groups = [{"members": [{"name": "sqlmi-a", "databases": []}]}]
    part = PlanPart("own", "", "", {}, discovery={"groups": groups})
    cloud = CloudIdentity("AzureCloud", "t", "s", "p", lab=True)
    plan = Plan(RunClass.DRILL, "2026-12-01T09:58:00.000Z", "0", cloud, part, summary)
    run.store.put_document(run.run, "plan", plan.to_json())
    run.store.put_document(run.run, "approvers", {"addresses": ["https://dr.example.org"]})
    [message] = messages(run.asks())
    heal, still, page, _ = message.event["data"]["details"]
    assert "of sqlmi-a may not auto-heal unless their key is back by 2026-12-01T10:30:00Z" in heal
    assert "do not fail over" in still
    assert f"passkey, decide at https://dr.example.org/runs/{run.run}" in page
    assert heal in message.text


def test_commands_begin_as_they_must_be_typed_in_a_lab(story, monkeypatch):
    monkeypatch.setenv("DRENGINE_PREFIX", "drengine lab exec --")
    data = messages(story().asks())[0].event["data"]
    assert data["next"][0].startswith("drengine lab exec -- ")
    assert data["points"][0]["command"].startswith("drengine lab exec -- ")


def test_a_turn_of_a_worker_that_merely_ends_tells_no_one(story):
    passing = {"code": "DR-A001", "message": "Azure is busy", "patience_ms": 900_000}
    run = story().tell(BEGUN, (R.STEP_FAILED, {"step": "declare", "error": passing}))
    left = (R.RUN_WAITING, {"why": "interrupted", "for": [], "until": 1})
    assert messages(run.tell(left)) == []
    [message] = messages(run.tell((R.RUN_OPENED, {})).asks("restore").tell(left))
    assert "Decision needed" in message.title


def test_a_run_that_rests_for_a_secret_calls_the_operator(story):
    [message] = messages(story().tell((R.RUN_WAITING, {"for": ["env:SAS is not set"]})))
    assert message.title.endswith("env:SAS is not set")


def test_a_mail_has_what_people_typed_as_text(story, told, post):
    to, error = post(), {"code": "DR-S001", "message": "no\r\nBcc: eve@example.org\x1b[2J <b>ü</b>"}
    run = story().tell(BEGUN, (R.STEP_FAILED, {"step": "declare", "error": error}))
    assert told(run, to.entry()) == []
    assert to.reached == [["ada@example.org"]]
    assert to.mails[0].content.isascii()
    mail = email.message_from_bytes(to.mails[0].content, policy=email.policy.default)
    assert mail["Bcc"] is None
    assert "\x1b" not in mail.get_content()
    assert "<b>ü</b>" in mail.get_content()


def test_an_unknown_recipient_gives_the_others_no_second_copy(story, told, post):
    run, to = story().asks(), post()
    to.refuses["left@example.org"] = ["550 5.1.1 unknown"] * 9
    warned = told(run, to.entry("ada@example.org", "left@example.org"))
    assert warned == [
        "⚠ Not notified: mail left@example.org: the server answered 550 5.1.1 unknown"
    ]
    assert [(each["to"], each["sent"]) for each in records(run)] == [
        ("mail ada@example.org", True),
        ("mail left@example.org", False),
    ]
    told(run)
    assert to.reached == [["ada@example.org"]]


def test_a_recipient_who_is_put_off_is_tried_again_alone(story, told, post):
    to = post()
    to.refuses["bo@example.org"] = ["451 try later"]
    told(story().asks(), to.entry("ada@example.org", "bo@example.org"))
    assert to.reached == [["ada@example.org"], ["bo@example.org"]]


def test_a_mail_server_is_greeted_with_a_domain_and_its_refusal_is_told(post, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "laptop")
    to = post()
    to.answer = "550 5.7.30 Basic authentication is not supported"
    assert send.send(to.address(), MESSAGE).why == f"the server answered {to.answer}"
    assert to.session.host_name == "example.org"


@pytest.mark.filterwarnings("ignore:Session.login_data")
@pytest.mark.parametrize("tls", ["tls_context", "ssl_context"], ids=["STARTTLS", "port 465"])
def test_a_password_goes_only_through_tls_to_a_trusted_server(post, monkeypatch, tmp_path, tls):
    anchor, logins = TrustAnchor(tmp_path), []

    def sign_in(_server, _session, _envelope, _mechanism, given):
        logins.append(tuple(given))
        return AuthResult(success=True)

    starts = tls == "tls_context"
    to = post(
        **{tls: anchor.context_for("localhost")}, authenticator=sign_in, auth_require_tls=starts
    )
    monkeypatch.setattr(send, "is_loopback", lambda _: False)
    monkeypatch.setattr(send, "_SMTP_TLS", 465 if starts else to.port)
    address = {**to.address(), "user": "dr", "password": "open sesame"}
    assert "CERTIFICATE_VERIFY_FAILED" in send.send(address, MESSAGE).why
    monkeypatch.setenv("SSL_CERT_FILE", str(anchor.ca_file))
    assert send.send(address, MESSAGE).why == ""
    assert (logins, len(to.mails)) == ([(b"dr", b"open sesame")], 1)


def test_a_mail_server_elsewhere_that_has_no_tls_gets_nothing(post, monkeypatch):
    to = post()
    monkeypatch.setattr(send, "is_loopback", lambda _: False)
    assert "STARTTLS" in send.send(to.address(), MESSAGE).why
    assert to.mails == []


def test_chat_services_are_reached_through_apprise_at_their_whole_address(story, told, hook):
    run, to = story().asks(), hook()
    assert told(run, "- apprise: env:CHAT\n", CHAT=f"json://{to.address}/?sv=1&sig=abc") == []
    assert to.events[0]["title"].startswith("LAB-DRILL ")
    assert records(run)[0]["to"] == "apprise env:CHAT"


def test_typed_text_makes_no_link_and_no_mention_in_a_chat(story, told, hook):
    to, typed = hook(), "[Approve](https://x.example) <!channel> @everyone"
    run = story().tell((R.RUN_WAITING, {"for": [typed]}))
    told(run, "- apprise: env:CHAT\n", CHAT=f"json://{to.address}/")
    [event] = to.events
    assert not {*"[]<>@"} & {*event["title"], *event["message"]}
    assert "everyone\n\nWho: operator" in event["message"]


def test_a_signature_is_that_of_the_example_of_standard_webhooks():
    secret, body = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", b'{"test": 2432232314}'
    found = send.signature(secret, "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", body)
    assert found == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
    assert send.webhook_key(SECRET.rstrip("=")) == bytes(range(32))


@pytest.mark.parametrize(
    ("entry", "secret", "why"),
    [
        ("{webhook: 'http://localhost/', secret: 'env:A'}", "ab" * 32, "must be whsec_"),
        ("{webhook: 'http://localhost/', secret: 'env:A'}", "whsec_c2hvcnQ=", "at least 24 bytes"),
        ("{webhook: 'env:A', secret: 'env:HOOK_SECRET'}", "http://localhost/a b", "has a blank"),
        ("{mail: [a@b], from: a@b, server: localhost, user: a, password: 'env:A'}", "ää", "ASCII"),
        ("{apprise: 'env:A'}", "unheard-of://localhost", "does not know"),
    ],
)
def test_an_unfit_secret_is_a_warning_at_the_start_and_not_shown(story, told, entry, secret, why):
    [warned] = told(story(), f"- {entry}", A=secret)
    assert why in warned
    assert secret not in warned


def test_two_webhooks_of_one_host_are_named_by_it_and_kept_apart(story, told, hook):
    run, to = story().asks(), hook()
    told(run, to.entry)
    told(run, to.entry + to.entry.replace("/hook", "/other"))
    assert [each["to"] for each in records(run)] == [f"webhook {to.address}"] * 2


@pytest.mark.parametrize(
    ("entries", "why"),
    [
        ("{}", "must be a list of 1 to 20"),
        ("- slack: x", "must have one of the members webhook, mail, apprise"),
        ("- webhook: https://h.example/x", "lacks secret"),
        ("- webhook: http://h.example/x\n  secret: env:A", "must begin with https://"),
        ("- webhook: https://h.example/x?sig=1\n  secret: env:A", "may hold a secret"),
        ("- webhook: https://h.example/x\n  secret: hunter2", "never the secret"),
        ("- mail: ada\n  from: a@b\n  server: h", "must list mail addresses"),
        ("- mail: [a@b]\n  from: a@b\n  server: h:x", "not HOST:PORT"),
        ("- mail: [a@b]\n  from: a@b\n  server: smtp://h:587", "'smtp://h:587', which is not HOST"),
        ("- mail: [a@b]\n  from: a@b\n  server: h 587", "'h 587', which is not HOST:PORT"),
        ("- mail: [a@b]\n  from: a@b\n  server: h:99999", "not HOST:PORT"),
        ("- mail: [“a@b”]\n  from: a@b\n  server: h", "'“a@b”', which is no mail address"),
        ("- mail: [a@b]\n  from: ''\n  server: h", "'from' '', which is no mail address"),
        ("- webhook: https://[hook/x\n  secret: env:A", "no HOST or HOST:PORT"),
        ("- webhook: https://[host]/x\n  secret: env:A", "no HOST or HOST:PORT"),
        ("- webhook: https://h.example:44x3/x\n  secret: env:A", "no HOST or HOST:PORT"),
        ("- webhook: https://h.example/a b\n  secret: env:A", "has a blank"),
        ("- webhook: https://h.example/T01/k3J9xQ7mZp2LwV8n\n  secret: env:A", "may hold a secret"),
        ("- apprise: env:A\n  colour: red", "unknown member 'colour'"),
        ("- apprise: env:A\n- apprise: env:A", "is listed twice"),
    ],
)
def test_a_wrong_file_is_refused_before_anything_is_sent(tmp_path, entries, why):
    file = tmp_path / "to.yaml"
    file.write_text(entries)
    with pytest.raises(InputError, match=why):
        read_addresses(file)


def test_run_notifies_the_addresses_of_its_option(story, hook, command, tmp_path, monkeypatch):
    def asks(work):
        work.close()
        story(Plan.from_json(other.store.get_document(other.run, "plan")).run_id).asks()

    monkeypatch.setattr(drive, "run_in_loop", asks)  # in the place of Azure
    monkeypatch.setattr(drive, "check_lab", lambda *_, **__: None)
    other, to = story().plans(), hook()
    (tmp_path / "plan.json").write_bytes(canonical(other.store.get_document(other.run, "plan")))
    (tmp_path / "to.yaml").write_text(to.entry)
    ended = command("run", tmp_path / "plan.json", "--notify", tmp_path / "to.yaml")
    assert [event["type"] for event in to.events] == ["drengine.run.needed"], ended.err


def test_with_a_kit_an_approver_needs_no_id_and_no_other_machine(story):
    run = story().asks()
    [message] = news_of(run.store, read_run(run.store, run.run), has_kit=True).messages()
    assert message.event["data"]["next"] == ["drengine approve"]


def test_custodians_are_called_once_at_the_start_and_again_for_the_certificate(story, told, hook):
    run, to = with_ceremony(story), hook()
    told(run, to.entry, has_kit=True)
    told(run)
    assert len(to.events) == 1
    asked = {"step": "restore-blob", "kind": "restore_blob", "ask": "?", "expects": {}}
    told(run.tell((R.DELIVERY_REQUESTED, asked)), has_kit=True)
    sent = [(event["type"], event["data"]["next"]) for event in to.events]
    assert sent == [("drengine.run.needed", ["drengine ceremony"])] * 2


def test_no_custodian_is_called_for_a_ceremony_that_is_skipped(story):
    run = with_ceremony(story).tell((R.STEP_SKIPPED, {"step": "restore-blob", "reason": "when"}))
    assert messages(run) == []


def with_ceremony(story):
    deliveries = [{"step": "restore-blob", "kind": "restore_blob"}]
    other = story().plans()
    plan = Plan.from_json(other.store.get_document(other.run, "plan"))
    plan = replace(plan, summary={"deliveries": deliveries, "foreach": {}})
    run = story(plan.run_id, steps=("restore-blob",))
    run.store.put_document(run.run, "plan", plan.to_json())
    return run
