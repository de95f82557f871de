"""What the real apprise sends to pagers and chats. Every request is redirected to loopback."""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from types import SimpleNamespace
from urllib.parse import unquote, urlsplit

import pytest
import requests

from drengine.host.notifications import send as sender
from drengine.host.notifications.addresses import address_problem, with_secrets
from drengine.host.notifications.send import send
from drengine.host.secrets import SecretResolver

# One of apprise's plugins imports a deprecated module.
pytestmark = [pytest.mark.expensive, pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")]

PAGERDUTY, SPLUNK = "pagerduty://routing@s3cretkey", "splunk://routing@s3cretkey"
UNCLOSABLE = ["opsgenie://s3cretkey", "jira://s3cretkey"]
COMMAND = "Run: drengine recover --vault kv"


def message(kind, ok, *alerts):
    data = {"ok": ok, "alerts": alerts} if alerts else {"ok": ok}
    event = {"type": f"drengine.{kind}", "id": "event-id", "data": data}
    return {"title": "Title", "text": f"Title\n\n{'a long line ' * 100}\n{COMMAND}", "event": event}


ALARM = message("probe.unusable", False, "kv")
WORSE = message("probe.unusable", False, "kv/2")
ALL_CLEAR = message("probe.usable", True, "kv", "kv/2")
REQUEST, TEST = message("run.needed", None), message("check.test", True)
ROUTINE = message("run.ended", True)
IN_INCIDENT = message("run.needed", None)
IN_INCIDENT["event"]["data"]["class"] = "incident"


@pytest.fixture
def receiver(monkeypatch):
    seen = SimpleNamespace(bodies=[], requests=[], status=200)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            seen.requests.append(f"{self.command} {self.path} {body}".replace(COMMAND, ""))
            seen.bodies += [json.loads(body)] if body.startswith("{") else []
            self.send_response(seen.status)
            self.end_headers()
            self.wfile.write(b'{"requestId": "1"}')

        do_DELETE = do_POST  # noqa: N815 - the library's name

    with HTTPServer(("127.0.0.1", 0), Handler) as http:
        seen.host = f"127.0.0.1:{http.server_port}"
        request = requests.Session.request

        def to_loopback(session, method, url, **options):
            session.trust_env = False
            return request(session, method, f"http://{seen.host}{urlsplit(url).path}", **options)

        monkeypatch.setattr(requests.Session, "request", to_loopback)
        Thread(target=http.serve_forever, args=(0.01,), daemon=True).start()
        yield seen
        http.shutdown()


def send_all(url, *messages):
    return [send({"apprise": url}, each).why for each in messages]


@pytest.mark.parametrize("options", ["", "?action=trigger&dedup=mine"])
def test_pagerduty_opens_an_incident_for_each_alarm_and_the_all_clear_closes_all(receiver, options):
    assert send_all(PAGERDUTY + options, ALARM, WORSE, ALL_CLEAR) == ["", "", ""]
    assert [(body["event_action"], body["dedup_key"]) for body in receiver.bodies] == [
        ("trigger", "kv"),
        ("trigger", "kv/2"),
        ("resolve", "kv"),
        ("resolve", "kv/2"),
    ]
    payload = receiver.bodies[0]["payload"]
    assert (payload["summary"], payload["severity"]) == ("Title", "critical")
    assert payload["custom_details"]["message"].endswith(COMMAND)


def test_splunk_opens_an_incident_for_each_alarm_and_the_all_clear_closes_all(receiver):
    assert send_all(SPLUNK, ALARM, WORSE, ALL_CLEAR) == ["", "", ""]
    assert [(body["message_type"], body["entity_id"]) for body in receiver.bodies] == [
        ("CRITICAL", "kv"),
        ("CRITICAL", "kv/2"),
        ("RECOVERY", "kv"),
        ("RECOVERY", "kv/2"),
    ]
    assert receiver.bodies[0]["state_message"].endswith(COMMAND)


@pytest.mark.parametrize(
    ("url", "closes"),
    [
        ("firehydrant://s3cretkey", "closed"),
        ("goalert://localhost/00000000-0000-4000-8000-000000000000", "close"),
        ("ilert://s3cretkey", "resolve"),
        ("incidentio://source/s3cretkey", "resolved"),
        ("opsimate://s3cretkey@localhost", "resolved"),
        ("pagertree://int_s3cretkey", "resolve"),
        ("signl4://s3cretkey", "resolved"),
        ("squadcast://s3cretkey", "resolve"),
        ("teampager://1234567890/tpwh_s3cretkey", "resolved"),
    ],
)
def test_other_pagers_with_a_key_open_and_close_the_same_alerts(receiver, url, closes):
    assert send_all(url, ALARM, WORSE, ALL_CLEAR) == ["", "", ""]
    requests_sent = [unquote(text).lower() for text in receiver.requests]
    assert ["kv/2" in text for text in requests_sent] == [False, True, False, True]
    assert all("kv" in text for text in requests_sent)
    assert [closes in text for text in requests_sent] == [False, False, True, True]


@pytest.mark.parametrize("url", [PAGERDUTY, SPLUNK, *UNCLOSABLE])
def test_a_pager_gets_requests_and_tests_but_no_routine_message(receiver, url):
    assert send_all(url, REQUEST, TEST) == ["", ""]
    is_warning = ["warning" in json.dumps(body).lower() for body in receiver.bodies]
    assert is_warning == [True, False]
    result = send({"apprise": url}, ROUTINE)
    assert (bool(result.why), result.is_withheld, len(receiver.bodies)) == (True, True, 2)


def test_a_test_message_pages_as_an_alarm_does_and_so_does_an_incidents_request(receiver):
    send_all(SPLUNK, TEST, IN_INCIDENT)
    send_all(PAGERDUTY, TEST, IN_INCIDENT)
    test, request, *in_pagerduty = receiver.bodies
    assert (test["message_type"], request["message_type"]) == ("CRITICAL", "CRITICAL")
    assert [body["payload"]["severity"] for body in in_pagerduty] == ["critical", "critical"]


@pytest.mark.parametrize("url", UNCLOSABLE)
def test_a_pager_whose_incident_cannot_be_closed_says_so_and_gets_no_key(receiver, url):
    assert "by hand" in send({"apprise": url}, TEST).note
    assert send_all(url, ALARM) == [""]
    result = send({"apprise": url}, ALL_CLEAR)
    assert ("by hand" in result.why, result.is_final, len(receiver.bodies)) == (True, True, 2)
    assert "alias" not in receiver.bodies[1]


def test_each_pager_is_a_class_of_apprise_and_each_service_with_a_key_is_a_pager():
    from apprise.plugins import N_MGR

    plugins = {plugin.__name__.removeprefix("Notify"): plugin for plugin in N_MGR.plugins()}
    with_key = {name for name, plugin in plugins.items() if "dedup" in plugin.template_args}
    assert with_key <= {*sender._PAGERS} <= plugins.keys()


def test_a_chat_gets_each_message_once_with_its_type(receiver):
    send_all(f"json://{receiver.host}/", ALARM, ALL_CLEAR, REQUEST, TEST, ROUTINE)
    types = [body["type"] for body in receiver.bodies]
    assert types == ["failure", "success", "warning", "warning", "info"]


@pytest.mark.parametrize(
    "url", [PAGERDUTY, SPLUNK, *UNCLOSABLE, "slack://T1/B2/s3cretkey", "json://localhost/s3cretkey"]
)
def test_a_failed_delivery_shows_the_status_and_not_the_address(receiver, url):
    receiver.status = 404
    assert send_all(url, ALARM) == ["the server answered 404"]


def test_the_advice_for_a_plain_webhook_works(receiver):
    (why,) = send_all(f"http://{receiver.host}/hook", TEST)
    assert "json:// in place of http://" in why
    assert (send_all(f"json://{receiver.host}/hook", TEST), len(receiver.bodies)) == ([""], 1)


@pytest.mark.parametrize("pasted", [" {} ", '"{}"', "'{}'\n", ' "{}"\t'])
def test_blanks_and_quotes_around_a_url_are_ignored(monkeypatch, pasted):
    url = "https://hooks.example.org/drengine"
    monkeypatch.setenv("URL", pasted.format(url))
    monkeypatch.setenv("SECRET", "whsec_" + "A" * 44)
    assert with_secrets({"apprise": "env:URL"}, SecretResolver()) == {"apprise": url}
    for webhook in ("env:URL", pasted.format(url).strip("\n\t")):
        address = {"webhook": webhook, "secret": "env:SECRET"}
        assert address_problem(address) == ""
        assert with_secrets(address, SecretResolver())["webhook"] == url
