"""The runbook that `drengine new` writes works as it is, and isn't recorded as a recovery."""

import json
from contextlib import closing

import pytest

from drengine.common.installation import template_folder
from drengine.drills.processes import Engine
from drengine.lab import commands

pytestmark = pytest.mark.slow


def test_a_new_runbook_backs_up_asks_and_tests_the_keys(own_lab, tmp_path):
    log, plan, runbook = tmp_path / "engine.log", tmp_path / "plan.json", tmp_path / "change.yaml"
    text = (template_folder() / "runbook.yaml").read_text().replace("NAME", "change")
    lab = own_lab.status
    container = f"https://{lab['storage']['account']}.blob.core.windows.net/hsm-backups"
    inputs = ("--input", "source_hsm=contoso--hsm", "--input", f"container_url={container}")
    with closing(Engine(commands.env(own_lab.home), log)) as engine:

        def run(*arguments):
            before = log.stat().st_size
            engine.begin(*map(str, arguments))
            return engine.code(100), log.read_bytes()[before:].decode()

        make_plan = ("plan", runbook, "--class", "incident", *inputs, "--out", plan)
        own_hsm_only = text.replace("readiness.backup", "hsm.backup").replace(
            "required", "only_if_old"
        )
        more_inputs = "inputs:\n  target_hsm: {type: hsm_name, default: other}\n"
        more_inputs += "  resource_group: {type: string, default: rg}\n"
        runbook.write_text(own_hsm_only.replace("inputs:\n", more_inputs))
        for refused in (("validate", runbook), make_plan):
            code, said = run(*refused)
            assert (code, "'hsm.backup' works only on" in said) == (3, True), said

        runbook.write_text(text)
        assert run(*make_plan)[0] == 0
        code, said = run("run", plan, "--no-copy")
        assert code == 5, said
        assert (
            run(
                "approve",
                "@latest",
                "approve",
                "--as",
                "ines",
                "--role",
                "hsm-administrator",
                "--yes",
            )[0]
            == 0
        )
        code, said = run("resume", "@latest")
        assert code == 0, said
        status = json.loads(run("status", "@latest", "-o", "json")[1])
    assert status["verdict"] == "finished"
