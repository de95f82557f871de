"""A region's failover or failback that 0.6.0 began goes on, and a bundle that it sealed verifies."""

import json
from pathlib import Path

import pytest
from replay.promised.program import ROOT
from replay.promised.release import released_code, why_not
from replay.promised.story import PASSPHRASE, SOURCE, WAITING, Story, open_story
from support.lab_speed import fast_once_resumed

RELEASE = "44705ecc"
FAILOVER, FAILBACK = "mhsm-region-failover", "mhsm-failback"
ESTATE = """\
purge_protection: true
second_region: "{second_region}"
keys:
  - {{name: tde, kty: RSA-HSM, size: 2048, versions: 1}}
standalone: []
groups:
  - name: fog
    primary: {{name: mi-a, location: westeurope, databases: [sales], key: tde}}
    secondary_name: mi-b
    secondary_location: northeurope
"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(400),
    pytest.mark.skipif(bool(why_not(RELEASE)), reason=why_not(RELEASE)),
    pytest.mark.parametrize("runbook", [FAILOVER, FAILBACK]),
]


def lab_options(runbook: str, folder: Path) -> tuple[object, ...]:
    estate = folder / "estate.yaml"
    estate.write_text(ESTATE.format(second_region="northeurope" if runbook == FAILOVER else ""))
    return "--speed", 150, "--estate", estate


def begin(story: Story, runbook: str) -> None:
    """Cause the runbook's situation, start it, and approve its first gates without resuming."""
    say, lab, folder = story.operator, story.lab, story.folder
    inventory, domain = folder / "inventory.json", lab["security_domain"]["file"]
    container = f"https://{lab['storage']['account']}.blob.core.windows.net/hsm-backups"
    inputs = {"target_hsm": SOURCE, "resource_group": lab["resource_group"], "soak": "0s"}
    inputs |= {"source_hsm": SOURCE, "inventory": str(inventory)}
    if runbook == FAILBACK:
        inputs["source_hsm"] = say.json("lab", "disaster", "recovered-elsewhere")["target"]
        inputs |= {"location": "westeurope", "sd_file": domain, "container_url": container}
        inputs["storage_identity"] = lab["identity"]["id"]
    say.json("inventory", "--hsm", inputs["source_hsm"], "--sd-file", domain, "--out", inventory)
    if runbook == FAILOVER:
        inputs["region"] = say.json("lab", "disaster", "region-lost")["target"]
    (folder / "inputs.json").write_text(json.dumps(inputs))
    say.json("plan", runbook, "--class", "incident", "--inputs", folder / "inputs.json")
    story.run = say.json("run", "plan.json", "--no-copy", code=WAITING)["run"]
    say.json("lab", "clock", "--speed", 1)  # or the approvals would be too old
    approve_all(story)


def approve_all(story: Story) -> None:
    for run, step, _, (role, *_) in story.waiting():
        for person in ("ines", "ivan") if step == "approve-data-loss" else ("ines",):
            words = ("--as", person, "--role", role, "--yes", "--valid", "7d")
            story.operator.json("approve", run, step, *words)


def finish(story: Story) -> list[str]:
    """Drive the run to its end; return the gates that asked on the way."""
    asked: list[str] = []
    while story.operator.result("resume", story.run)[1] == WAITING:
        gates = [step for _, step, _, _ in story.waiting()]
        assert gates
        assert set(gates).isdisjoint(asked)
        asked += gates
        approve_all(story)
    assert story.operator.json("status", story.run)["status"] == "finished"
    return asked


def test_a_waiting_run_goes_on_with_the_approvals_that_it_has(runbook, tmp_path):
    with (
        released_code(RELEASE) as root,
        open_story(root, tmp_path, *lab_options(runbook, tmp_path)) as old,
    ):
        begin(old, runbook)
    with open_story(ROOT, tmp_path, "--speed", 1) as new:
        new.run = old.run
        later_gates = ["approve-restore", "approve-repoint", "approve-failover"]
        with fast_once_resumed(tmp_path / "lab", new.home, new.run, 150):
            assert finish(new) == (later_gates if runbook == FAILBACK else [])
        assert new.count_effects(["sql.group.failover"]) == {"sql.group.failover": 1}


def test_a_sealed_bundle_verifies_as_before(runbook, tmp_path):
    bundle = tmp_path / "bundle"
    key = ("--key", tmp_path / "engine.key", "--passphrase", "env:PASSPHRASE", "--no-pdf")
    with (
        released_code(RELEASE) as root,
        open_story(root, tmp_path, *lab_options(runbook, tmp_path)) as old,
    ):
        old.enter("engine", "--sealer")
        begin(old, runbook)
        old.operator.json("lab", "clock", "--speed", 150)
        finish(old)
        old.operator.json("evidence", "seal", old.run, "--out", bundle, *key, env=PASSPHRASE)
        before, code = old.operator.result("verify", bundle, "--trust", old.trust)
    with open_story(ROOT, tmp_path) as new:
        now, code_now = new.operator.result("verify", bundle, "--trust", new.trust)
    assert (code_now, code) == (0, 0)
    assert (now["verdict"], now["problems"]) == (before["verdict"], [])
