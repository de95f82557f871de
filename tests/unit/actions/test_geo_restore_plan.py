"""A geo-restore's plan knows which instances can't take a backup."""

import pytest

from drengine.actions.geo_restore.plan_restore import is_older_policy


@pytest.mark.parametrize(
    ("target", "source", "is_older"),
    [
        ("SQLServer2022", "AlwaysUpToDate", True),
        ("SQLServer2022", "SQLServer2025", True),
        ("SQLServer2022", "SQLServer2022", False),
        ("AlwaysUpToDate", "SQLServer2022", False),
        ("", "AlwaysUpToDate", False),
        ("SQLServer2022", "SQLServer2099", False),
    ],
)
def test_a_target_is_doubted_only_for_a_policy_that_is_known_to_be_older(target, source, is_older):
    assert is_older_policy(target, source) is is_older
