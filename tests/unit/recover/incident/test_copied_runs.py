"""Another machine's open run is found among its journal copies, and imported only if confirmed."""

from types import SimpleNamespace

import click
import pytest
from support.memory_store import MemoryStore
from support.recovery_journals import INCIDENT, RECOVERY, RecoveryJournals

from drengine.cli.recover.import_copy import offer_import
from drengine.engine.journal.copies import JournalCopy
from drengine.host.home import Home


@pytest.mark.parametrize(
    ("hsm", "answers", "is_imported"),
    [("", ["y", " RUN "], True), ("old", [""], False), ("unrelated", [], False)],
)
def test_only_the_typed_id_imports_a_run_and_a_damaged_copy_does_not_hide_it(
    tmp_path, monkeypatch, hsm, answers, is_imported
):
    inputs = {"source_hsm": "old", "target_hsm": "new", "incident_at": INCIDENT}
    store = MemoryStore()
    run = RecoveryJournals(store).begin(RECOVERY, **inputs).run
    share = tmp_path / "share"
    (share / "r-000000000000" / "journals").mkdir(parents=True)
    JournalCopy(store, share).update_all(run)
    typed = [answer.replace("RUN", run.upper()) for answer in answers]
    monkeypatch.setattr(click, "prompt", lambda *_, **__: typed.pop(0))
    second = Home(tmp_path / "second")
    lab = store.first_record(run)["cloud"]["lab"] or None
    home = SimpleNamespace(open=second.open, clock=second.clock, user="bob", lab=lab)

    offer_import(home, share, hsm, "drill", can_ask=True)

    assert typed == []
    with second.open() as imported:
        assert imported.exists(run) is is_imported
