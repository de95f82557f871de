"""`drengine scan` in the lab: what it reads, what it says it couldn't, and that it only reads."""

from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from support.scans import ids_of, run_scan, scan

from drengine import lab as lab_package
from drengine.lab import commands, estatefile
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec, VaultSpec

pytestmark = pytest.mark.slow

REGION = "westeurope"
ESTATE = EstateSpec(
    keys=(KeySpec("app"),),
    purge_protection=True,
    groups=(),
    vaults=(VaultSpec("kv--we", REGION, (KeySpec("tde"),)),),
    standalone=(
        InstanceSpec("mi-a", REGION, ("orders",), "tde", vault="kv--we"),
        InstanceSpec("mi-b", REGION, ("hr",), "app"),
    ),
    sql_servers=(InstanceSpec("shop", REGION, ("shop",), "tde", vault="kv--we"),),
    disk_encryption_sets=(ConsumerSpec("disks", REGION, "app"),),
    storage_accounts=(ConsumerSpec("lab-files", REGION, "tde", vault="kv--we"),),
)
LOCKS = ("--ignore", "no-lock:kv--we", "--ignore", "No-Lock:contoso--hsm")


@pytest.fixture(scope="module")
def lab(start_lab):
    with contextmanager(start_lab)(estate=ESTATE, speed=0) as running:
        yield running


@pytest.fixture
def fault(lab):
    yield lambda **rule: commands.add_fault(lab.home, count=0, **rule)
    commands.clear_faults(lab.home)


def outcomes_of(document: dict, kind: str) -> set[tuple[str, str]]:
    return {(row["outcome"], row["code"]) for row in document["requests"] if row["kind"] == kind}


def test_an_owner_sees_every_dependency_and_changes_nothing(lab, tmp_path):
    before = lab.last_seq()
    document = scan(lab, *LOCKS, "--page", str(tmp_path / "scan.html"))

    consumers = {
        store["name"]: {row["name"]: row["databases"] for row in store["consumers"]}
        for store in document["stores"]
    }
    assert consumers == {
        "contoso--hsm": {"mi-b": ["hr"], "disks": []},
        "kv--we": {"mi-a": ["orders"], "shop": ["shop"], "lab-files": []},
    }
    assert document["ok"]
    assert len(document["ignored"]) == 2
    assert "init --hsm contoso--hsm" in document["next"][0]
    assert "orders" in (tmp_path / "scan.html").read_text()
    sent = [row for row in commands.log(lab.home, before) if row["method"] != "GET"]
    assert {row["path"].rpartition("/")[2] for row in sent} <= {"token", "resources"}
    assert set(lab.effects(before)) == {"entra.token"}


def test_a_validation_tests_the_network_of_one_stores_instances(lab):
    (store,) = scan(lab, "--validate", "--vault", "https://KV--WE.vault.azure.net/")["stores"]
    states = {link["state"] for row in store["consumers"] for link in row["links"].values()}
    assert states == {"ok"}


@pytest.mark.parametrize("option", ["--hsm", "--vault"])
def test_a_store_that_is_not_found_is_unchecked_and_not_gone(lab, option):
    document = scan(lab, option, "no--such")
    assert ids_of(document) == ids_of(document, "unchecked") == {"unread:no--such"}


def test_a_subscription_that_cannot_be_read_is_never_no_findings(lab):
    other = "00000000-0000-0000-0000-00000000000a"
    document = scan(lab, "--subscription", other)
    assert (document["stores"], ids_of(document)) == ([], {f"unread:{other}"})


def test_a_refused_list_of_inaccessible_databases_is_unchecked(lab, fault):
    fault(kind="status", path=".*/mi-a/inaccessibleManagedDatabases", status=400, code="Unknown")
    assert ids_of(scan(lab, *LOCKS)) == {"unread:mi-a/inaccessiblemanageddatabases"}


def test_keys_that_a_vault_refuses_are_read_through_resource_manager(lab, fault):
    fault(kind="status", host=r"kv--we\..*", status=403, code="Forbidden")
    document = scan(lab, *LOCKS)
    assert ids_of(document) == set()
    assert outcomes_of(document, "vault: keys/versions") == {("refused", "403 Forbidden")}
    assert outcomes_of(document, "Microsoft.KeyVault/vaults/keys/versions") == {("understood", "")}

    fault(kind="status", path=".*/vaults/kv--we/keys.*", status=400, code="Surprise")
    assert ids_of(scan(lab, *LOCKS)) == {"unread-keys:kv--we"}


def test_a_subscription_is_also_found_by_its_name(lab):
    assert scan(lab, "--subscription", "DRENGINE LAB")["subscriptions"] == 1
    assert run_scan(lab, "--subscription", "production").returncode == 2


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        (".*/mi-a/keys", "Microsoft.Sql/managedInstances/keys"),
        (".*/diskEncryptionSets", "Microsoft.Compute/diskEncryptionSets"),
        (".*/vaults/kv--we", "Microsoft.KeyVault/vaults"),
    ],
)
def test_a_response_of_another_shape_is_reported_and_stops_nothing(lab, fault, path, kind):
    fault(kind="replace-text", path=path, old='"properties":{', new='"properties":"?","other":{')
    document = scan(lab, *LOCKS)
    assert ids_of(document) == ids_of(document, "unchecked") != set()
    assert outcomes_of(document, kind) == {("not understood", "")}
    assert document["stores"][0]["consumers"][0]["name"] == "mi-b"


@pytest.mark.parametrize(
    "options",
    [
        ("--subscription", ""),
        ("--overwrite",),
        ("--schedule", "cron"),
        ("--heartbeat", "https://a"),
        ("--vault", "a'b"),
        ("--hsm", "a", "--vault", "b"),
    ],
)
def test_bad_options_are_refused_before_any_request(lab, options):
    before = lab.last_seq()
    assert run_scan(lab, *options).returncode == 2
    assert lab.last_seq() == before


def test_a_reader_gets_no_false_finding_in_a_rough_landing_zone(start_lab):
    zone = estatefile.read(Path(lab_package.__file__).with_name("estates") / "landing-zone.yaml")
    kept = (
        row for row in zone.spec.roles if row.principal != "hsm-operators" or row.role == "Reader"
    )
    settings = {**zone.settings, "rough_kinds": "letter-case,region-names,port,empty-pages"}
    options = {"estate": replace(zone.spec, roles=tuple(kept)), "settings": settings, "speed": 0}
    with contextmanager(start_lab)(**options) as lab:
        document = scan(lab)
    through_group = {"unread-role:contoso--hsm/sqlmi-c"}
    assert ids_of(document, "broken", "unchecked") == through_group
    assert ids_of(document, "warning") == {"one-region:contoso-fog/contoso--hsm"}
