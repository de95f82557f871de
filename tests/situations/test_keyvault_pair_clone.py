"""The second vault of a failover group gets the keys of the first; no request is doubled."""

import json

import pytest
from support.vaults import create_key

from drengine.lab import commands
from drengine.lab.hsm.jose import b64, seal_direct
from drengine.lab.hsm.keysapi import BACKUP_KID

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

RUNBOOK = "keyvault-pair-clone"


def text_of(result):
    return "".join(path.read_text() for path in (result.evidence / "journals").iterdir())


def test_a_lost_answer_to_the_restore_is_looked_after_and_each_instance_gets_its_own_vault(hold):
    def lose_the_answer(lab):
        commands.add_fault(lab, kind="reset-after", method="POST", path="/keys/restore")

    result, sent = hold(RUNBOOK, lose_the_answer)
    assert (result.exit_code, result.verdict, result.problems) == (0, "finished", ())
    assert sent.count("hsm.key.restore") == 1
    assert sent.count("sql.protector.set") == 1  # the primary has its own vault's key already
    facts = json.loads((result.evidence / "facts.json").read_bytes())
    assert [row["status"] for row in facts["databases"]] == ["Online"] * 4
    told = text_of(result)
    assert "sqlmi-b: protector is contoso--ne_tde-2025_" in told
    assert "sqlmi-a: protector is contoso--we_tde-2025_" in told
    # every backup of a key begins alike, with the head of its encryption
    backup = b64(seal_direct(bytes(64), b"", BACKUP_KID).encode())[:80]
    kept = [path for path in result.evidence.rglob("*") if path.is_file()]
    assert not [path for path in kept if backup.encode() in path.read_bytes()]


def test_another_key_of_the_name_in_the_second_vault_stops_the_run_before_any_change(hold):
    result, sent = hold(RUNBOOK, lambda lab: create_key(lab, "contoso--ne", "tde-2025"))
    assert result.verdict == "not finished"
    assert "contoso--ne has another key of the name tde-2025" in " ".join(result.reasons)
    assert "keyvault-pair-rotate" in text_of(result)
    assert not {"hsm.key.restore", "vault.policies", "sql.key.link"} & set(sent)


@pytest.mark.situations
def test_a_lost_answer_to_the_switch_is_looked_after_and_the_request_not_repeated(hold):
    def lose_the_answer(lab):
        commands.add_fault(lab, kind="reset-after", method="PUT", path=".*/encryptionProtector/.*")

    result, sent = hold(RUNBOOK, lose_the_answer)
    assert (result.exit_code, result.verdict) == (0, "finished")
    assert sent.count("sql.protector.set") == 1
