"""The auditor's package of a release's drill still verifies, with the same figures."""

from pathlib import Path

import pytest
from support.forged_bundles import verify_standalone

from drengine.evidence.operations.package import verify_package


@pytest.mark.slow
@pytest.mark.tools("openssl")
@pytest.mark.parametrize("release", ["0.6.0"])
def test_the_package_of_a_release_verifies(release):
    folder = Path(__file__).parent / "packages" / release
    check = verify_package(folder / "package.zip", lambda _: folder / "trust")
    assert check.problems == []
    script = verify_standalone(folder / "package.zip", folder / "trust")
    assert script.returncode == 0, script.stdout
    figures = check.result.figures
    assert (figures["is_protected"], figures["consumers"]) == (True, [3, 3])


@pytest.mark.slow
@pytest.mark.tools("openssl")
def test_the_stored_package_of_a_quarter_verifies_with_the_same_figures():
    folder = Path(__file__).parent / "packages" / "period"
    check = verify_package(folder / "package.zip", lambda _: folder / "trust")
    assert check.problems == []
    script = verify_standalone(folder / "package.zip", folder / "trust")
    assert script.returncode == 0, script.stdout
    rows = [(row.category, row.has_failed, len(row.runs)) for row in check.report.events]
    assert rows == [("test", True, 1), ("incident", False, 2)]
    assert check.report.checks.longest_gap.days == 89
