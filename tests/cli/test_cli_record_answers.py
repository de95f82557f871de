"""`--record-answers` and `lab compare`: what is written, what is found, and that no run ends by it."""

import errno
import json
import multiprocessing
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from drengine.azure.request_log import Flight
from drengine.cli.terminal import Terminal
from drengine.host.home import Home
from drengine.host.record_answers import FORMAT, MESSAGES_FILE, recording

HSM = "https://contoso-hsm.managedhsm.azure.net"
GROUP = "https://management.azure.com/subscriptions/s/resourceGroups/g/providers"
CREATE = f"{GROUP}/Microsoft.KeyVault/managedHSMs/contoso-hsm"
POLL = f"{GROUP}/Microsoft.KeyVault/locations/westus/managedHsmOperationResults/7"


def flight(
    method: str = "GET",
    url: str = f"{HSM}/keys",
    status: int = 200,
    body: Any = None,
    headers: Mapping[str, str] | None = None,
) -> Flight:
    content = b"" if body is None else json.dumps(body).encode()
    return Flight(method, url, changes=False, status=status, headers=headers or {}, body=content)


def record(folder: Path, *flights: Flight) -> Path:
    with recording(Home.from_environment(), folder, Terminal(Home.from_environment())) as listener:
        assert listener is not None
        for each in flights:
            listener(each, 0.25)
    return folder


def lines(folder: Path) -> list[dict[str, Any]]:
    files = sorted(folder.iterdir())
    return [json.loads(line) for file in files for line in file.read_text().splitlines()]


def test_each_command_adds_a_file_in_which_names_are_the_same(home: Path, tmp_path: Path) -> None:
    folder = tmp_path / "new" / "answers"
    record(folder, flight())
    record(folder, flight(), flight())
    first, *answers = [line for line in lines(folder) if line.get("format") != FORMAT]
    assert len(list(folder.iterdir())) == 2
    assert len(answers) == 2
    assert {each["url"] for each in answers} == {first["url"]}
    assert first["took_ms"] == 250
    key = (home / "pseudonyms.key").read_bytes()
    assert all(key not in file.read_bytes() for file in folder.iterdir())


@pytest.mark.usefixtures("home")
@pytest.mark.parametrize("is_requested", [False, True])
def test_error_messages_are_saved_only_on_request_in_a_file_that_the_user_is_told_to_read(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], is_requested: bool
) -> None:
    message = "ada@contoso.com can't read https://a/b?sig=Zq7Zq7Zq7"
    refusal = flight(status=403, body={"error": {"code": "Forbidden", "message": message}})
    folder, home = tmp_path / "answers", Home.from_environment()
    with recording(home, folder, Terminal(home), with_messages=is_requested) as listener:
        listener(refusal, 0.1)
        listener(refusal, 0.1)
    texts = {file.name: file.read_text() for file in folder.iterdir()}
    names = {name: text.count("ada@") for name, text in texts.items() if "ada@" in text}
    assert names == ({MESSAGES_FILE: 1} if is_requested else {})
    assert "Zq7" not in "".join(texts.values())
    assert (MESSAGES_FILE in capsys.readouterr().err.replace("\n", "")) == is_requested


@pytest.mark.filterwarnings("ignore:.*fork")
def test_child_processes_of_a_worker_each_record(home: Path, tmp_path: Path) -> None:
    del home
    folder = tmp_path / "answers"
    with recording(Home.from_environment(), folder) as listener:
        for _ in range(2):
            child = multiprocessing.get_context("fork").Process(target=listener, args=(flight(), 1))
            child.start()
            child.join()
    assert [line["status"] for line in lines(folder) if "status" in line] == [200, 200]


def test_a_folder_that_cannot_be_written_is_reported_once_and_ends_nothing(
    home: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    del home
    (tmp_path / "file").write_text("")
    record(tmp_path / "file", flight(), flight())
    told = capsys.readouterr().err
    assert told.count("File exists. The command continues without it.") == 1


@pytest.mark.parametrize("short", [False, True])
def test_a_full_disk_is_reported_once_and_ends_nothing(
    home: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    short: bool,
) -> None:
    del home
    write = os.write

    def full(descriptor: int, data: bytes) -> int:
        if short:
            return write(descriptor, data[:10])
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with recording(
        Home.from_environment(), tmp_path / "answers", Terminal(Home.from_environment())
    ) as listener:
        assert listener is not None
        listener(flight(), 0.1)
        monkeypatch.setattr(os, "write", full)
        listener(flight(), 0.1)
        monkeypatch.undo()
        listener(flight(), 0.1)
    assert capsys.readouterr().err.count("The command continues without it.") == 1


def test_an_answer_that_cannot_be_cleaned_is_kept_without_its_content(
    home: Path, tmp_path: Path
) -> None:
    del home
    deep = Flight("GET", HSM, changes=False, status=200, body=b"[" * 100_000 + b"]" * 100_000)
    folder = record(tmp_path / "answers", deep, Flight("GET", "https://[", changes=False))
    _, of_deep, of_odd = lines(folder)
    assert (of_deep["body"], of_odd["url"]) == ("<neither JSON nor XML>", "<text>")


def test_the_same_answers_show_no_difference(command: Callable[..., Any], tmp_path: Path) -> None:
    one = record(tmp_path / "one", flight(body={"value": [{"kid": f"{HSM}/keys/a"}]}))
    other = record(tmp_path / "other", flight(body={"value": [{"kid": f"{HSM}/keys/b"}, {}]}))
    ended = command("lab", "compare", one, "--with", other)
    assert ended.code == 0
    assert ended.out == "No difference in the answers to 1 kind of request.\n"


def test_each_difference_is_listed_the_weightiest_first(
    command: Callable[..., Any], tmp_path: Path
) -> None:
    body = {"sku": {"name": "x"}, "type": "Managed", "enabled": True, "regions": []}
    theirs = record(
        tmp_path / "azure",
        flight("PUT", CREATE, 409),
        flight(body=body, headers={"retry-after": "10"}),
        flight("DELETE", CREATE, 202),
    )
    other = {"sku": {}, "type": "managed", "enabled": "True", "regions": [{"name": "x"}], "id": "1"}
    ours = record(tmp_path / "lab", flight("PUT", CREATE, 202), flight(body=other))
    found = command("lab", "compare", theirs, "--with", ours, "-o", "json").document
    assert [
        (each["kind"], each["where"], each["recorded"], each["lab"])
        for each in found["differences"]
    ] == [
        ("status", "", "409", "202"),
        ("type", "enabled", "boolean", "text"),
        ("missing member", "sku.name", "present", "absent"),
        ("header", "retry-after", "present", "absent"),
        ("additional member", "id", "absent", "present"),
        ("letter case", "type", "Managed", "managed"),
    ]
    (request,) = found["not_compared"]
    assert request.startswith("DELETE management.azure.com/subscriptions/{}/resourceGroups/{}/")


def test_what_people_named_is_no_difference_but_a_member_of_unknown_name_is(
    command: Callable[..., Any], tmp_path: Path
) -> None:
    theirs = record(tmp_path / "azure", flight(body={"tags": {"owner": "x"}, "zorkLevel": 1}))
    ours = record(tmp_path / "lab", flight(body={"tags": {}}))
    (only,) = command("lab", "compare", theirs, "--with", ours, "-o", "json").document[
        "differences"
    ]
    assert (only["kind"], only["where"]) == ("missing member", "(unknown)")


def test_the_answers_of_another_cloud_are_compared_too(
    command: Callable[..., Any], tmp_path: Path
) -> None:
    urls = (
        "https://management.usgovcloudapi.net/subscriptions/s/locations",
        "https://contoso-hsm.managedhsm.usgovcloudapi.net/keys",
        "https://contoso.blob.core.usgovcloudapi.net/hsm",
    )
    public = (
        "https://management.azure.com/subscriptions/s/locations",
        f"{HSM}/keys",
        "https://contoso.blob.core.windows.net/hsm",
    )
    theirs = record(tmp_path / "azure", *(flight(url=url) for url in urls))
    ours = record(tmp_path / "lab", *(flight(url=url) for url in public))
    found = command("lab", "compare", theirs, "--with", ours, "-o", "json").document
    assert (found["compared"], found["not_compared"]) == (3, [])


def test_what_the_lab_answers_only_at_times_is_no_difference(
    command: Callable[..., Any], tmp_path: Path
) -> None:
    theirs = record(tmp_path / "azure", flight(body={"status": "Online"}))
    lost = flight(body={"status": "Inaccessible", "lostSince": 1}, headers={"retry-after": "10"})
    ours = record(tmp_path / "lab", flight(body={"status": "Online"}), lost)
    assert command("lab", "compare", theirs, "--with", ours).out.startswith("No difference")
    assert command("lab", "compare", ours, "--with", theirs).out.startswith(
        "missing member: lostSince"
    )


def test_an_operation_that_failed_in_one_of_them_only_is_no_difference(
    command: Callable[..., Any], tmp_path: Path
) -> None:
    well, failed = (
        flight(body={"status": "Succeeded"}),
        {"status": "Failed", "error": {"code": "x"}},
    )
    theirs = record(tmp_path / "azure", well, flight(body=failed))
    ours = record(tmp_path / "lab", well)
    for one, other in ((theirs, ours), (ours, theirs)):
        assert command("lab", "compare", one, "--with", other).out.startswith("No difference")


def test_an_operation_that_takes_much_longer_is_a_difference(
    command: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 0

    class Clock:
        def now_ms(self) -> int:
            return now

    monkeypatch.setattr(Home, "clock", lambda _: Clock())
    for name, minutes in (("azure", 20), ("lab", 6)):
        now = 0
        with recording(Home.from_environment(), tmp_path / name) as listener:
            assert listener is not None
            listener(flight("PUT", CREATE, 202, headers={"location": f"{POLL}?t=1"}), 0)
            now = (minutes - 1) * 60_000
            listener(flight(url=f"{POLL}?t=2", status=202), 0)
            now = minutes * 60_000
            listener(flight(url=f"{POLL}?t=3"), 0)
    found = command("lab", "compare", tmp_path / "azure", "--with", tmp_path / "lab", "-o", "json")
    (only,) = found.document["differences"]
    assert (only["kind"], only["recorded"], only["lab"]) == (
        "duration",
        "1140 to 1200 s",
        "300 to 360 s",
    )


def test_a_recording_whose_command_was_killed_is_read_to_its_last_whole_line(
    command: Callable[..., Any], tmp_path: Path
) -> None:
    folder = record(tmp_path / "answers", flight(), flight(url=f"{HSM}/settings"))
    (file,) = folder.iterdir()
    file.write_bytes(file.read_bytes()[:-5])
    ended = command("lab", "compare", folder, "--with", folder)
    assert ended.out == "No difference in the answers to 1 kind of request.\n"


@pytest.mark.parametrize(
    ("name", "saved"),
    [
        ("x.answers.jsonl", lambda text: text.encode("utf-16")),
        ("x.answers.jsonl", lambda text: text.replace("\n", "\r\n\r\n").encode()),
        ("x.answers.jsonl.txt", lambda text: text.rstrip("\n").encode("utf-8-sig")),
    ],
)
def test_a_recording_is_read_as_windows_and_trackers_save_it(
    command: Callable[..., Any], tmp_path: Path, name: str, saved: Callable[[str], bytes]
) -> None:
    folder = record(tmp_path / "answers", flight(), flight(url=f"{HSM}/settings"))
    (file,) = folder.iterdir()
    (tmp_path / "sent").mkdir()
    (tmp_path / "sent" / name).write_bytes(saved(file.read_text()))
    ended = command("lab", "compare", tmp_path / "sent", "--with", folder)
    assert ended.out == "No difference in the answers to 2 kinds of requests.\n"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "no JSON\n",
        "[]\n",
        '{"format":"drengine/answers/v2"}\n',
        f'{{"format":"{FORMAT}"}}\n{{"url":1}}\n',
        f'{{"format":"{FORMAT}"}}\n' + "[" * 100_000 + "\n",
    ],
)
def test_a_file_that_is_no_recording_is_refused(
    command: Callable[..., Any], tmp_path: Path, text: str
) -> None:
    (tmp_path / "x.answers.jsonl").write_text(text)
    ended = command("lab", "compare", tmp_path, "--with", tmp_path)
    assert ended.code == 3
    assert "x.answers.jsonl: it is not a file of drengine/answers/v1" in ended.err


def test_a_folder_without_recordings_is_refused(
    command: Callable[..., Any], tmp_path: Path
) -> None:
    ended = command("lab", "compare", tmp_path)
    assert ended.code == 3
    assert "there are no recorded answers" in ended.err


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ({}, "drill"),
        ({"command": "init"}, "drill"),
        ({"command": {"name": "recover", "flags": ["--hsm"], "has_kit": False}}, "drill"),
        (
            {"command": {"name": "recover", "flags": ["--what-if"], "has_kit": False}},
            "WHAT_IF WHAT_IF_WITH_DOMAIN",
        ),
        (
            {"command": {"name": "recover", "flags": ["--what-if"], "has_kit": True}},
            "WHAT_IF_WITH_KIT",
        ),
        ({"command": {"name": "check", "flags": [], "has_kit": True}}, "CHECK"),
    ],
)
def test_the_lab_repeats_the_command_that_a_recording_names_or_else_holds_a_drill(
    command: Callable[..., Any],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    header: dict[str, Any],
    expected: str,
) -> None:
    played = []

    def repeat(wanted: list[Any], _folder: Path, answers: Path, *_: Any) -> None:
        played.extend(kind.name for kind in wanted)
        record(answers, flight())

    def hold_drill(_evidence: Path, answers: Path, *_: Any) -> None:
        played.append("drill")
        record(answers, flight())

    monkeypatch.setattr("drengine.drills.repeat_commands.repeat_in_lab", repeat)
    monkeypatch.setattr("drengine.cli.lab.compare._record_drill", hold_drill)
    (tmp_path / "old.answers.jsonl").write_text(json.dumps({"format": FORMAT, **header}) + "\n")
    assert command("lab", "compare", tmp_path).code == 0
    assert played == expected.split()


def test_what_a_blob_is_called_and_what_it_holds_are_no_difference(
    command: Callable[..., Any], tmp_path: Path
) -> None:
    kit = "https://contosodr.blob.core.windows.net/kit"
    theirs = record(tmp_path / "azure", flight(url=f"{kit}/a/b/c.json", body={"keys": []}))
    ours = record(tmp_path / "lab", flight(url=f"{kit}/d.json", body={"version": 1}))
    found = command("lab", "compare", theirs, "--with", ours, "-o", "json").document
    assert (found["differences"], found["not_compared"], found["compared"]) == ([], [], 1)


@pytest.mark.parametrize(
    ("refusal", "is_for_role"),
    [
        ({"headers": {"x-ms-error-code": "AuthorizationPermissionMismatch"}}, True),
        ({"body": {"error": {"code": "AuthorizationFailed"}}}, True),
        ({"body": {"error": {"code": "AccessDenied"}}}, True),
        ({"headers": {"x-ms-error-code": "AuthorizationFailure"}}, False),  # a firewall
    ],
)
def test_a_refusal_for_a_missing_role_is_listed_apart_on_either_side(
    command: Callable[..., Any], tmp_path: Path, refusal: dict[str, Any], is_for_role: bool
) -> None:
    refused = record(tmp_path / "refused", flight(status=403, **refusal))
    allowed = record(tmp_path / "allowed", flight())
    for recorded, lab in ((refused, allowed), (allowed, refused)):
        found = command("lab", "compare", recorded, "--with", lab, "-o", "json").document
        counts = len(found["missing_roles"]), len(found["differences"])
        assert counts == ((1, 0) if is_for_role else (0, 1))
    printed = command("lab", "compare", refused, "--with", allowed).out
    assert ("different roles:\n  recorded: 403; the lab: 200" in printed) is is_for_role
