"""What the operator may not do is told before anybody is woken up, and refuses nothing."""

import pytest

pytestmark = pytest.mark.slow


def test_a_right_that_is_lacking_is_told_with_the_plan(poor_place):
    code, said, _ = poor_place.plan()
    assert code == 0
    assert "would be refused" not in said
    assert "declare would begin with warnings" in said
    assert "may not do Microsoft.Sql/managedInstances/keys/write on sqlmi-a, sqlmi-b," in said
    assert "SQL Managed Instance Contributor" in said


def test_a_policy_that_denies_the_new_hsm_is_told_with_the_plan(poor_place):
    code, said, _ = poor_place.plan()
    assert code == 0
    assert "an Azure Policy would deny contoso--new: /subscriptions/" in said
    assert "az policy exemption create -n contoso--new -g contoso-dr" in said


def test_whoever_has_all_rights_is_not_warned_of_them(place):
    code, said, _ = place.plan()
    assert code == 0
    assert "rights:" not in said
