"""A whole ceremony, each role a process of its own."""

import json

import pytest
from support import domain_writer


@pytest.mark.slow
def test_two_of_three_custodians_make_a_blob_and_keys_never_meet(
    open_ceremony, domain, exchange_key
):
    made = open_ceremony.combine(*open_ceremony.shares(1, 3), "-o", "json")
    assert made.returncode == 0, made.stderr
    report = json.loads(made.stdout)
    blob = (open_ceremony.folder / "blob.json").read_bytes()
    assert domain_writer.open_blob(blob, exchange_key) == domain.parts
    assert report["form"] == "contribute"
    assert report["custodians"] == [domain.people[0].x5t, domain.people[2].x5t]
    assert "existed in the memory of process" in report["sentence"]
    assert open_ceremony.running.wait(60) == 0
    assert open_ceremony.entries()[-1]["kind"] == "closed"
