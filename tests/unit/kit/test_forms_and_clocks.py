"""A message counts in any form that keeps what is signed, and a wrong clock is named."""

import json
import re
from pathlib import Path

import pytest
from support.kits import Site, public_key, signer
from support.notices import NoticesTo

from drengine.common.times import HOUR_MS, SKEW_MS
from drengine.kit.format.call import CeremonyCall, KitCall
from drengine.kit.format.members import JoinRequest
from drengine.kit.join import submit
from drengine.kit.manage_people import pending_join_requests
from drengine.kit.messages import is_call_damaged, open_calls, queue_call
from drengine.kit.storage import Folder

pytestmark = pytest.mark.expensive

RUN = "r-000000000001"
CALL = KitCall(RUN, "incident", "Recover", (), (CeremonyCall(RUN, "blob", "hsm", ""),))
FORMS = {
    "CRLF": lambda data: data.replace(b"\n", b"\r\n"),
    "BOM": lambda data: b"\xef\xbb\xbf" + data,
    "UTF-16": lambda data: data.decode().encode("utf-16"),
    "indented": lambda data: json.dumps(json.loads(data), indent=4).encode(),
}
in_every_form = pytest.mark.parametrize("saved_again", FORMS.values(), ids=FORMS)


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@in_every_form
def test_a_join_request_that_was_submitted_in_one_form_is_accepted_in_another(site, saved_again):
    with site.open() as kit:
        request = JoinRequest("ada", public_key("ada"), kit.home.clock().now_ms())
        data = request.sign(signer("ada"))
        assert submit(kit, saved_again(data)) == submit(kit, data)
        assert [request.name for request in pending_join_requests(kit)] == ["ada"]


@in_every_form
def test_a_call_that_a_sync_tool_saved_again_is_neither_damaged_nor_changed(site, saved_again):
    with site.open() as kit, site.open("ines", words=site.words) as approvers_kit:
        queue_call(kit, CALL, signer("olga"))
        kit.flush()
        (file,) = site.root.glob("calls/*/*")
        data = file.read_bytes()
        file.write_bytes(saved_again(data))
        assert not is_call_damaged(kit, RUN)
        assert open_calls(approvers_kit) == [CALL]
        kit.put_file(file.relative_to(site.root).as_posix(), data)
        assert (kit.flush(), kit.skipped) == (True, {})


def test_another_value_or_another_form_of_an_object_is_a_change(tmp_path):
    folder = Folder(tmp_path)
    folder.create("message.json", b'{"sig":1}')
    folder.create("objects/digest", b"{}\n")
    assert not folder.create("message.json", b'{"sig":true}')
    assert not folder.create("objects/digest", b"{}\r\n")


@pytest.mark.parametrize("hours", [1, 2, 30])
def test_an_operator_whose_clock_is_fast_doesn_t_hide_her_request(site, hours):
    with site.open() as kit, site.open("ines", words=site.words) as approvers_kit:
        ahead_ms = kit.home.clock().now_ms() + hours * HOUR_MS + SKEW_MS
        kit.put_record(f"calls/{RUN}", CALL.to_json(), signer("olga"), after_ms=ahead_ms)
        kit.flush()
        assert open_calls(approvers_kit) == [CALL]
        queue_call(
            kit, KitCall(RUN, "incident", "Recover"), signer("olga")
        )  # her clock is corrected
        kit.flush()
        assert open_calls(approvers_kit) == []


def test_results_from_the_future_name_the_clock_once_and_don_t_get_the_kit_refused(site):
    with site.open() as kit:
        notices = []
        kit.reporter = NoticesTo(notices.append)
        ahead_ms = kit.home.clock().now_ms() + 3 * HOUR_MS + 30_000
        for number in range(105):
            kit.put_record("checks", {}, signer("job"), after_ms=ahead_ms + number)
        kit.flush()
        assert (list(kit.records("checks", by_job=True)), kit.problem) == ([], None)
        (notice,) = notices
        assert re.search("the clock of the daily job is at least (3h|2h59m) ahead", notice)


def test_the_standalone_verifier_tolerates_the_same_difference():
    source = (Path(__file__).parents[3] / "templates/verify.py").read_text()
    assert f"\nSKEW_MS = {SKEW_MS:_} " in source
