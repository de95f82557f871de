"""Without `init`, one command leads from a purged HSM to its recovery, also after Ctrl-C."""

import json
import re
from pathlib import Path

import pytest
from support.without_kit import GATE, Recover, usual_answers

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]


@pytest.fixture
def lab(start_lab):
    instances = (InstanceSpec("mi", "westeurope", ("sales",), "tde"),)
    estate = EstateSpec(keys=(KeySpec("tde"),), groups=(), standalone=instances)
    yield from start_lab(estate=estate, speed=1, settings={"autoheal_window": 86_400})


def count_effects(lab, effect):
    effects = [call["effect"] for call in commands.log(lab.home)]
    return effects[effects.index("lab.disaster.hsm-purged") :].count(effect)


def test_the_domain_file_and_two_keys_are_enough_even_after_a_wrong_file(lab, tmp_path):
    domain = lab.status["security_domain"]
    folder = tmp_path / "safe"
    folder.mkdir()
    wrong_domain = json.loads(Path(domain["file"]).read_bytes())
    share = wrong_domain["SharedKeys"]["enc_shares"][0]
    header, wrapped_key, rest = share["enc_key"].split(".", 2)
    share |= {"x5t_256": "A" * 43, "enc_key": f"{header}.AAAAAAAA{wrapped_key[8:]}.{rest}"}
    (folder / "domain.json").write_text(json.dumps(wrong_domain))
    commands.set_clock(lab.home, advance_seconds=7200)
    commands.disaster(lab.home, "hsm-purged")
    env = commands.env(lab.home) | {
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "DRENGINE_HOME": str(tmp_path / "home"),
    }
    answers = usual_answers(domain["keys"][:2])
    until_the_keys = {prompt: answer for prompt, answer in answers.items() if "Key" not in prompt}
    until_the_keys[GATE] = ["y", "approve"]

    with Recover(env, folder, until_the_keys, "--input", "soak=0s") as first:
        first.expect("skip the test: ")
        assert GATE not in first.said
        first.type("")
        first.expect("Type one of: approve")
        first.expect("skip the test: ")
        first.type(domain["keys"][0])
        first.expect("✗(?s:.*)skip the test: ")
        while not count_effects(lab, "hsm.create"):
            assert first.keep_reading()
        assert first.press_ctrl_c() == 130, first.said
    assert re.findall("Next: (.*)", first.said) == ["drengine recover --input soak=0s"]
    gate = first.said.partition("Approval 1 of 3")[2]
    assert "no earlier record of this HSM" in gate
    assert "Terraform" not in gate, "the gate doesn't repeat the operator's reminders"

    answers["Type continue or cancel"] = "cancel"
    right_file = ("--input", f"sd_file={domain['file']}")
    with Recover(env, folder, answers | {"Start option": "n"}, *right_file) as too_early:
        too_early.finish()
    assert "Continue the rebuild on contoso--hsm, which is being created" in too_early.said
    (folder / "plan.json").unlink()  # a plan that isn't started is saved
    commands.set_clock(lab.home, advance_seconds=1500, speed=120)
    with Recover(env, folder, answers, "--input", "soak=0s", *right_file) as second:
        # The machine's load decides whether the objectives are met at this speed.
        assert second.finish() in (0, 10), second.said

    run = re.findall(r"(r-\w+)\s+approve-adoption", second.said)[0]
    effects = ("hsm.create", "hsm.domain.upload", "sql.protector.set")
    assert [count_effects(lab, effect) for effect in effects] == [1, 1, 0]
    assert second.said.count("Key file") == 2, "a tested key isn't asked for again"
    assert "Does your team have a kit" not in too_early.said
    assert "1 of 1 consumer has its key" in second.said
    assert second.said.count("Restore this backup into") == 1, second.said
    assert "transcript is missing" not in second.said
    assert second.said.splitlines()[-1].startswith("Next: drengine init --hsm contoso--hsm ")
    assert " --container-url https://" in second.said.splitlines()[-1]
    assert [path.name for path in folder.iterdir()] == ["domain.json"]
    report = Path(re.findall(r"(\S+/report\.html)", second.said)[0])
    assert "no decision is signed" in report.read_text("utf-8")
    facts = {path.parent.name: path for path in report.parent.rglob("facts.json")}
    assert len(facts) == 3, "the cancelled run, the recovery, and its follow-up run"
    gates = json.loads(facts[run].read_bytes())["gates"]
    assert not any(decision["signer"] for gate in gates for decision in gate["decisions"])
