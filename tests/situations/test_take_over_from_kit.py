"""A rebuild survives the loss of its operators' machines, with nothing but the kit."""

import json
import re
import shutil
from contextlib import ExitStack, closing
from dataclasses import replace
from types import SimpleNamespace
from zipfile import ZipFile

import pytest
from campaigns.estates.teams import AZ, Teams
from support import kits
from support.operator_site import Site

from drengine.common.ids import run_id_of
from drengine.common.secret import Secret
from drengine.drills.processes import Engine
from drengine.host.home import Home
from drengine.kit.format.members import JoinRequest, admit, change_roles
from drengine.kit.identity import create_own_key, default_key_file, identity_with_key, save_identity
from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

LOST, PHRASE = "contoso--hsm", "a long passphrase"
WAITS, ELSEWHERE, UNKNOWN = 5, 7, 12
GATE_ROLES = ("incident-commander", "security-officer", "hsm-administrator", "database-owner")
ESTATE = EstateSpec(
    keys=(KeySpec("tde"),),
    groups=(),
    standalone=(InstanceSpec("mi", "westeurope", ("sales",), "tde"),),
)


@pytest.fixture
def team(tmp_path):
    lab, content, sites = tmp_path / "lab", kits.first_content(is_lab=True), {}
    with ExitStack() as stack:
        stack.callback(commands.down, lab)
        commands.up(
            lab,
            fast=True,
            estate=ESTATE,
            speed=1,
            settings={"autoheal_window": 86_400, "heal_within": 60},
        )
        for name in ("ann", "bob", "cyd", "dan"):
            home = Home(tmp_path / name / "home", lab)
            key = create_own_key(home, Secret(PHRASE))
            save_identity(home, me := identity_with_key(name, default_key_file(home), key))
            people = admit(content.people, JoinRequest(name, me.key, 0), 0)
            content = replace(
                content, people=change_roles(people, name, 0, add=("operator", *GATE_ROLES))
            )
            own = {"DRENGINE_AUTH": "environment", "DRENGINE_HOME": str(home.folder)}
            own |= {"PHRASE": PHRASE, "DRENGINE_KEY_PASSPHRASE_REF": "env:PHRASE"}
            engine = stack.enter_context(
                closing(Engine(commands.env(lab) | own, tmp_path / name / "engine.log"))
            )
            sites[name] = Site(
                SimpleNamespace(home=lab), commands.status(lab), tmp_path / name, engine
            )
        kit = kits.Site(tmp_path, content, lab=lab)
        yield kit, *sites.values()


def planned(site):
    status, file = site.status, site.folder / "inventory.json"
    domain = shutil.copy(status["security_domain"]["file"], site.folder / "home")
    site.do("inventory", "--hsm", LOST, "--sd-file", domain, "--out", file)
    site.lose(LOST)
    url = "https://{account}.blob.core.windows.net/{container}".format_map(status["storage"])
    inputs = {"source_hsm": LOST, "target_hsm": "contoso--hsm2", "location": "westeurope"}
    inputs |= {"resource_group": status["resource_group"], "inventory": file, "sd_file": domain}
    inputs |= {"container_url": url, "storage_identity": status["identity"]["id"], "soak": "0s"}
    return run_id_of(site.plan("plan", "mhsm-full-recovery", **inputs)["digest"])


def restores(site):
    return [call["effect"] for call in commands.log(site.lab.home)].count("hsm.restore")


def keys_by_printed_check(site, run):
    """Run the command that the stopped run prints for its restore, in the real az."""
    (check,) = set(
        re.findall(r"az keyvault key list --hsm-name [\w-]+", site.run("status", run)[1])
    )
    ended = Teams(site.lab.home, ()).run_as_operator(check)
    assert ended.returncode == 0, ended.stderr
    return [key["name"] for key in json.loads(ended.stdout)]


def roles_by_printed_check(site, run):
    """Run the command for an administrator, who may not list keys; return the roles' names."""
    status = site.run("status", run)[1]
    (check,) = set(re.findall(r"(az keyvault role assignment list \S+ \S+) -o table", status))
    ended = Teams(site.lab.home, ()).run_as_operator(check)
    return {role["roleName"].removeprefix("Managed HSM ") for role in json.loads(ended.stdout)}


def driven(site, run, *signing, until=""):
    """Resume and answer until the run ends, stops, or waits at a step; return the exit code."""
    while True:
        commands.set_clock(site.lab.home, speed=300)
        code, _ = site.run("resume", run)
        commands.set_clock(site.lab.home, speed=1)
        if code != WAITS:
            return code
        runs = json.loads(site.run("status", run, "-o", "json")[1])["runs"]
        its_run, step = next(
            (one["run"], step)
            for one in runs
            for step in one["steps"]
            if step["status"].startswith("awaiting")
        )
        if step["step"] == until:
            return code
        if step["step"] == "restore-blob":
            site.answer(its_run, step)
        else:
            site.do(
                "approve",
                its_run,
                step["step"],
                "--role",
                step["request"]["roles"][0],
                "--yes",
                *signing,
            )


def test_a_rebuild_is_taken_over_twice_and_restores_once_although_the_copy_lags(
    tools, team, tmp_path
):
    tools(str(AZ))
    kit, ann, bob, cyd, dan = team
    run, where = planned(ann), ("--kit", kit.address, "--words", kit.words)
    take = ("journal", "import", run, "--take-over", "lost", *where)
    commands.set_clock(ann.lab.home, speed=300)
    assert ann.run("run", ann.folder / "plan.json", *where)[0] == WAITS
    # Nobody who has driven the run can approve it, so dan approves every gate.
    as_dan = ("--as", "dan", "--key", dan.folder / "home/me/person.key")
    assert driven(ann, run, *as_dan, until="approve-upload") == WAITS
    assert ann.run("approve", run, "approve-upload", "--role", GATE_ROLES[1], "--yes")[0] == 8
    shutil.rmtree(ann.folder / "home")

    assert run in bob.do("journal", "import", *where)
    assert bob.run(*take)[0] == 3
    bob.do(*take, "--confirm", run)
    assert driven(bob, run, *as_dan) == UNKNOWN
    assert keys_by_printed_check(bob, run) == []
    assert roles_by_printed_check(bob, run) == {"Administrator", "Crypto Auditor"}
    bob.do("resolve", run, "restore", "--absent", "--reason", "the HSM has no keys")
    away = kit.root.rename(tmp_path / "unmounted")
    assert driven(bob, run, *as_dan, until="approve-repoint") == WAITS
    away.rename(kit.root)

    assert restores(bob) == 1
    screens = (bob.folder / "engine.log").read_text()
    assert not re.search("holder tag|quiet period|checks did not show", screens)
    cyd.do(*take, "--confirm", run)
    assert bob.run("resume", run)[0] == ELSEWHERE
    assert driven(cyd, run, *as_dan) == UNKNOWN
    assert keys_by_printed_check(cyd, run) == ["tde"]
    assert "Crypto User" in roles_by_printed_check(cyd, run)
    cyd.do("resolve", run, "restore", "--found", "--reason", "the keys are there")
    assert driven(cyd, run, *as_dan) in (0, 10)

    assert restores(cyd) == 1
    assert cyd.serves() == ("contoso--hsm2", ["Online"])
    assert f'"run": "{run}"' in cyd.do("journal", "copy", run, "-o", "json")
    cyd.do("evidence", "seal", run, "--out", tmp_path / "bundle")
    cyd.do("verify", tmp_path / "bundle", *where)
    for file in kit.root.rglob("*.zip"):
        with ZipFile(file) as part:
            assert not any(b"EncData" in part.read(name) for name in part.namelist())
