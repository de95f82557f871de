"""Collect the evidence of many runs, for the package of a period."""

import shutil
from collections.abc import Sequence
from pathlib import Path

from drengine.common.errors import DrError
from drengine.common.ids import RunId
from drengine.engine.run_state import read_state
from drengine.engine.trust.signatures import Signer
from drengine.engine.trust.trust_folder import Trust, read_trust
from drengine.evidence.bundle.folder import write_evidence
from drengine.evidence.bundle.incident import RunEvidence
from drengine.evidence.bundle.verify_folder import MALFORMED_INPUT_ERRORS
from drengine.kit.kit import Kit
from drengine.kit.unpack import trust_folder
from drengine.recover.incident.bundles import (
    LocalBundle,
    fetch_bundles,
    list_bundles,
    list_files,
    read_heads,
)
from drengine.recover.incident.package import seal_run
from drengine.recover.incident.publish import publish_pending
from drengine.recover.incident.report import describe_evidence, is_intact
from drengine.recover.incident.task_list import TaskList
from drengine.runs.reports.report import actions_document


def gather_event_evidence(
    task_list: TaskList, runs: Sequence[RunId], signer: Signer, folder: Path
) -> list[RunEvidence]:
    """Write each run's evidence to `folder/RUN`, with all its records, and describe it.

    That is a sealed bundle, of this machine or the kit. A run that has ended without one is sealed
    now. An open run, and one that can't be sealed, gets unsealed evidence. A run whose journal
    can't be read is left out with a warning.
    """
    home, kit, store = task_list.home, task_list.kit, task_list.index.store
    if kit:
        fetch_bundles(kit, runs)
    bundles = list_bundles(home)
    trust = _find_trust(kit, signer)
    evidence = []
    for run in runs:
        try:
            own = [bundle for bundle in bundles if bundle.run == run]
            current = _choose_bundle(own, read_heads(store, run), trust)
            if sealed := current or _seal_if_ended(task_list, run, signer):
                _copy_files(sealed, folder / run)
            else:
                write_evidence(store, run, folder / run, actions=actions_document(home, store, run))
        except (DrError, *MALFORMED_INPUT_ERRORS) as error:
            task_list.reporter.warning(f"⚠ The evidence of {run} can't be written: {error}")
        else:
            evidence.append(describe_evidence(run, folder / run, folder))
    if kit:
        publish_pending(kit, task_list.access, task_list.reporter)
    return evidence


def _find_trust(kit: Kit | None, signer: Signer) -> Trust | None:
    """Return the kit's keys if the package will be verified with them, because one signs it."""
    if kit and any(key.keyid == signer.keyid for key in kit.content.people.sealers):
        return read_trust(trust_folder(kit))
    return None


def _choose_bundle(
    bundles: Sequence[LocalBundle], heads: set[str], trust: Trust | None
) -> Path | None:
    """Return the intact, current bundle with the most reviews and time stamps, if there is one."""
    ranked = sorted(bundles, key=lambda bundle: (-len(bundle.read_additions()), bundle.manifest))
    intact = (bundle for bundle in ranked if is_intact(bundle.folder, trust))
    current = (bundle.folder for bundle in intact if bundle.is_current(heads))
    return next(current, None)


def _seal_if_ended(task_list: TaskList, run: RunId, signer: Signer) -> Path | None:
    """Seal a run and return its bundle; None if it is open or, with a warning, can't be sealed."""
    if not read_state(task_list.index.store, run).status.is_over:
        return None
    try:
        return seal_run(task_list, run, signer)
    except DrError as error:
        warning = f"⚠ The evidence of {run} isn't sealed: {error.message}. {error.hint}"
        task_list.reporter.warning(warning.strip())
        return None


def _copy_files(bundle: Path, target: Path) -> None:
    for name, file in list_files(bundle).files.items():
        (target / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        shutil.copyfile(file, target / name)
