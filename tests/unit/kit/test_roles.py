"""`check` asks for each operator whether the gates could be passed if they started the run."""

from support import kits

from drengine.kit.roles import gates_of, known_roles, parse_roles
from drengine.protect.check.findings import people_findings

OWNS_DATA = "database-owner"
OTHER_ROLES = [role for role in known_roles(gates_of(None))[2:] if role != OWNS_DATA]


def role_findings(folder, **roles_by_name):
    content = kits.first_content()
    for name, roles in {"ada": OTHER_ROLES, "ben": OTHER_ROLES, **roles_by_name}.items():
        content = kits.with_person(content, name, *roles)
    with kits.Site(folder, content).open() as kit:
        return [finding for finding in people_findings(kit) if finding.rule == "roles"]


def test_approver_means_the_roles_of_all_gates_unless_it_is_a_role_itself():
    known = ["owner", "operator", "auditor", "database-owner"]
    assert parse_roles([" Approver"], known) == ("auditor", "database-owner")
    assert parse_roles(["approver,owner"], known) == ("owner", "auditor", "database-owner")
    assert parse_roles(["approver"], [*known, "approver"]) == ("approver",)


def test_a_deputy_who_alone_has_a_role_is_named_with_the_remedy(tmp_path):
    *_, finding = role_findings(tmp_path, dora=["operator", OWNS_DATA])
    assert finding.message == "if dora starts a run, nobody else has the role database-owner"
    assert finding.advice.endswith("drengine people --role NAME=database-owner")
    assert not finding.stops


def test_the_only_operator_s_only_role_still_stops_a_recovery(tmp_path):
    finding, *_ = role_findings(tmp_path, olga=[OWNS_DATA])
    assert finding.message == (
        "nobody has the role database-owner, not counting olga, who starts the runs"
    )
    assert finding.stops


def test_a_role_that_nobody_has_is_reported_once_for_all_operators(tmp_path):
    messages = [finding.message for finding in role_findings(tmp_path, dora=["operator"])]
    assert messages == ["nobody has the role database-owner"]


def test_operators_who_can_approve_each_other_s_runs_are_no_finding(tmp_path):
    both = ["operator", OWNS_DATA]
    assert role_findings(tmp_path, olga=both, dora=both, emil=[OWNS_DATA]) == []
