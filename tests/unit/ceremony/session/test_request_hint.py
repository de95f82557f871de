"""`drengine request` names both ways to a blob: keys apart first, then keys in one place."""

import ssl
from types import SimpleNamespace

import pytest

from drengine.common.ids import RunId
from drengine.engine.state.run import RunClass
from drengine.host.home import Home
from drengine.runs.decisions import request

RUN = RunId("r-000000000001")


@pytest.fixture
def waiting(monkeypatch, exchange_key):
    """A run that waits for a restore blob, as `write_request` sees it."""
    inputs = {"sd_file": {"path": "/media/sd.json"}, "target_hsm": "contoso--new"}
    first_record = {"inputs": inputs, "cloud": {"lab": None}}
    root = SimpleNamespace(first_record=first_record, run_class=RunClass("incident"), outputs=dict)
    asked = {"kind": "restore_blob", "ask": "Make the blob", "expects": {"exchange": "x5t"}}
    view = SimpleNamespace(root=root, states={RUN: root}, requests={(RUN, "blob"): asked})
    monkeypatch.setattr(request, "read_run", lambda *_: view)
    monkeypatch.setattr(request, "require_accepted", lambda *_, **__: None)
    monkeypatch.setattr(
        request, "exchange_certificate", lambda *_: ssl.DER_cert_to_PEM_cert(exchange_key.der)
    )


@pytest.mark.usefixtures("waiting")
def test_a_request_names_the_ceremony_and_the_command_for_one_place(tmp_path):
    facts = request.write_request(Home(tmp_path), None, RUN, "blob", tmp_path / "out")
    certificate = tmp_path / "out" / "exchange.cer"
    assert facts["open"] == (
        f"drengine ceremony open --session SESSION --sd-file /media/sd.json "
        f"--exchange-cert {certificate} --target contoso--new --combiner NAME --witness NAME "
        f"--purpose {RUN} --class incident --register REGISTER"
    )
    assert facts["command"].startswith("drengine ceremony combine --sd-file /media/sd.json ")
    assert b"BEGIN CERTIFICATE" in certificate.read_bytes()
