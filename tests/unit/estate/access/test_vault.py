"""The diagnosis of a consumer whose key is in a Key Vault vault."""

import json
import shlex
from dataclasses import replace

import pytest
from support.access_readings import with_access, with_key, with_reason, with_resource, with_version
from support.vault_readings import (
    DELETED,
    USE,
    VAULT,
    VAULT_KID,
    healthy_vault,
    with_azure_roles,
    with_failure,
    with_settings,
    with_unread_key,
    with_vault,
)

from drengine.estate.access.chain import CauseKind, GrantRole, Link, LinkState, Repairer
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.network import ENDPOINT_OR_FIREWALL
from drengine.estate.access.reading import Barrier, KeyRead, Unread
from drengine.estate.access.vault_reading import KeyCopy, VaultRole
from drengine.estate.access.vault_unread import advise_on_unread_links
from drengine.estate.azure_resources import KeyIdentity
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.consumers.kinds import DISK_SET, STORAGE_ACCOUNT

REFUSED = "AzureKeyVaultMissingPermissions"
NO_ANSWER = "AzureKeyVaultConnectionFailed"


def state(reading, link):
    return diagnose(reading).chains[0].links[link].state


def only_cause(reading):
    (cause,) = diagnose(reading).causes
    return cause


def body_of(line):
    words = shlex.split(line)
    return json.loads(words[words.index("--body") + 1])["properties"]


def test_a_healthy_vault_has_no_broken_or_unread_link():
    (chain,) = diagnose(healthy_vault(DISK_SET)).chains
    assert {result.state for result in chain.links.values()} == {LinkState.OK}


def test_a_deleted_vault_is_the_only_cause_and_the_run_undeletes_it():
    cause = only_cause(with_vault(healthy_vault(), live=None, deleted=DELETED))
    assert (cause.kind, cause.repairer) == (CauseKind.VAULT_DELETED, Repairer.RUN)


def test_the_printed_undelete_repeats_the_tags_that_a_policy_may_require():
    deleted = replace(DELETED, tags={"cost-center": "4711"}, tenant="tenant")
    line = only_cause(with_vault(healthy_vault(), live=None, deleted=deleted)).command
    body = json.loads(shlex.split(line)[-1])
    assert (body["tags"], body["properties"]["tenantId"]) == (deleted.tags, "tenant")


def test_a_vault_that_is_not_found_is_unknown_and_not_lost():
    reading = with_vault(healthy_vault(), live=None, why_unknown="not found")
    assert (state(reading, Link.KEY_STORE), diagnose(reading).causes) == (LinkState.UNREAD, ())


def test_a_vault_that_answers_nobody_has_no_repair():
    cause = only_cause(with_failure(with_unread_key(healthy_vault(), Barrier.NETWORK), NO_ANSWER))
    assert (cause.kind, cause.command, cause.repair) == (CauseKind.VAULT_SILENT, "", None)


def test_a_vault_that_answers_sql_is_not_silent():
    reading = with_unread_key(healthy_vault(), Barrier.NETWORK)
    assert diagnose(with_access(reading, validation=KeyValidation())).causes == ()


def test_the_run_adds_a_policy_from_outside_the_firewall():
    reading = with_settings(with_unread_key(healthy_vault(), Barrier.FIREWALL), policies={})
    assert only_cause(reading).repairer is Repairer.RUN


def test_a_policy_keeps_the_other_permissions_of_its_principal():
    policies = {"own": {"keys": ["List", "Get"], "secrets": ["get"]}}
    cause = only_cause(with_settings(healthy_vault(), policies=policies))
    (policy,) = body_of(cause.command)["accessPolicies"]
    keys = ["Get", "List", "unwrapKey", "wrapKey"]
    assert policy["permissions"] == {"keys": keys, "secrets": ["get"]}
    assert f"{VAULT}/accessPolicies/add" in cause.command


def test_a_switch_to_roles_is_repaired_by_a_role_on_the_key():
    cause = only_cause(with_settings(healthy_vault(), uses_roles=True))
    assert cause.repair == GrantRole("own", f"{VAULT}/keys/tde")


@pytest.mark.parametrize(
    ("role", "expected"),
    [
        (VaultRole("own", f"{VAULT}/keys/tde"), LinkState.OK),
        (VaultRole("own", "/providers/Microsoft.Management/managementGroups/all"), LinkState.OK),
        (VaultRole("own", f"{VAULT}/keys/tde-2"), LinkState.BROKEN),
        (VaultRole("somebody", VAULT), LinkState.BROKEN),
        (VaultRole("somebody", VAULT, may_be_group=True), LinkState.UNREAD),
        (VaultRole("own", VAULT, is_certain=False), LinkState.UNREAD),
    ],
)
def test_a_role_counts_at_and_above_the_key_and_a_group_or_custom_role_is_unread(role, expected):
    assert state(with_azure_roles(healthy_vault(), role), Link.ROLE) is expected


def test_a_policy_of_a_possible_group_is_unread_until_sql_has_tried_the_key():
    reading = with_settings(healthy_vault(), policies={"somebody": USE})
    assert state(reading, Link.ROLE) is LinkState.UNREAD
    assert state(with_access(reading, validation=KeyValidation()), Link.ROLE) is LinkState.OK
    assert only_cause(with_failure(reading, REFUSED)).kind is CauseKind.NO_ROLE


def test_only_people_widen_a_role_and_only_once_the_key_was_read():
    reading = with_azure_roles(healthy_vault(), VaultRole("own", f"{VAULT}/keys/tde"))
    cause = only_cause(with_failure(reading, REFUSED))
    assert (cause.repair, f"--scope {VAULT} " in cause.command) == (None, True)
    assert only_cause(with_failure(with_unread_key(reading, Barrier.ROLE), REFUSED)).command == ""


def test_a_disabled_key_gets_the_command_for_a_vault():
    cause = only_cause(with_version(healthy_vault(), enabled=False))
    assert "--vault-name kv" in cause.command


def test_people_restore_a_purged_key_from_its_pair_and_remove_the_file():
    purged = with_key(healthy_vault(), version=None, newest=None, purge_date="")
    cause = only_cause(with_vault(purged, copies=(KeyCopy(VAULT_KID, "kv-ne", is_proved=True),)))
    assert (cause.kind, cause.repairer) == (CauseKind.KEY_PURGED, Repairer.PEOPLE)
    assert "backup --vault-name kv-ne" in cause.command
    assert cause.command.endswith("; rm tde.keybackup")


def test_the_firewalls_remedy_keeps_its_other_rules():
    rules = {"defaultAction": "Deny", "bypass": "None", "ipRules": [{"value": "203.0.113.7"}]}
    cause = only_cause(with_settings(healthy_vault(STORAGE_ACCOUNT), network=rules))
    assert body_of(cause.command) == {"networkAcls": {**rules, "bypass": "AzureServices"}}


def test_a_security_perimeter_is_no_open_network():
    reading = with_settings(healthy_vault(DISK_SET), public_access="SecuredByPerimeter")
    assert state(reading, Link.NETWORK) is LinkState.UNREAD


def test_a_new_identity_gets_its_policy_before_it_is_attached():
    line = only_cause(with_access(healthy_vault(), identity_principal="")).command
    assert line.index("accessPolicies/add") < line.index("$(az identity show") < line.index("patch")


def advised_commands(reading):
    lines = advise_on_unread_links(reading, diagnose(reading), "me")
    return [line[line.index("az ") :] for line in lines]


def test_a_disk_that_may_be_in_a_group_has_no_cause_but_a_command_for_its_policy():
    reading = with_settings(healthy_vault(DISK_SET), policies={"maybe-a-group": USE})
    (line,) = advised_commands(reading)
    assert not diagnose(reading).causes
    assert body_of(line)["accessPolicies"][0]["objectId"] == "own"
    assert advised_commands(healthy_vault(DISK_SET)) == []


def test_unread_keys_come_with_a_grant_to_read_them_whose_removal_takes_nothing_else():
    reading = with_unread_key(healthy_vault(DISK_SET), Barrier.ROLE)
    own = {"keys": ["get"], "secrets": ["get"]}
    lines = advised_commands(with_settings(reading, policies={"own": USE, "me": own}))
    assert [body_of(line)["accessPolicies"][0]["permissions"] for line in lines] == [
        {"keys": ["get", "list"], "secrets": ["get"]},
        {"keys": ["list"]},
    ]
    lines = advised_commands(with_azure_roles(reading, VaultRole("own", VAULT)))
    assert [shlex.split(line)[3:6] for line in lines] == [
        [verb, "--role", "Key Vault Reader"] for verb in ("create", "delete")
    ]


def test_without_an_inventory_a_closed_firewall_may_be_a_deleted_endpoint():
    closed = {"network": {"defaultAction": "Deny", "bypass": "None"}}
    assert ENDPOINT_OR_FIREWALL in only_cause(with_settings(healthy_vault(), **closed)).problem
    of_disks = only_cause(with_settings(healthy_vault(DISK_SET), **closed))
    assert ENDPOINT_OR_FIREWALL not in of_disks.problem


def beside_an_instance(**instance):
    """Return a vault with only a deployer's policy, an instance, and the disks of "disks"."""
    disks = with_resource(
        healthy_vault(DISK_SET), id="disks", principals=("disks",), identity=KeyIdentity("disks")
    )
    reading = with_access(with_settings(healthy_vault(), policies={"deployer": USE}), **instance)
    return replace(reading, consumers=(*reading.consumers, *disks.consumers))


def test_a_grant_that_a_group_may_replace_is_offered_only_once_another_is_proved_missing():
    proved = diagnose(beside_an_instance(validation=KeyValidation(failure=REFUSED)))
    assert [cause.repair for cause in proved.causes] == [GrantRole("own", VAULT)]
    assert [cause.repair for cause in proved.possible_causes] == [GrantRole("disks", VAULT)]
    assert diagnose(beside_an_instance(validation=KeyValidation())).possible_causes == ()


def test_an_instance_whose_validation_passes_is_never_offered_a_grant():
    reading = with_vault(beside_an_instance(validation=KeyValidation()), has_lost_grants=True)
    assert [cause.repair.principal for cause in diagnose(reading).possible_causes] == ["disks"]


def test_a_vault_of_another_tenant_is_named_and_gets_no_grant():
    identity = replace(healthy_vault().consumers[0].resource.identity, tenant="another")
    cause = only_cause(with_resource(healthy_vault(), identity=identity))
    assert (cause.kind, cause.repair) == (CauseKind.OTHER_TENANT, None)


@pytest.mark.parametrize("barrier", [Barrier.OTHER, Barrier.NETWORK])
def test_the_owners_of_an_unseen_vault_are_asked_to_undelete_it_if_a_database_is_down(barrier):
    unseen = with_vault(with_unread_key(healthy_vault(), barrier), live=None, why_unknown="unseen")
    diagnosis = diagnose(with_reason(unseen, "AkvKeyDeleted", VAULT_KID))
    assert diagnosis.causes == ()
    (cause,) = diagnosis.possible_causes
    assert cause.command.startswith("az keyvault recover -n kv --subscription ")


def test_a_deleted_resource_group_is_a_cause_for_people_and_the_undelete_begins_with_it():
    deleted = replace(DELETED, lacks_group=True)
    undelete, group = diagnose(with_vault(healthy_vault(), live=None, deleted=deleted)).causes
    assert (group.kind, group.repairer) == (CauseKind.GROUP_DELETED, Repairer.PEOPLE)
    assert undelete.command.startswith(f"{group.command} && az keyvault recover")


@pytest.mark.parametrize(
    ("fault", "advised"), [({"enabled": False}, "az keyvault certificate"), ({"exp": 1}, "")]
)
def test_no_run_changes_the_key_of_a_certificate(fault, advised):
    cause = only_cause(with_version(healthy_vault(), is_managed=True, **fault))
    assert (cause.repair, cause.command[:23]) == (None, advised)


def test_a_refusal_by_an_enforced_perimeter_makes_an_open_network_unread():
    refusal = Unread(Barrier.FIREWALL, "403", is_perimeter=True)
    reading = replace(healthy_vault(DISK_SET), keys=(KeyRead(VAULT_KID, refusal),))
    assert state(reading, Link.NETWORK) is LinkState.UNREAD


@pytest.mark.parametrize("rules", ["ipRules", "virtualNetworkRules"])
def test_a_rule_that_may_admit_an_instance_is_only_a_possible_cause(rules):
    network = {"defaultAction": "Deny", "bypass": "None", rules: [{"value": "one"}]}
    diagnosis = diagnose(with_settings(healthy_vault(), network=network))
    kinds = [cause.kind for cause in diagnosis.possible_causes]
    assert (diagnosis.causes, kinds) == ((), [CauseKind.FIREWALL])


def test_a_private_vault_gets_its_endpoint_first_and_is_opened_only_in_the_details():
    closed = {"network": {"bypass": "None"}, "public_access": "Disabled"}
    cause = only_cause(with_settings(healthy_vault(), **closed))
    assert cause.command.startswith("az network private-endpoint create")
    assert cause.command.count("-g SUBNET_GROUP --subscription SUBNET_SUBSCRIPTION") == 2
    ((_, stopgap),) = cause.list_alternatives()
    assert body_of(stopgap) == {"networkAcls": {"bypass": "AzureServices"}}
    _, (_, last_resort) = cause.list_alternatives(in_full=True)
    assert body_of(last_resort)["publicNetworkAccess"] == "Enabled"


def test_a_key_that_another_consumer_uses_is_never_to_be_purged():
    reading = healthy_vault(DISK_SET)
    lost = VAULT_KID.replace("a" * 32, "b" * 32)
    (stale,) = with_resource(reading, id="stale", key_uri=lost).consumers
    keys = (*reading.keys, KeyRead(lost, newest=reading.keys[0].newest))
    cause = only_cause(replace(reading, consumers=(*reading.consumers, stale), keys=keys))
    assert "purge" not in cause.remedy
