"""A key of a new name protects the group; it is made once, and nobody else's is used."""

import pytest
from support.vaults import create_key

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

RUNBOOK = "keyvault-pair-rotate"


def text_of(result):
    return "".join(path.read_text() for path in (result.evidence / "journals").iterdir())


def test_a_lost_answer_to_the_creation_makes_no_second_key_and_both_instances_get_the_new_one(hold):
    def lose_the_answer(lab):
        commands.add_fault(lab, kind="reset-after", method="POST", path="/keys/tde-2026/create")

    result, sent = hold(RUNBOOK, lose_the_answer)
    assert (result.exit_code, result.verdict, result.problems) == (0, "finished", ())
    assert (sent.count("hsm.key.create"), sent.count("hsm.key.restore")) == (1, 1)
    assert sent.count("sql.protector.set") == 2
    told = text_of(result)
    switched = [told.index(f"{name}: protector is contoso") for name in ("sqlmi-b", "sqlmi-a")]
    assert switched == sorted(switched)  # the secondary first
    assert "sqlmi-b: protector is contoso--ne_tde-2026_" in told
    assert "sqlmi-a: protector is contoso--we_tde-2026_" in told
    assert "hsm.key.delete" not in sent


@pytest.mark.situations
def test_a_key_that_someone_else_makes_under_the_new_name_is_not_touched(hold):
    result, sent = hold(RUNBOOK, lambda lab: create_key(lab, "contoso--we", "tde-2026"))
    assert result.verdict == "not finished"
    assert "contoso--we has a key tde-2026 already" in " ".join(result.reasons)
    assert sent.count("hsm.key.create") == 1  # the other one
    assert "hsm.key.restore" not in sent


@pytest.mark.situations
def test_a_lost_answer_to_the_restore_is_looked_after_and_the_request_not_repeated(hold):
    def lose_the_answer(lab):
        commands.add_fault(lab, kind="reset-after", method="POST", path="/keys/restore")

    result, sent = hold(RUNBOOK, lose_the_answer)
    assert (result.exit_code, result.verdict) == (0, "finished")
    assert sent.count("hsm.key.restore") == 1
