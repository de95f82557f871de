"""A loss of access that was accepted as intended stays, and covers nothing else."""

from dataclasses import replace

import pytest
from support.access_readings import healthy, with_roles
from support.key_states import state_of
from support.revoked_access import (
    ACCESS,
    BATCH,
    KEY_ACCEPTANCE,
    KEYS,
    MI,
    REVOCATION,
    ROLE_ACCEPTANCE,
    SRV,
    inventory,
    lost,
    lost_role,
    role,
)

from drengine.actions.gate_wording.findings import caution_of
from drengine.common.canonical_json import plain
from drengine.common.errors import InputError
from drengine.engine.state.tasks import JobKind, ManualTask
from drengine.estate.access.chain import Link
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.left_out import LEFT_OUT_CONSUMERS, LeftOut
from drengine.estate.access.revocations import Standing, judge_revoked, list_revoked
from drengine.estate.access.verdict import VerdictReason
from drengine.estate.consumers.key_problems import DISABLED
from drengine.estate.differences.records import Kind
from drengine.runbook.types.runbook import RunClass


@pytest.mark.parametrize(
    ("acceptance", "checked", "names"),
    [
        (ROLE_ACCEPTANCE, inventory(lost_role()), ["srv"]),
        (ROLE_ACCEPTANCE, inventory(lost_role("/keys/old")), []),
        (ROLE_ACCEPTANCE, inventory(lost_role(), roles=[role("p-srv", "/keys/tde")]), []),
        (f"group-role role-p-srv {BATCH}", inventory(lost_role()), []),
        (KEY_ACCEPTANCE, inventory(lost("key", "tde/v1", DISABLED), disabled="v1"), ["mi"]),
        (KEY_ACCEPTANCE, inventory(lost("key", "tde/v2", DISABLED), disabled="v2"), ["srv"]),
        (KEY_ACCEPTANCE, inventory(lost("key", "tde/v0", DISABLED), disabled="v0"), []),
        (KEY_ACCEPTANCE, inventory(lost("key", "tde/v1", "has expired")), []),
    ],
)
def test_only_the_lost_role_or_disabled_version_in_use_is_a_revocation(acceptance, checked, names):
    assert [access.name for access in list_revoked(acceptance, checked, {})] == names


@pytest.mark.parametrize(
    ("checked", "standing"),
    [
        (inventory(lost_role()), Standing.IN_FORCE),
        (inventory(roles=[role("p-srv", "/keys/tde")]), Standing.RETURNED),
        (inventory(lost_role(found_at="2027-02-01T03:00:00Z")), Standing.OUTDATED),
        ({**inventory(), "consumers": []}, None),
    ],
)
def test_a_revocation_is_in_force_only_until_the_access_returns(checked, standing):
    assert judge_revoked(ACCESS, checked, {}) is standing


@pytest.mark.parametrize(
    ("standing", "is_left_out", "is_counted"),
    [
        (Standing.IN_FORCE, True, False),
        (Standing.SIGNER_LEFT, True, True),
        (Standing.RETURNED, True, True),
        (Standing.EARLIER_RELEASE, False, True),
    ],
)
def test_each_acceptance_is_shown_but_only_one_in_force_excuses(standing, is_left_out, is_counted):
    chosen = LeftOut.choose([replace(REVOCATION, standing=standing)], include=[])
    left_out = LeftOut.of_plan({LEFT_OUT_CONSUMERS: plain(chosen.to_json())})
    assert (left_out.has(SRV.upper()), left_out.has(MI)) == (is_left_out, False)
    assert left_out.excuse(SRV, state_of(VerdictReason.NO_ROLE, "")).is_counted is is_counted
    (warning,) = left_out.describe({"groups": []}, RunClass.INCIDENT)
    assert all(word in warning.message for word in ("srv", "olga", "1970-01-01", "offboarded"))


@pytest.mark.parametrize(
    ("principals", "checked", "standing"),
    [
        ([], inventory(), Standing.IN_FORCE),
        (["p-new"], inventory(lost_role()), Standing.IN_FORCE),
        (["p-new"], inventory(roles=[role("p-new")]), Standing.RETURNED),
        (["p-new"], inventory(lost(str(Kind.ROLE_MISSING), "/keys r p-new")), Standing.OUTDATED),
    ],
)
def test_a_revocation_survives_a_change_of_identity(principals, checked, standing):
    checked["consumers"][0]["principals"] = principals
    assert judge_revoked(ACCESS, checked, {}) is standing


def test_a_revocation_survives_a_change_of_key():
    disabled = inventory(lost("key", "tde/v1", DISABLED), disabled="v1")
    (access,) = list_revoked(KEY_ACCEPTANCE, disabled, {})
    disabled["instances"][0]["protector"]["uri"] = f"{KEYS}/tde/v2"
    assert judge_revoked(access, disabled, {}) is Standing.RETURNED


@pytest.mark.parametrize("left_out", [LeftOut((REVOCATION,)), LeftOut(excluded=("srv",))])
def test_the_task_of_a_consumer_that_is_left_out_begins_with_a_decision(left_out):
    task = ManualTask("MT-1", "owner", "assign the role")
    assert left_out.ask_first(task, SRV).job == JobKind.LEFT_OUT
    assert left_out.ask_first(task, MI) == task


def test_a_revocation_excuses_no_other_cause():
    state = state_of(VerdictReason.NO_IDENTITY, "")
    assert LeftOut((REVOCATION,)).excuse(SRV, state) == state


@pytest.mark.parametrize(
    ("working_links", "counts"), [((), False), ((Link.KEY,), False), ((Link.ROLE,), True)]
)
def test_a_revoked_consumer_has_its_key_only_if_its_role_is_read_as_working(working_links, counts):
    state = replace(state_of(VerdictReason.PROVED), working_links=working_links)
    excused = LeftOut((REVOCATION,)).excuse(SRV, state)
    assert (excused.is_counted, excused.has_key) == (counts, counts)


def test_the_inputs_include_a_revoked_consumer_and_exclude_another_that_still_counts():
    left_out = LeftOut.choose([REVOCATION], include=["SRV"], exclude=["mi"])
    assert (left_out.has(SRV), left_out.has(MI)) == (False, True)
    assert left_out.excuse(MI, state_of(VerdictReason.NO_ROLE, "")).may_lack_key
    assert len(list(left_out.describe({"groups": []}, RunClass.INCIDENT))) == 2


def test_no_repair_is_announced_for_a_consumer_that_is_left_out():
    diagnosis = diagnose(with_roles(healthy()))
    (cause,) = diagnosis.causes
    name = cause.consumers[0].name
    assert LeftOut(excluded=("other",)).without_their_causes(diagnosis).causes == (cause,)
    assert LeftOut(excluded=(name,)).without_their_causes(diagnosis).causes == ()


@pytest.mark.parametrize(("include", "exclude"), [(["svr"], []), (["srv"], [SRV])])
def test_a_mistyped_or_contradictory_input_is_refused(include, exclude):
    with pytest.raises(InputError):
        LeftOut.choose([REVOCATION], include, exclude)


@pytest.mark.parametrize(
    ("discovery", "may_regain"),
    [
        ({"backup": {"folder": "mhsm-contoso-2027010103000000"}}, True),
        ({"backup": {"folder": "mhsm-contoso-2027010303000000"}}, False),
        ({"standby": {"name": "spare"}}, True),
        ({}, False),
    ],
)
def test_the_gate_says_that_older_keys_and_roles_give_access_anyway(discovery, may_regain):
    (warning,) = LeftOut((REVOCATION,)).describe({"groups": [], **discovery}, RunClass.INCIDENT)
    caution = caution_of(warning.to_json())
    assert ("may REGAIN ACCESS" in caution.summary) is may_regain
    assert ("leaves out" in caution.text) is not may_regain
