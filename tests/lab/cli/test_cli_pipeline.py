"""The example of docs/reference/automation.md works, and what the commands print fits their schemas."""

import json
import os
import re
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from support import launcher
from support.checked_estate import checked_estate
from support.operator_site import WAITS, Site
from support.schemas import conforming

from drengine.drills.processes import Engine
from drengine.drills.situations import CLIENT_ADDRESS
from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
PAGE = Path(__file__).parents[3] / "docs/reference/automation.md"
SCRIPT = re.search(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]
PHRASE = ("--passphrase", "env:PHRASE")


def printed(site, *words):
    said = site.run(*words, "-o", "json")[1]
    return conforming(words[0], json.JSONDecoder().raw_decode(said[said.index("{\n") :])[0])


def read(name):
    return json.loads(Path(name).read_bytes())


def answer(site, wait, *more, **values):
    site.do(*(values.get(word, word) for word in wait["argv"][1:]), *more)


@pytest.fixture
def environment(lab, tmp_path):
    return commands.env(lab.home) | {
        "DRENGINE_HOME": str(tmp_path / "home"),
        "HSM": lab.status["source_hsm"]["name"],
        "PHRASE": "a long enough passphrase",
        "PATH": launcher.search_path(os.environ["PATH"]),
    }


@pytest.fixture
def site(lab, environment, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(Engine(environment, tmp_path / "engine.log")) as engine:
        yield Site(lab, lab.status, tmp_path, engine)


@pytest.fixture
def job(lab, site, environment, tools):
    """Prepare the runner's folder; return a function that runs the job."""
    tools("jq")
    status, group = lab.status, "rehearsal"
    url = f"https://management.azure.com/subscriptions/{status['subscription']}/resourceGroups"
    lab.call("PUT", f"{url}/{group}?api-version=2021-04-01", {"location": "westeurope"})
    container = "https://{account}.blob.core.windows.net/{container}".format_map(status["storage"])
    inputs = {
        "source_hsm": environment["HSM"],
        "target_hsm": "contoso--hsm-copy",
        "resource_group": group,
        "location": "westeurope",
        "operator_addresses": [CLIENT_ADDRESS],
        "inventory": "inventory.json",
        "sd_file": status["security_domain"]["file"],
        "container_url": container,
        "storage_identity": status["identity"]["id"],
    }
    Path("rehearsal.yaml").write_text(json.dumps(inputs))
    site.do("key", "init", "ada.key", *PHRASE)
    site.do("key", "trust", "trust", "ada", "--public", "ada.pub.pem", "--role", "security-officer")

    unsafe = commands.to_unset(os.environ, environment)
    variables = {name: text for name, text in os.environ.items() if name not in unsafe}

    def start(expected):
        commands.set_clock(lab.home, speed=60)
        done = subprocess.run(
            ["sh", "-c", SCRIPT], env=variables | environment, capture_output=True, check=False
        )
        commands.set_clock(lab.home, speed=1)
        assert done.returncode == expected, (done.stdout[-2000:], done.stderr)
        result = conforming("run", read("result.json"))
        assert printed(site, "status")["waits"] == result["waits"]
        return result

    return start


def test_the_daily_check_and_its_schedule_conform(lab, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with checked_estate(lab.home, lab.status, tmp_path / "estate") as estate:
        assert conforming("check", estate.check())["findings"]
        assert printed(estate.machine, "status")["last_check"]
        assert printed(estate.machine, "check", "--schedule", "cron")["files"]


def test_the_quarterly_drill_waits_for_people_ends_verified_and_starts_anew(site, job):
    [wait] = job(WAITS)["waits"]
    run = conforming("plan", read("planned.json"))["run"]
    assert (wait["kind"], wait["run"], wait["people"]) == ("approval", run, ["ada"])
    site.do(*wait["request_argv"][1:])
    answer(site, wait, *PHRASE, NAME="ada", FILE="ada.key")

    [wait] = job(WAITS)["waits"]
    assert wait["kind"] == "ceremony"
    site.do(*wait["request_argv"][1:])
    domain, certificate = site.status["security_domain"], f"{wait['request_argv'][-1]}/exchange.cer"
    files = ("--sd-file", domain["file"], "--exchange-cert", certificate, "--out", "blob.json")
    keys = ("--key", domain["keys"][0], "--key", domain["keys"][1], "--keys-on-one-machine")
    site.do("ceremony", "combine", *files, *keys)
    answer(site, wait, FILE="blob.json")

    done = job(0)
    assert (done["status"], done["waits"]) == ("finished", [])
    assert printed(site, "verify", f"evidence-{run}")["verdict"] == done["verdict"]
    site.do("evidence", "seal", run, "--key", "ada.key", *PHRASE, "--no-pdf", "--out", "sealed")
    assert "manifest_sha256" in printed(site, "verify", "sealed", "--trust", "trust")
    Path(f"evidence-{run}/facts.json").write_text("{}")
    assert printed(site, "verify", f"evidence-{run}")["exit_code"] == 9

    second = job(WAITS)["run"]
    assert second != run
    ada = ("--as", "ada", "--role", "security-officer", "--key", "ada.key", *PHRASE)
    site.do("reject", second, "approve-copy", *ada, "--reason", "not today", "--yes")
    assert job(4)["rest"] == "failed"
    assert printed(site, "resume", run)["verdict"] == done["verdict"]
