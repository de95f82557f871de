"""The commands that the scan prints and that its guide page shows, run by the unmodified az."""

import os
import re
import shlex
import subprocess
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from manual.examples import Shell, blocks_of, commands_of, environment_of
from support.scans import ids_of, scan

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, GroupSpec, InstanceSpec, KeySpec, VaultSpec

pytestmark = pytest.mark.slow

AZ = Path(__file__).resolve().parents[3] / "build" / "azure-cli" / "bin" / "az"
REGION = "westeurope"
PRIMARY = InstanceSpec("mi-a", REGION, ("orders",), "tde", vault="kv--we")
ESTATE = EstateSpec(
    keys=(KeySpec("app", versions=2),),
    vaults=(
        VaultSpec("kv--we", REGION, (KeySpec("tde", versions=2), KeySpec("extra"))),
        VaultSpec(
            "kv--ne", "northeurope", copy_of="kv--we", uses_roles=True, purge_protection=False
        ),
    ),
    groups=(GroupSpec("fog", PRIMARY, "mi-b", "northeurope"),),
    standalone=(InstanceSpec("mi-c", REGION, ("hr",), "app"),),
)
ANSWERS = {
    "kit or an emergency card": "n",
    "Start": "y",
    "[Tt]ype approve": "approve",
    "incident begin|Who decides|Folder on another host": "",
}


@pytest.fixture(scope="module")
def lab(start_lab):
    with contextmanager(start_lab)(estate=ESTATE, settings={"azure_role_delay": 0}) as running:
        yield running


def apply_remedies(az, document: dict) -> None:
    for finding in document["findings"]:
        for line in re.findall(r"\baz (.+?)(?= && |; |$)", finding["command"]):
            result = az.run(shlex.split(line))
            assert result.code == 0, (line, result.err)


def test_each_printed_remedy_ends_its_finding(lab, az):
    group, me = f"-g {ESTATE.resource_group}", lab.status["object_id"]
    soon = az("keyvault key show --vault-name kv--we -n tde")["attributes"]["created"]
    old, new = (row["kid"] for row in az("keyvault key list-versions --vault-name kv--we -n tde"))
    extra = az("keyvault key show --vault-name kv--we -n extra")["key"]["kid"]
    commands.set_clock(lab.home, advance_seconds=1)
    az(f"keyvault key set-attributes --id {old} --enabled false")
    az(f"keyvault key set-attributes --id {new} --expires", _ten_days_after(soon))
    az(f"sql mi key create {group} --mi mi-a --kid {extra}")
    az("keyvault key delete --vault-name kv--ne -n extra")
    az("keyvault key purge --vault-name kv--ne -n extra")
    commands.disaster(lab.home, "access-revoked", "kv--ne:mi-a")

    document = scan(lab)
    assert {row["rule"] for row in document["findings"]} == {
        *("key-disabled", "expiry", "no-role", "group-keys", "pair-versions"),
        *("no-lock", "no-purge-protection"),
    }
    assert ids_of(document, "broken", "unchecked") == set()
    apply_remedies(az, document)
    assert ids_of(scan(lab)) == set()

    az(f"keyvault delete-policy -n kv--we --object-id {me}")
    roles = az(f"role assignment list --all --assignee-object-id {me}")
    (on_vault,) = (role["id"] for role in roles if "kv--ne" in role["scope"])
    az("lock delete --ids", *(lock["id"] for lock in az("lock list") if "kv--ne" in lock["id"]))
    az(f"role assignment delete --ids {on_vault}")
    az(
        f"keyvault role assignment delete --hsm-name contoso--hsm --scope /keys --assignee-object-id {me}"
    )
    document = scan(lab, "--ignore", "no-lock:kv--ne")
    assert ids_of(document) == {"unread-keys:contoso--hsm"}
    refusal = {"kind": "status", "path": ".*/vaults/.*/keys.*", "status": 403, "count": 0}
    commands.add_fault(lab.home, code="AuthorizationFailed", **refusal)
    document = scan(lab, "--ignore", "no-lock:kv--ne")
    commands.clear_faults(lab.home)
    assert ids_of(document) == {
        f"unread-keys:{name}" for name in ("kv--we", "kv--ne", "contoso--hsm")
    }
    apply_remedies(az, document)
    assert ids_of(scan(lab)) == {"no-lock:kv--ne"}


def _ten_days_after(created: str) -> str:
    return f"{datetime.fromisoformat(created) + timedelta(days=10):%Y-%m-%dT%H:%M:%SZ}"


@pytest.mark.timeout(600)
def test_the_guides_real_repair_ends_clean_and_its_recordings_name_nothing(
    tools, start_lab, tmp_path
):
    tools(str(AZ))
    spare = InstanceSpec("contoso-spare", REGION, (), "", resource_group="contoso-test")
    estate = EstateSpec(keys=(KeySpec("app"),), groups=(), standalone=(spare,))
    *_, check, create, protect, repair, clean_up = map(
        commands_of, blocks_of("docs/scan.md", "console")
    )
    with contextmanager(start_lab)(estate=estate) as lab:
        environment = commands.env(lab.home) | environment_of(tmp_path)
        environment["PATH"] += f"{os.pathsep}{AZ.parent}"
        (tmp_path / "variables").touch()

        def in_one_shell(lines: list[str]) -> str:
            keep = "declare -p GROUP MI VAULT SCOPE ME SQL ROLE KEY >variables 2>/dev/null"
            return f". ./variables; set -e; {'; '.join(lines)}; {keep} || true"

        def run(lines: list[str]) -> str:
            words = ["bash", "-c", in_one_shell(lines)]
            done = subprocess.run(
                words, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False
            )
            assert done.returncode == 0, done.stderr
            return done.stdout

        assert run(check).split() == ["0", "0", "0"]
        run(create)
        commands.set_clock(lab.home, advance_seconds=600, speed=60)
        run(protect)
        commands.set_clock(lab.home, advance_seconds=660)
        lab.wait_for_due_jobs()
        (store,) = scan(lab)["stores"]
        assert store["consumers"][0]["inaccessible"] == ["trial"]

        with Shell(environment, in_one_shell(repair), tmp_path, ANSWERS) as shell:
            assert shell.finish() == 0, shell.said
        assert scan(lab)["stores"][0]["consumers"][0]["inaccessible"] == []
        run(clean_up)
        assert scan(lab)["stores"] == []

        recorded = "".join(path.read_text() for path in (tmp_path / "answers").iterdir()).lower()
        values = re.findall(r'="(.+)"', (tmp_path / "variables").read_text())
        ids = [lab.status[name] for name in ("subscription", "tenant", "object_id")]
        secrets = [
            environment["AZURE_CLIENT_SECRET"],
            "eyJ",
            "203.0.113.10",
            "contoso",
            "trial",
            "/tde",
        ]
        parts = [value.rpartition("/")[2] for value in values]
        assert "inaccessiblemanageddatabases" in recorded
        assert [text for text in (*parts, *ids, *secrets) if text.lower() in recorded] == []
