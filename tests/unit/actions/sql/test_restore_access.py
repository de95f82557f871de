"""A triage sends what its gate showed, once, and nothing that came on top."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support import access_readings as readings
from support.access_readings import KID, NOW, healthy, with_key, with_reason, with_version
from support.fake_reads import context
from support.revoked_access import ACCESS, REVOCATION

from drengine.actions.access.approved import list_requests
from drengine.actions.access.operator_roles import HsmOperator
from drengine.actions.access.temporary_roles import GRANT, REMOVE
from drengine.actions.action import Absent, Busy, Present
from drengine.actions.consumers import revalidate
from drengine.actions.rules.key_access import key_access as rule
from drengine.actions.sql import key_access, restore_access
from drengine.actions.sql.restore_access import RESTORE_ACCESS
from drengine.common.canonical_json import plain
from drengine.common.errors import Waiting
from drengine.common.traits import Trait
from drengine.engine.state.run import StepState, StepStatus
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.key import list_possibly_purged
from drengine.estate.access.left_out import LEFT_OUT_CONSUMERS, LeftOut
from drengine.estate.access.reading import Barrier, KeyRead, RecordedAccess, Unread
from drengine.estate.azure_resources import KeyIdentity, RoleAssignment
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, SQL_SERVER, STORAGE_ACCOUNT
from drengine.estate.hsm.roles import ADMINISTRATOR, CRYPTO_OFFICER, CRYPTO_USER
from drengine.estate.signed_estate import SignedEstate

IN_100_DAYS = NOW + 100 * 86_400
DISABLED = with_version(healthy(), enabled=False)
NO_ROLE = readings.with_roles(healthy())
DELETED = replace(healthy(), keys=(KeyRead(KID, purge_date="2027-02-01"),))
NO_IDENTITY = readings.with_resource(NO_ROLE, principals=(), identity=KeyIdentity(""))
NEW_IDENTITY = readings.with_resource(NO_ROLE, principals=("new",), identity=KeyIdentity("new"))
CLOSED = readings.with_firewall(healthy(), bypass="None")
ENABLE = {"change": KID, "attributes": {"enabled": True}}


def with_own_roles(reading, *roles):
    own = [RoleAssignment(role, "/", role, "me") for role in roles]
    return readings.with_roles(reading, *reading.roles.assignments, *own)


def without_key_role(reading, *roles):
    return replace(with_own_roles(reading, *roles), keys=(KeyRead(KID, Unread(Barrier.ROLE, "")),))


class Triage:
    """A run whose gate has shown one reading. `present` is what its steps read now."""

    def __init__(self, first, *, repair=True, signed=None, **inputs):
        self.present = first
        gate = SimpleNamespace(facts=["planned-repairs"])
        self.ctx = replace(
            context(None),
            inputs={"target_hsm": "contoso", "repair": repair, **inputs},
            now_ms=1000 * NOW,
            objects=SimpleNamespace(get_object=None),
            signed=signed or SignedEstate(),
            step="restore",
            steps=[
                SimpleNamespace(id="gate", gate=gate, when=None, action=""),
                SimpleNamespace(
                    id="restore", needs=["gate"], when=None, action="sql.restore_access"
                ),
            ],
            cloud=self,
        )
        stored = asyncio.run(key_access._plan_triage(self.ctx, first))
        self.ctx = replace(self.ctx, values={"approved": stored["access"]})
        self.finish("sql.key_access", outputs=stored)

    def finish(self, action, **state):
        step = StepState(action, status=StepStatus.SUCCEEDED, ended_ms=1000 * NOW, **state)
        self.ctx = replace(self.ctx, by_action={**self.ctx.by_action, action: step})

    def in_group(self):
        self.ctx = replace(self.ctx, inputs={**self.ctx.inputs, "group": {"members": []}})
        return self

    def probe(self):
        return asyncio.run(RESTORE_ACCESS.probe(self.ctx))

    def choose_batch(self):
        assert isinstance(self.probe(), Absent)
        self.ctx = replace(self.ctx, before=asyncio.run(RESTORE_ACCESS.before(self.ctx)))
        return list(self.ctx.before["causes"].values())

    def verify(self):
        verified = asyncio.run(RESTORE_ACCESS.verify(self.ctx))
        self.ctx = replace(self.ctx, outputs={"restore": verified.outputs})
        return verified

    def fact(self):
        return asyncio.run(key_access.observe_planned_repairs(self.ctx))

    def findings(self):
        return rule({"key-access": asyncio.run(key_access.observe_key_access(self.ctx))}, self.ctx)


@pytest.fixture(autouse=True)
def _read_the_present(monkeypatch):
    async def read(ctx, _consumers):
        return ctx.cloud.present

    async def validate(_cloud, reading):
        return reading

    async def operator(_ctx):
        return HsmOperator("me")

    monkeypatch.setattr(restore_access, "read_consumers", read)
    monkeypatch.setattr(restore_access, "with_validations", validate)
    monkeypatch.setattr(restore_access, "read_operator", operator)
    monkeypatch.setattr(key_access, "read_operator", operator)


@pytest.mark.parametrize(
    ("kind", "repair"),
    [
        (MANAGED_INSTANCE, False),
        (MANAGED_INSTANCE, True),
        (SQL_SERVER, True),
        (STORAGE_ACCOUNT, True),
    ],
)
@pytest.mark.parametrize(
    ("broken", "sent"),
    [
        (DISABLED, ENABLE),
        (with_version(healthy(), exp=5), {"change": KID, "attributes": {"exp": IN_100_DAYS}}),
        (with_version(healthy(), nbf=NOW + 9), {"change": KID, "attributes": {"nbf": NOW - 300}}),
        (DELETED, {"recover": "tde"}),
        (NO_ROLE, {"grant": ["own", "/keys/tde"]}),
    ],
)
def test_each_cause_is_removed_by_one_request(kind, repair, broken, sent):
    triage = Triage(readings.with_resource(broken, type=kind), repair=repair)
    assert triage.choose_batch() == [sent]
    assert not triage.verify().findings[0].holds
    triage.present = healthy(kind)
    verified = triage.verify()
    assert (verified.findings[0].holds, verified.more) == (True, False)


def due_repair(triage):
    (repair,) = asyncio.run(RESTORE_ACCESS.list_due_repairs(triage.ctx))
    return repair


def test_a_repair_has_the_date_of_its_key_in_the_first_reading_and_now():
    triage = Triage(with_version(DISABLED, updated=NOW - 60))
    triage.present = with_version(DISABLED, updated=NOW + 60)
    repair = due_repair(triage)
    assert (repair.first_changed_ms, repair.changed_ms) == (1000 * (NOW - 60), 1000 * (NOW + 60))
    assert not repair.is_own_change


def test_a_key_that_was_deleted_again_has_another_date():
    triage = Triage(replace(DELETED, keys=(KeyRead(KID, purge_date="2027-02-01T00:00:00Z"),)))
    triage.present = replace(DELETED, keys=(KeyRead(KID, purge_date="2027-02-02T00:00:00Z"),))
    repair = due_repair(triage)
    assert repair.changed_ms - repair.first_changed_ms == 86_400_000


@pytest.mark.parametrize(("seconds_later", "is_own"), [(1, True), (3600, False)])
def test_the_runs_first_repair_of_a_key_explains_only_a_change_at_that_time(seconds_later, is_own):
    triage = Triage(with_version(DISABLED, exp=5, updated=NOW - 60))
    triage.choose_batch()
    triage.ctx = replace(triage.ctx, intent_at_ms=1000 * NOW)
    triage.present = with_version(DISABLED, updated=NOW + seconds_later)
    assert due_repair(triage).is_own_change is is_own


@pytest.mark.parametrize(("principal", "is_shared"), [("own", True), ("other", False)])
def test_the_gate_says_if_a_grant_also_undoes_an_intended_revocation(principal, is_shared):
    access = replace(ACCESS, resource=f"/keys role {principal}")
    left_out = plain(LeftOut((replace(REVOCATION, access=access),)).to_json())
    ctx = replace(Triage(NO_ROLE).ctx, requested={LEFT_OUT_CONSUMERS: left_out})
    warnings = asyncio.run(key_access._plan_triage(ctx, NO_ROLE))["triage"]["warnings"]
    assert any("srv" in warning["text"] for warning in warnings) is is_shared


def many_without_role(count):
    consumers = [
        readings.with_resource(NO_ROLE, id=name, identity=KeyIdentity(name)).consumers[0]
        for name in map(str, range(count))
    ]
    return replace(NO_ROLE, consumers=tuple(consumers))


def test_many_instances_get_their_roles_in_batches():
    roles = tuple(readings.role(str(number), "/keys") for number in range(40))
    reading = replace(many_without_role(40), recorded=RecordedAccess(roles=roles))
    assert len(Triage(reading).choose_batch()) == 32


def test_the_eleventh_role_on_a_key_is_left_to_people():
    consumers = [
        replace(access, resource=replace(access.resource, principals=(access.principal,)))
        for access in many_without_role(11).consumers
    ]
    triage = Triage(replace(NO_ROLE, consumers=tuple(consumers)))
    by_run, by_people = triage.findings()[:2]
    assert by_run.advice == "The run will assign the role."
    assert by_people.advice.startswith("The run can't make this grant")
    assert consumers[10].resource.name in by_people.message
    roles = [readings.role(*request["grant"]) for request in triage.choose_batch()]
    assert len(roles) == 10
    triage.present = readings.with_roles(triage.present, *roles)
    with pytest.raises(Waiting) as wait:
        triage.probe()
    assert "--scope /keys --role" in wait.value.hint
    assert wait.value.hint.endswith("--assignee-object-id 10")
    triage.present = readings.with_roles(triage.present, *roles, readings.role("10", "/keys"))
    assert isinstance(triage.probe(), Present)


def test_an_expired_key_first_gets_the_90_days_that_a_landing_zone_requires_of_any_update():
    (request,) = Triage(with_version(DISABLED, exp=5)).choose_batch()
    approved_at = NOW + 3 * 86_400
    assert request["attributes"]["exp"] - approved_at > 90 * 86_400


def test_if_azure_refuses_a_role_on_a_deleted_key_one_on_all_keys_helps():
    triage = Triage(with_own_roles(DELETED, ADMINISTRATOR, CRYPTO_USER))
    refused = StepState("key-roles", status=StepStatus.FAILED, error={"message": "404"})
    triage.ctx = replace(triage.ctx, by_action={**triage.ctx.by_action, GRANT.spec.name: refused})
    with pytest.raises(Waiting) as wait:
        triage.probe()
    assert "--scope /keys --role 'Managed HSM Crypto Officer'" in wait.value.hint
    officer = RoleAssignment("wider", "/keys", CRYPTO_OFFICER, "me")
    triage.present = readings.with_roles(DELETED, *triage.present.roles.assignments, officer)
    assert triage.choose_batch() == [{"recover": "tde"}]


def test_the_expiry_date_is_the_one_that_the_gate_showed():
    triage = Triage(with_version(healthy(), exp=5))
    triage.present = replace(triage.present, read_ms=1000 * (NOW + 86_400))
    assert triage.choose_batch() == triage.fact()["changes"]


def test_operations_are_added_to_those_that_the_key_has_now_and_only_with_the_input():
    broken = with_key(healthy(), operations=("sign", "wrapKey"))
    triage = Triage(broken)
    assert triage.fact()["changes"] == [{"change": KID, "operations": ["unwrapKey"]}]
    triage.present = with_key(broken, operations=("wrapKey",))
    assert triage.choose_batch()[0]["key_ops"] == ["wrapKey", "unwrapKey"]
    with pytest.raises(Waiting, match="--ops sign unwrapKey wrapKey"):
        Triage(broken, repair=False).in_group().probe()


@pytest.mark.parametrize(
    ("first", "later"),
    [
        (NO_ROLE, with_version(NO_ROLE, enabled=False)),
        (DELETED, DISABLED),
        (NO_IDENTITY, NEW_IDENTITY),
        (with_version(healthy(), nbf=NOW + 9), with_version(healthy(), exp=5)),
        (with_key(healthy(), operations=("wrapKey",)), with_key(healthy(), operations=())),
    ],
)
def test_a_repair_that_the_gate_did_not_show_needs_a_new_approval(first, later):
    triage = Triage(first)
    triage.present = later
    with pytest.raises(Waiting) as stop:
        triage.probe()
    assert stop.value.traits == (Trait.UNAPPROVED_CAUSE, Trait.PLANNED_WAIT)


def test_access_that_is_taken_away_again_is_not_restored_again():
    triage = Triage(DISABLED)
    triage.choose_batch()
    triage.present = healthy()
    triage.verify()
    triage.present = DISABLED
    assert isinstance(triage.probe(), Present)
    with pytest.raises(Waiting):
        Triage(DISABLED).in_group().probe()


def test_for_scripts_a_new_identity_still_gets_the_role_of_the_lost_one():
    triage = Triage(NO_IDENTITY, repair=False)
    assert isinstance(triage.probe(), Present), "others don't wait for it"
    with pytest.raises(Waiting, match="SystemAssigned") as wait:
        triage.in_group().probe()
    assert "patience_ms" not in wait.value.to_json()
    triage.present = NEW_IDENTITY
    assert triage.choose_batch() == [{"grant": ["new", "/keys/tde"]}]


def test_the_run_keeps_checking_after_it_has_printed_a_command():
    triage = Triage(CLOSED).in_group()
    with pytest.raises(Waiting) as wait:
        triage.probe()
    assert "--bypass AzureServices" in wait.value.hint
    assert wait.value.to_json()["patience_ms"] == 3_600_000
    triage.present = healthy()
    assert isinstance(triage.probe(), Present)


def test_an_operator_outside_the_firewall_gets_to_the_revalidation():
    triage = Triage(readings.behind(with_reason(healthy(), "AkvKeyDisabled"), Barrier.FIREWALL))
    assert all(finding.holds for finding in triage.findings())
    assert triage.fact()["operator_roles"] == []
    assert isinstance(triage.probe(), Present)
    assert isinstance(triage.in_group().probe(), Present)


@pytest.mark.parametrize(
    ("reading", "roles"),
    [
        (with_reason(healthy(), "AkvKeyDisabled"), [CRYPTO_USER]),
        (with_reason(healthy(), "AkvKeyDeleted"), [CRYPTO_USER, CRYPTO_OFFICER]),
        (healthy(STORAGE_ACCOUNT), [CRYPTO_USER, CRYPTO_OFFICER]),
        (readings.with_access(healthy(), validation=KeyValidation()), []),
    ],
)
def test_an_administrator_is_granted_the_roles_that_anyone_else_is_told_at_once(reading, roles):
    granted = Triage(without_key_role(reading, ADMINISTRATOR)).fact()["operator_roles"]
    assert granted == [{"principal": "me", "role": role, "scope": "/keys/tde"} for role in roles]
    for triage in (
        Triage(without_key_role(reading)),
        Triage(without_key_role(reading, ADMINISTRATOR), repair=False),
    ):
        assert not triage.fact().get("operator_roles")
        advice = " ".join(finding.advice for finding in triage.findings())
        assert advice.count("--assignee-object-id me") == len(roles)


def test_a_cause_that_temporary_roles_reveal_changes_the_fact_before_it_is_repaired():
    triage = Triage(without_key_role(healthy(STORAGE_ACCOUNT), ADMINISTRATOR))
    triage.finish(GRANT.spec.name)
    assert isinstance(triage.probe(), Busy)
    triage.present = with_own_roles(DISABLED, ADMINISTRATOR, CRYPTO_USER)
    assert (type(triage.probe()), triage.fact()["changes"]) == (Present, [])
    assert triage.verify().more
    assert (triage.fact()["changes"], triage.fact()["consumers"]) == ([ENABLE], ["shop"])


def test_a_gate_without_the_fact_approves_no_revealed_cause():
    triage = Triage(without_key_role(healthy(), ADMINISTRATOR))
    triage.finish(GRANT.spec.name)
    triage.ctx.steps[0].gate.facts = ["lost-access"]
    triage.present = DISABLED
    assert "repairs" not in triage.verify().outputs
    with pytest.raises(Waiting, match="no one has approved"):
        triage.probe()


@pytest.mark.parametrize(("condition", "asks_again"), [("${a}", True), ("${b}", False)])
def test_a_conditional_gate_asks_again_only_if_the_repair_has_its_condition(condition, asks_again):
    triage = Triage(without_key_role(healthy(), ADMINISTRATOR))
    triage.finish(GRANT.spec.name)
    gate, repair = triage.ctx.steps
    gate.when, repair.when = "${a}", condition
    triage.present = DISABLED
    assert ("repairs" in triage.verify().outputs) is asks_again


def test_roles_that_a_stop_has_removed_need_a_new_approval():
    reading = readings.with_access(healthy(), validation=KeyValidation("AkvKeyDisabled"))
    triage = Triage(without_key_role(reading, ADMINISTRATOR))
    triage.finish(GRANT.spec.name)
    triage.finish(REMOVE.spec.name, sends=1)
    with pytest.raises(Waiting, match="Crypto User on /keys/tde: no one has approved"):
        triage.probe()


def test_the_gate_marks_what_no_owner_has_signed_and_an_unknown_principal():
    signed = SignedEstate(version=1, known=["own"])
    known, new = Triage(NO_ROLE, signed=signed).fact(), Triage(NEW_IDENTITY, signed=signed).fact()
    assert (known["unsigned"], known["unknown"]) == ([], [])
    assert (new["unsigned"], new["unknown"]) == (["new"], ["new"])
    assert Triage(replace(NEW_IDENTITY, recorded=RecordedAccess())).fact()["unknown"] == []


def test_the_gate_lists_applications_on_the_key_and_a_compromised_version():
    triage = Triage(
        readings.with_roles(DISABLED, readings.role(), readings.role("app")),
        signed=SignedEstate(version=1, consumers={"billing": "app", "crm": "other"}),
        compromised_versions=[f"tde/{'a' * 32}", "tde/other"],
    )
    assert triage.fact()["consumers"] == ["billing", "shop"]
    assert sum("COMPROMISED" in finding.message for finding in triage.findings()) == 1


@pytest.mark.parametrize(
    ("reading", "holds", "text"),
    [
        (with_reason(healthy(), "AkvKeyDisabled"), True, "only revalidates"),
        (healthy(), False, "no database is inaccessible"),
        (replace(healthy(), consumers=()), False, "no running consumer"),
        (replace(healthy(), hsm=None), False, "it was probably purged"),
        (replace(healthy(), hsm=None, why_hsm_unknown="403"), False, "exists is not known: 403"),
    ],
)
def test_a_triage_that_cannot_help_is_refused(reading, holds, text):
    (finding,) = Triage(reading).findings()
    assert (finding.holds, text in finding.message) == (holds, True)


def test_an_earlier_release_has_approved_recovering_a_key_that_it_could_not_see():
    access = {"instances": [], "keys": [{"kid": KID, "name": "tde/a", "problem": "is not there"}]}
    assert list_requests(access) == []
    triage = Triage(DELETED, repair=False)
    triage.ctx = replace(triage.ctx, values={"approved": access}, by_action={})
    assert triage.choose_batch() == [{"recover": "tde"}]


def test_outside_the_firewall_a_server_s_failed_revalidation_gets_the_command(monkeypatch):
    reading = readings.behind(healthy(SQL_SERVER), Barrier.FIREWALL)
    monkeypatch.setattr(revalidate, "read_access", AsyncMock(return_value=reading))
    values = {"hsm": "contoso", "consumer": reading.consumers[0].resource.to_json()}
    ctx = replace(context(None, values=values), cloud=AsyncMock())
    advice = asyncio.run(revalidate._advise_from_outside(ctx, "AzureKeyVaultKeyDisabled"))
    assert advice.endswith(f"-n tde --version {KID[-32:]} --enabled true")


def test_the_gate_lists_everyone_who_shares_the_identity_that_gets_a_role():
    reading = with_reason(readings.with_roles(healthy(), readings.role("group")), "")
    files = readings.with_resource(healthy(STORAGE_ACCOUNT), name="files")
    triage = Triage(
        replace(reading, consumers=(*reading.consumers, *files.consumers)),
        signed=SignedEstate(version=1, consumers={"billing": "own", "crm": "other"}),
    )
    assert triage.fact()["consumers"] == ["billing", "files", "shop"]


@pytest.mark.parametrize(("approved", "awaited"), [([], 1), (["files"], 2)])
def test_a_consumer_whose_region_is_down_holds_up_only_its_own_repair(approved, awaited):
    (instance,) = DISABLED.consumers
    files = replace(instance.resource, id="/files", name="files", type=STORAGE_ACCOUNT)
    down = replace(instance, resource=files, unread=Unread(Barrier.OTHER, "503", is_transient=True))
    triage = Triage(replace(DISABLED, consumers=(instance, down)))
    assert triage.choose_batch() == [ENABLE]
    repairs = triage.ctx.by_action["sql.key_access"].outputs["repairs"]
    repairs["consumers"] += approved
    assert len(key_access._list_awaited(triage.ctx, triage.present)) == awaited


MISSING = with_own_roles(replace(healthy(), keys=(KeyRead(KID),)), ADMINISTRATOR, CRYPTO_USER)
UNREADABLE = without_key_role(healthy(), ADMINISTRATOR)


def after_seeing_a_purge(present):
    """Return a group's step, after the main step's temporary role has found the key purged."""
    triage = Triage(MISSING)
    triage.present = with_key(MISSING, purge_date="")
    learned = triage.verify().outputs["purged_keys"]
    triage.ctx = replace(triage.ctx, purged_keys=lambda: learned, outputs={})
    triage.present = present
    return triage.in_group()


@pytest.mark.parametrize(
    "present",
    [
        MISSING,
        readings.with_access(UNREADABLE, validation=KeyValidation("AzureKeyVaultKeyNameNotFound")),
    ],
    ids=["without Crypto Officer", "without any key role"],
)
def test_a_key_stays_purged_after_the_role_that_showed_it_has_ended(present):
    with pytest.raises(Waiting) as wait:
        after_seeing_a_purge(present).probe()

    (line,) = wait.value.commands
    assert line.startswith("az keyvault restore start --hsm-name contoso --key-name tde ")
    assert "key recover" not in wait.value.hint


@pytest.mark.parametrize(
    "present",
    [healthy(), UNREADABLE, readings.with_access(UNREADABLE, validation=KeyValidation())],
    ids=["listed", "unreadable", "validated"],
)
def test_a_remembered_purge_doesnt_block_a_key_that_may_be_restored(present):
    assert isinstance(after_seeing_a_purge(present).probe(), Present)


@pytest.mark.parametrize(("purge_date", "names"), [(None, ["tde"]), ("2027-02-01", []), ("", [])])
def test_a_key_may_be_purged_only_until_a_read_shows_its_fate(purge_date, names):
    reading = with_key(MISSING, purge_date=purge_date)

    assert list_possibly_purged(reading, diagnose(reading)) == names


def test_without_an_inventory_the_restore_takes_the_newest_backup_before_the_incident():
    url = "https://backups.blob.core.windows.net/hsm"
    folders = [f"mhsm-contoso-202701{day}00000000" for day in (12, 13, 15)]
    triage = Triage(MISSING, found_container_url=url, incident_at="2027-01-14T00:00:00Z")
    triage.storage = SimpleNamespace(list_folders=AsyncMock(return_value=folders))
    triage.present = with_key(MISSING, purge_date="")

    restore = triage.verify().outputs["purged_keys"]["tde"]

    assert restore.endswith(f"backups --blob-container-name hsm --backup-folder {folders[1]}")


@pytest.mark.parametrize(("reading", "is_marked"), [(MISSING, True), (DELETED, False)])
def test_the_gate_marks_a_key_that_may_be_purged_so_that_no_time_is_promised(reading, is_marked):
    traits = [trait for finding in Triage(reading).findings() for trait in finding.traits]

    assert (Trait.MAY_BE_PURGED in traits) is is_marked
