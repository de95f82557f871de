"""People finish with `az` what a cancelled run began, and `recover` closes the incident."""

import json
import re
import zipfile
from collections import Counter

import pytest
from campaigns.estates.teams import AZ, Teams
from support.ceremony_people import AtTerminal
from support.lab_keys import ask_hsm
from support.night import Night
from support.without_kit import GATE, usual_answers

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.tools(str(AZ)), pytest.mark.timeout(900)]

HSM = "contoso--hsm"
NOTE = "Ben finished it with az"
SECRET = ("--passphrase", "env:PASS")


class CancelledNight(Night):
    """The operator cancels the recovery at the first wait after one of its effects."""

    def begin_and_cancel(self, disaster, effect):
        self.protect("connected")
        commands.disaster(self.lab, disaster)
        self.before, self.effect = len(commands.log(self.lab)), effect
        operator = self.operator()
        with pytest.raises(_Reached):
            self.answer_waits(operator)
        operator.kill()
        run = self.views()[0].root_run
        self.effect = ""
        self.do("olga", "cancel", run, "--reason", "we finish it by hand", *SECRET)

    def waits(self):
        if self.effect and self.effects()[self.effect]:
            raise _Reached
        return super().waits()

    def operator(self):
        operator = super().operator()
        operator.answers["When did the incident begin"] = ""
        return operator

    def effects(self):
        return Counter(call["effect"] for call in commands.log(self.lab)[self.before :])

    def az(self, line):
        done = Teams(self.lab, ()).run_as_operator(line)
        assert done.returncode == 0, done.stderr
        commands.set_clock(self.lab, speed=60)

    def close(self):
        """Run `recover` to its end; return the record's text, and what `verify` says."""
        operator = self.answer_waits(self.operator())
        assert operator.finish() == 0
        assert 'Start option "Prove"' in operator.said
        assert "Approve restoring access" not in operator.said
        self.do("olga", "note", self.views()[1].root_run, NOTE, "--as", "olga")
        package = self.folder / "package.zip"
        self.do("olga", "report", "--package", package, *SECRET)
        verified = self.do("olga", "verify", package)
        with zipfile.ZipFile(package) as archive:
            page = archive.read("record.html").decode().partition("<main>")[2]
        record = " ".join(re.sub("<[^>]+>", " ", page).split())
        self.log("record", record)
        return record, verified

    def incident_states(self):
        incidents = self.do("olga", "check", codes=(0, 10))["incidents"]
        return [incident["state"] for incident in incidents]


class _Reached(Exception):
    pass


def assert_one_package_tells_who_did_what(night, record, verified):
    cancelled, proof, follow_up = night.views()
    runs = {run["folder"].removeprefix("runs/") for run in verified["runs"]}
    assert runs == {view.root_run for view in (cancelled, proof, follow_up)}
    assert verified["problems"] == []
    assert proof.protection.is_protected
    assert record.startswith("Recovered, with open tasks; protected")
    assert "That run was cancelled on" in record
    assert "a check by olga found the outage over, and changed nothing" in record
    assert "Service back (the recovery time): No later than" in record
    assert f"{NOTE} (added by olga" in record
    assert not any(step.sends for step in proof.root.steps.values())
    began = [view.root.first_record["inputs"]["incident_at"] for view in (cancelled, proof)]
    assert began[0] == began[1]
    assert night.incident_states() == ["protected"]


@pytest.mark.long
def test_an_undelete_is_cancelled_and_people_revalidate_the_databases(tmp_path):
    with CancelledNight.in_lab(tmp_path) as night:
        night.begin_and_cancel("hsm-deleted", "hsm.recover")
        commands.advance_clock(night.lab, 900)
        group = "/subscriptions/{subscription}/resourceGroups/{resource_group}"
        instance = f"{group}/providers/Microsoft.Sql/managedInstances/mi"
        revalidate = f"{instance}/encryptionProtector/current/revalidate?api-version=2023-08-01"
        night.az(f"az rest --method post --url '{revalidate}'".format(**commands.status(night.lab)))
        commands.advance_clock(night.lab, 3 * 3600)  # too late for the RTO, but nobody knows that
        assert night.incident_states() == ["cancelled"]

        record, verified = night.close()

        assert_one_package_tells_who_did_what(night, record, verified)
        assert night.effects()["hsm.recover"] == 1
        assert "Requested; the run was cancelled before it saw the result." in record
        assert verified["verdict"] == "recovered"


@pytest.mark.long
def test_a_rebuild_is_cancelled_after_its_upload_and_people_restore_the_keys(tmp_path):
    with CancelledNight.in_lab(tmp_path) as night:
        night.begin_and_cancel("hsm-purged", "hsm.domain.upload")
        commands.advance_clock(night.lab, 900)
        estate = commands.status(night.lab)
        backup = night.views()[0].root.first_record["inputs"]["backup"]
        storage = "--storage-account-name {account} --blob-container-name {container}"
        place = (
            f"--hsm-name {HSM} {storage.format(**estate['storage'])} --use-managed-identity true"
        )
        night.az(f"az keyvault backup start {place}")
        night.az(f"az keyvault restore start {place} --backup-folder {backup}")
        commands.advance_clock(night.lab, 900)

        record, verified = night.close()

        assert_one_package_tells_who_did_what(night, record, verified)
        effects = night.effects()
        assert [effects[f"hsm.{name}"] for name in ("create", "domain.upload", "restore")] == [
            1
        ] * 3
        assert "Keys of ada and ben" in record
        assert "someone restored them outside drengine" in record
        assert f"every key of the backup {backup}" in record


@pytest.mark.long
def test_without_a_kit_recover_names_and_closes_the_incident_of_a_cancelled_repair(tmp_path):
    with CancelledNight.in_lab(tmp_path) as night:
        commands.set_clock(night.lab, speed=60)
        version = ask_hsm(night.lab, HSM, "GET", "keys/tde")["key"]["kid"].rpartition("/")[2]
        commands.disaster(night.lab, "key-disabled")
        commands.advance_clock(night.lab, 700)
        answers = usual_answers(())
        del answers[GATE]
        operator = night.open(AtTerminal, "olga", "recover", answers=answers)
        operator.expect(GATE)
        operator.kill()
        cancelled = night.views()[0].root_run
        night.do("olga", "cancel", cancelled, "--reason", "we finish it by hand", "--yes")
        key = f"--hsm-name {HSM} -n tde --version {version}"
        night.az(f"az keyvault key set-attributes {key} --enabled true")
        commands.advance_clock(night.lab, 1800)

        refusal = night.do("olga", "recover", codes=(3, 8))
        assert f"The incident {cancelled} is still open" in json.dumps(refusal)

        operator = night.open(AtTerminal, "olga", "recover", answers=usual_answers(()))
        assert operator.finish() in (0, 10)
        assert 'Start option "Prove"' in operator.said
        proof = night.views()[1].root.first_record["inputs"]
        assert (proof["continues"], proof["only_prove"]) == (cancelled, True)
        assert "is still open" not in json.dumps(night.do("olga", "recover", codes=(3, 8)))
