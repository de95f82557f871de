"""What a scan concludes from its readings, and how it shows that."""

from dataclasses import replace

import pytest
from support.access_readings import GROUP, KID, NOW, healthy, with_reason, with_resource
from support.tenant_readings import WHERE, tenant_of, with_version
from support.vault_readings import VAULT_KID, healthy_vault, with_settings, with_unread_key

from drengine.cli.check.scan_screen import render_first_screen, show_scan
from drengine.cli.layout import Layout
from drengine.estate.access.reading import Barrier, KeyRead, Unread
from drengine.estate.azure_resources import Database, FailoverGroup, InstanceKey, KeyVersion
from drengine.estate.consumers.kinds import DISK_SET
from drengine.estate.silence import Responsiveness
from drengine.present.reading import (
    KeyStoreReading,
    KeyUser,
    VaultPair,
    find_pairs,
    list_further_keys,
    store_of,
)
from drengine.protect.scan.result import judge_tenant
from drengine.protect.scan.summary import state_verdict

SAFE = with_settings(healthy_vault(), purge_protection=True)
SHOP = SAFE.consumers[0].resource
COPY = VAULT_KID.replace("//kv.", "//kv2.")


def levels_of(tenant, *ignored):
    return {row.id: row.level for row in judge_tenant(tenant, ignored=ignored).findings}


def test_a_healthy_vault_and_hsm_have_no_finding():
    assert levels_of(tenant_of(SAFE, healthy())) == {}


@pytest.mark.parametrize(
    ("days", "expected"), [(31, {}), (12, {"expiry": "warning"}), (-1, {"key-dates": "broken"})]
)
def test_an_expiry_is_a_warning_for_thirty_days_and_then_a_broken_link(days, expected):
    levels = levels_of(tenant_of(with_version(SAFE, exp=NOW + days * 86_400)))
    assert levels == {f"{rule}:kv/tde/{'a' * 32}": level for rule, level in expected.items()}


def test_the_scan_counts_the_databases_that_are_down_now():
    down = with_reason(with_version(SAFE, enabled=False), "AzureKeyVaultKeyDisabled")
    assert judge_tenant(tenant_of(down)).notes[0] == "Inaccessible now: 1 database of shop."


def test_a_named_vault_without_consumers_says_nothing_of_other_vaults():
    assert "a key of kv " in state_verdict(judge_tenant(tenant_of(replace(SAFE, consumers=()))))[0]


def test_a_key_that_was_not_read_is_a_finding_until_it_is_ignored():
    tenant = tenant_of(with_unread_key(SAFE, Barrier.ROLE))
    assert levels_of(tenant) == {"unread-keys:kv": "unchecked"}
    assert levels_of(tenant, "unread-keys:kv") == {}


def test_an_hsm_that_was_not_found_is_not_taken_for_a_deleted_key():
    unread = (KeyRead(KID, Unread(Barrier.OTHER, "not found")),)
    unknown = replace(healthy(), hsm=None, why_hsm_unknown="not listed", keys=unread)
    reading = with_reason(unknown, "AkvKeyDeleted")
    levels = levels_of(tenant_of(reading, databases=reading.consumers[0].inaccessible))
    assert [name for name, level in levels.items() if level != "unchecked"] == ["inaccessible:shop"]


def test_an_hsm_that_does_not_respond_asks_for_no_role():
    keys = (KeyRead(KID, Unread(Barrier.OTHER, "503", True, responsiveness=Responsiveness.SILENT)),)
    silent = replace(healthy(), hsm=None, why_hsm_unknown="503", keys=keys)
    findings = judge_tenant(tenant_of(silent)).findings
    assert "silent-store" in [finding.rule for finding in findings]
    assert [finding.id for finding in findings if "Reader" in finding.advice] == []


def test_a_role_that_only_a_group_could_give_is_not_taken_for_granted():
    through_group = with_settings(SAFE, policies={"group": {"keys": ["all"]}})
    assert levels_of(tenant_of(through_group)) == {"unread-role:kv/shop": "unchecked"}


def test_the_unchecked_role_of_a_disk_leads_to_the_command_that_shows_its_remedy():
    policies = {"group": {"keys": ["all"]}}
    disks = with_settings(healthy_vault(DISK_SET), purge_protection=True, policies=policies)
    (finding,) = judge_tenant(tenant_of(disks)).findings
    assert finding.command == "drengine recover --vault kv"


def test_an_inaccessible_database_is_broken_even_if_every_link_works():
    tenant = tenant_of(SAFE, databases=[Database("orders", "Inaccessible")])
    assert levels_of(tenant) == {"inaccessible:shop": "broken"}


@pytest.mark.parametrize(
    ("count", "tier", "is_too_many"),
    [
        (500, "GeneralPurpose", False),
        (501, "GeneralPurpose", True),
        (201, "BusinessCritical", True),
    ],
)
def test_too_many_databases_on_one_vault_are_a_warning(count, tier, is_too_many):
    tenant = tenant_of(SAFE, databases=[Database("db", "Online")] * count, tier=tier)
    assert ("many-databases:kv" in levels_of(tenant)) is is_too_many


@pytest.mark.parametrize(
    ("partner_rows", "expected"),
    [
        ({"/b": [InstanceKey("", "", COPY, "ab")]}, {}),
        ({"/b": []}, {"group-keys:b/75f94619": "warning"}),
        ({}, {"unread:b/keys": "unchecked"}),
    ],
)
def test_the_members_of_a_group_need_the_same_key_material(partner_rows, expected):
    group = FailoverGroup("/fog", "fog", "rg", "westeurope", "Primary", "CATCH_UP", "/A", "/b")
    rows = {"/a": [InstanceKey("", "", VAULT_KID, "AB")], **partner_rows}
    assert levels_of(tenant_of(groups=(group,), rows=rows)) == expected


def test_only_vaults_with_a_common_version_are_a_pair():
    copied = KeyUser(replace(SHOP, linked=(VAULT_KID, COPY)))
    independent = KeyUser(replace(SHOP, linked=(VAULT_KID, COPY.replace("aaaa", "bbbb"))))
    assert [pair.vaults for pair in find_pairs([copied], (), WHERE)] == [("kv", "kv2")]
    assert find_pairs([independent], (), WHERE) == []


def test_a_pair_is_compared_by_versions_and_public_keys():
    version = KeyVersion("tde", "a" * 32, VAULT_KID, "RSA", (), True, n="AQ", e="AQAB")
    versions = {
        ("kv", "tde"): [version, replace(version, version="b" * 32)],
        ("kv2", "tde"): [replace(version, n="Ag")],
    }
    pair = VaultPair(("kv", "kv2"), (KeyUser(SHOP),), ("tde",), versions)
    assert set(levels_of(tenant_of(pairs=(pair,)))) == {
        "pair-versions:kv2/tde/fb398cc6",
        "pair-material:kv2/tde",
    }


def test_a_pair_that_a_server_error_hides_asks_for_no_role():
    unread = {"kv": Unread(Barrier.OTHER, "503", is_transient=True)}
    pair = VaultPair(("kv", "kv2"), (KeyUser(SHOP),), ("tde",), unread=unread)
    (finding,) = judge_tenant(tenant_of(SAFE, pairs=(pair,))).findings
    assert (finding.id, finding.command) == ("unread-keys:kv", "")


def test_ignoring_a_missing_version_does_not_hide_the_next_rotation():
    def tenant_with(*numbers):
        versions = [KeyVersion("tde", row * 32, VAULT_KID, "RSA", (), True) for row in numbers]
        by_vault = {("kv", "tde"): versions, ("kv2", "tde"): versions[:1]}
        return tenant_of(pairs=(VaultPair(("kv", "kv2"), (KeyUser(SHOP),), ("tde",), by_vault),))

    (accepted,) = levels_of(tenant_with("a", "b"))
    assert levels_of(tenant_with("a", "b"), accepted) == {}
    assert len(levels_of(tenant_with("a", "b", "c"), accepted)) == 1


def test_ignoring_a_linked_version_does_not_hide_it_as_a_protector():
    disabled = with_version(SAFE, enabled=False)
    store = KeyStoreReading(replace(SAFE, consumers=(), keys=()), disabled, True)
    (accepted,) = levels_of(replace(tenant_of(), stores=(store,)))
    assert list(levels_of(tenant_of(disabled), accepted).values()) == ["broken"]


def test_no_repair_is_advised_for_an_ignored_revocation():
    revoked = with_settings(SAFE, policies={})
    (accepted,) = levels_of(tenant_of(revoked))
    assert judge_tenant(tenant_of(revoked), ignored=[accepted]).next_commands == []

    other = with_resource(SAFE, id="/other", name="other", principals=("other",), identity=None)
    both = replace(revoked, consumers=(*revoked.consumers, *other.consumers))
    (line,) = judge_tenant(tenant_of(both), ignored=[accepted]).next_commands
    assert "recover --vault kv --input exclude_consumers=shop " in line


def test_the_keys_of_a_replaced_hsm_and_secrets_are_not_needed():
    new, old = (f"https://{name}.managedhsm.azure.net/keys/tde/1" for name in ("new", "old"))
    secret = "https://kv.vault.azure.net/secrets/password"
    consumer = replace(SHOP, key_uri=new, linked=(new, old, secret, VAULT_KID))
    rows = tuple(InstanceKey("", "", uri, "AB") for uri in (new, old))
    assert list_further_keys(KeyUser(consumer, rows), WHERE) == [VAULT_KID]
    assert store_of(new.replace("//", "//westeurope."), WHERE).name == "new"


def test_three_hundred_stores_fit_thirty_rows_with_the_broken_one_first():
    readings = [
        with_resource(
            replace(healthy_vault(), key_store_name=f"kv-{number}", host=f"kv-{number}"),
            id=f"{GROUP}/{number}",
        )
        for number in range(300)
    ]
    readings[-1] = with_version(readings[-1], enabled=False)
    lines = render_first_screen(judge_tenant(tenant_of(*readings)), Layout(100, has_columns=True))
    assert len(lines) <= 30
    assert max(map(len, lines)) <= 100
    assert lines[3].startswith("kv-299/tde")
    assert any("recover --vault kv-299" in line for line in lines)


def test_names_from_azure_stay_text_on_the_screen_and_the_page(tmp_path, capsys):
    result = judge_tenant(tenant_of(with_resource(SAFE, name="<script>\x1b[2J\nx")))
    assert show_scan(result, output_format="text", details=True, page=tmp_path / "page.html") == 0
    page = (tmp_path / "page.html").read_text()
    assert "&lt;script&gt;" in page
    assert "\x1b" not in page + capsys.readouterr().out


@pytest.mark.parametrize(("subscription", "options"), [("one", 0), ("two", 2)])
def test_an_unread_partner_needs_a_wider_scan_only_in_another_subscription(subscription, options):
    first, second = "/subscriptions/one/a", f"/subscriptions/{subscription}/b"
    group = FailoverGroup("/fog", "fog", "rg", "westeurope", "Primary", "CATCH_UP", first, second)
    tenant = tenant_of(groups=(group,), rows={first: [InstanceKey("", "", VAULT_KID, "AB")]})
    (finding,) = judge_tenant(tenant, ignored=()).findings
    assert finding.command.count("--subscription") == options
