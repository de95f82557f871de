"""The open alarms of a release are neither repeated nor forgotten after an upgrade."""

import json
import re

import pytest
from replay.promised.alarm_samples import FILE, SILENT, WITH_ALARM, open_job
from replay.promised.program import ROOT
from replay.promised.release import PLACE


def list_versions(state):
    uris = sorted(known["key_uri"] for known in state["known"].values())
    return [uri.rpartition("/")[2] for uri in uris]


def test_there_is_a_sample_of_the_first_release_with_the_alarm():
    assert "b53c7119" in WITH_ALARM


@pytest.mark.slow
@pytest.mark.parametrize("release", WITH_ALARM)
def test_an_open_alarm_is_not_sent_again_and_gets_its_all_clear(release, tmp_path):
    with open_job(ROOT, tmp_path) as job:
        assert job.run() == []
        job.cause_outages()
        # Each lab has a tenant, a subscription and key versions of its own.
        here = f"/subscriptions/{job.story.lab['subscription']}/"
        sample = json.loads((PLACE / release / FILE).read_text())
        present = json.loads(job.state_file.read_text())
        if "stamp" in sample:  # an old state is stale, and its alarms are sent again
            sample["stamp"] = present["stamp"]
        stored = json.dumps(sample)
        scope = "tenant"
        if "tenant" in sample:  # its incidents' keys have the tenant's id
            stored = stored.replace(sample["tenant"], present["tenant"])
            scope = f"tenant-{present['tenant']}"
        for old, new in zip(list_versions(sample), list_versions(present), strict=True):
            stored = stored.replace(old, new)
        job.state_file.write_text(re.sub("/subscriptions/[^/]+/", here, stored))
        assert job.run() == []
        job.story.operator.json("lab", "disaster", "vault-back", "--target", SILENT)
        assert job.run() == ["probe.usable"]
        key = job.hook.events[0]["data"]["incident"]
        assert key == f"drengine-lab-scan-{scope}/vault/{SILENT}/silent-store"
