"""A kit and enrolments of release 0.5.0 keep working, also while some laptops still have it."""

import os
import shutil
from contextlib import closing

import pytest
from replay.promised.program import Program
from replay.promised.release import released_code, why_not
from support import launcher
from support.custodian_team import UNLOCK, CustodianTeam, counted_custodians

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

RELEASE = "033d74b4"
CUSTODIANS = ["ada", "ben"]
IS_WHOLE = "TWO_YEAR_TEAMS" in os.environ  # CI has no time for the checks and the first ceremony


class MixedTeam(CustodianTeam):
    """Everyone has the release, except the people in `upgraded`."""

    def __init__(self, folder, stack, root):
        super().__init__(folder, stack)
        self.root, self.upgraded = root, set()
        env, cwd = self.place("olga")
        self.released = stack.enter_context(closing(Program(root, cwd, env)))

    def place(self, name):
        env, cwd = super().place(name)
        if name not in self.upgraded:
            env["PYTHONPATH"] = f"{self.root}:{launcher.GUARD}"
        return env, cwd

    def do(self, name, *words, codes=(0,)):
        if words == ("check",) and not IS_WHOLE:
            return None
        if name in self.upgraded:
            return super().do(name, *words, codes=codes)
        home = {"DRENGINE_HOME": self.place(name)[0]["DRENGINE_HOME"]}
        return self.released.json(*words, code=10 if words == ("check",) else 0, env=home)

    def open(self, kind, name, *words, **options):
        class Released(kind):
            program = launcher.real_command()

        return super().open(kind if name in self.upgraded else Released, name, *words, **options)


def test_custodians_with_either_release_and_either_kind_of_key_hold_one_ceremony(tmp_path):
    if reason := why_not(RELEASE):
        pytest.skip(reason)
    with released_code(RELEASE) as root, MixedTeam.in_lab(tmp_path, root) as team:
        team.protect("connected")
        assert (tmp_path / "ben/home/me/signing.key").exists()
        address = team.address()
        files = ("--custodian-key", team.domain["keys"][1], "--sd-file", team.domain["file"])
        prove = ("ben", "join", *files, "--acknowledge", *UNLOCK)

        team.upgraded = {"olga", "ben", "cleo"}
        assert team.do(*prove)["can_contribute"]
        if IS_WHOLE:
            assert counted_custodians(team.check(), CUSTODIANS) == CUSTODIANS
            team.assert_ceremony_succeeds(*CUSTODIANS)
        assert team.address() == address, "no owner had to sign anything"

        # The release told ben to copy only one of his two signing keys.
        copy = shutil.copy(tmp_path / "ben/home/me/person.key", tmp_path)
        shutil.rmtree(tmp_path / "ben")
        assert team.do("ben", "join", *address, "--key", copy, *UNLOCK)["can_contribute"] is False
        team.upgraded = {"ada", "ben"}
        team.do("olga", "people", "--admit", team.do(*prove)["code"], *UNLOCK)
        team.assert_ceremony_succeeds(*CUSTODIANS)
