"""One person who holds every role can't pass a gate of their own run alone."""

import pytest
from support.night import ROLES, Night

from drengine.host.home import Home
from drengine.lab import commands
from drengine.runs.status.view import read_run

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SECRET = ("--passphrase", "env:PASS")
ANY_EXIT = range(20)


@pytest.fixture(scope="module")
def night(tmp_path_factory):
    with Night.in_lab(tmp_path_factory.mktemp("night")) as started:
        started.protect("connected")
        started.do("olga", "people", "--role", f"olga={ROLES}", *SECRET)
        commands.disaster(started.lab, "hsm-purged")
        yield started


@pytest.mark.parametrize(
    ("machine", "options", "target", "approvers"),
    [
        ("olga", SECRET, "contoso--named", ("approver:ines",)),
        ("olga", (), "contoso--locked", ("approver:ines", "approver:cleo")),
        ("empty", (), "contoso--empty", ("approver:olga", "approver:ines")),
    ],
    ids=["with --initiator", "without a passphrase", "from an empty home"],
)
def test_the_first_gate_waits_for_someone_else(night, machine, options, target, approvers):
    kit = ("--kit", night.kit, "--words", night.do("olga", "people")["words"])
    plan = night.folder / f"{target}.json"
    night.do(machine, "recover", *kit, "--input", f"target_hsm={target}", "--out", plan)
    start = ("run", plan, *kit, "--initiator", "night-shift", *options)
    run = night.do(machine, *start, codes=ANY_EXIT)["run"]

    def first_gate_after_approvals_of(*names):
        for name in names:
            key = ("--key", night.folder / name / "home/me/person.key", *SECRET)
            role = () if name == "cleo" else ("--role", "incident-commander")
            decision = ("approve", run, "declare", "--as", name, *role, "--yes")
            night.do(machine, *decision, *key, codes=ANY_EXIT if name == "olga" else (0,))
        night.do(machine, "resume", run, *options, codes=ANY_EXIT)
        with Home(night.folder / machine / "home", night.lab).open() as store:
            return read_run(store, run).root.steps["declare"]

    try:
        for _ in range(2):
            assert not first_gate_after_approvals_of("olga").status.is_done
        others = (actor.removeprefix("approver:") for actor in approvers)
        passed = first_gate_after_approvals_of(*(name for name in others if name != "olga"))
        assert (passed.status.is_done, passed.gate.approvers) == (True, approvers)
    finally:
        night.do(machine, "cancel", run, "--reason", "the test is over", "--yes")
        night.do(machine, "resume", run, *options, codes=ANY_EXIT)
