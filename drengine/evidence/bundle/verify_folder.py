"""Verify any folder of evidence, and list every problem.

Nothing in the folder is trusted: digests, chains, facts and the numbers in the report are all
computed again. Without a signature, someone who rewrites every file consistently is not
detected, so the digest of SHA256SUMS must be kept in another place.
"""

from __future__ import annotations

import hashlib
import json
import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event
from typing import Any, Final, TypeAlias

from drengine.errors import DrError
from drengine.evidence.bundle.compare_facts import (
    as_known_then,
    differences,
    differences_but_prose,
    is_this_build,
    numbers_then,
    other_build,
    shown,
)
from drengine.evidence.bundle.folder import JOURNALS, facts_bytes
from drengine.evidence.bundle.layout import (
    ATTACHED,
    FOLDER,
    MAX_DOCUMENT_BYTES,
    MAX_FILE_BYTES,
    MAX_SUMS_BYTES,
    SUMS,
    Layout,
    is_safe_name,
    read_sums,
)
from drengine.evidence.facts.collect import FactCollector, read_plan
from drengine.evidence.facts.planned import KIN, PlannedRuns
from drengine.evidence.facts.trace import Load
from drengine.evidence.report.render import numbers_of, read_numbers, render_html
from drengine.files import is_litter, read_file
from drengine.journal import verify as journal_verify
from drengine.journal.verify import Problem
from drengine.model.canonical import digest, parse_canonical, sha256_hex
from drengine.model.facts import FACTS_SCHEMA, FIRST_MEASURE, MEASURE, EvidenceFacts
from drengine.model.first_record import as_first_record
from drengine.model.ids import RunId, child_id, root_of, run_id_of
from drengine.model.plan import Plan
from drengine.model.records import Record
from drengine.model.records import RecordType as R

MAX_FILES: Final = 100_000
_BLOCK: Final = 8 << 20
"""So much is read and hashed at once that a thread seldom has to ask for the interpreter."""

UNFORESEEN: Final = (KeyError, TypeError, ValueError, AttributeError, RecursionError)
"""An edited body that no check foresaw is a problem to be listed, not a traceback."""

_SHOWN: Final = 5
_UNSIGNED: Final = (
    "There is no signature: this check shows that the files fit each other, not who made them."
)


Watch: TypeAlias = Callable[[Record], Iterable[str]]
"""Returns what is wrong with the next record; it gets all of them, chain by chain."""


@dataclass(frozen=True, slots=True)
class VerifyReport:
    """What a verification found.

    Attributes:
        problems: everything that does not hold, in order of the checks.
        notes: what this verification could not check.
        facts: recomputed from the journals; None if they could not be.
        sums_sha256: digest of SHA256SUMS, to be compared with your own copy of it; empty
            where there is none.
    """

    problems: tuple[Problem, ...]
    notes: tuple[str, ...]
    facts: EvidenceFacts | None
    sums_sha256: str

    @property
    def holds(self) -> bool:
        """Whether nothing was found."""
        return not self.problems


def verify_folder(path: Path) -> VerifyReport:
    """Check an evidence folder; every problem is listed, not only the first."""
    if path.is_symlink() or not path.is_dir():
        problem = Problem(str(path), "is not a folder of evidence")
        return VerifyReport((problem,), (), None, "")
    return FolderCheck(path).run()


# Symbolic links are never followed, and nothing above `MAX_FILE_BYTES` is read.
@dataclass(slots=True)
class FolderCheck:
    """The checks that a folder and a sealed bundle share.

    Attributes:
        rendered_by: the build that the report says made it; None if it says none.
        lost: digests of documents that the folder says it lacks.
    """

    folder: Path
    layout: Layout = FOLDER
    problems: list[Problem] = field(default_factory=list)
    notes: list[str] = field(default_factory=lambda: [_UNSIGNED])
    files: dict[str, Path] = field(default_factory=dict)
    litter: set[str] = field(default_factory=set)
    sums_sha256: str = ""
    watch: Watch | None = None
    rendered_by: str | None = None
    lost: Collection[str] = ()
    _facts_digest: str = ""
    _is_planned: bool = False
    _planned: Plan | None = None
    _digests: dict[str, str] = field(default_factory=dict)
    _is_over: Event = field(default_factory=Event)

    def run(self) -> VerifyReport:
        """Check everything."""
        self.list_files()
        with self.sums_beside():
            facts = self.check_journals()
        self.refuse_without(facts)
        return VerifyReport(tuple(self.problems), tuple(self.notes), facts, self.sums_sha256)

    def check_journals(self) -> EvidenceFacts | None:
        """Follow every chain, collect the facts and compare what was made of them."""
        # A journal that is no plain file is not opened at all.
        if not self._has_plain_journals():
            return None
        plan = self.plan
        register = self.optional(self.layout.approvers)
        taking = None if plan is None else _Taking(plan, self.watch, register, self._beside)
        self.problems += journal_verify.verify_folder(self.folder, follower=taking)
        if taking is None:
            return None
        self.problems += taking.problems
        self.problems += taking.missing()
        numbers = self._read_report()  # first: it names the build by whose rules facts are taken
        facts = self._collect(taking, _measure_of(numbers))
        if facts is not None:
            facts = self._check_facts(facts)
            if numbers is not None:
                self._check_report(facts, numbers)
        return facts

    def refuse_without(self, facts: EvidenceFacts | None) -> None:
        """See to it that what gave no facts never holds, whatever the reason was."""
        if facts is None and not self.problems:
            self.problem(str(self.folder), "gave no facts, so that nothing was compared")

    def problem(self, place: str, reason: str) -> None:
        """Note something that does not hold."""
        self.problems.append(Problem(place, reason))

    # files and digests

    def list_files(self) -> None:
        """Take every plain file with a good name; what is left out is a problem."""
        listed = self._names_in_sums()
        for place, folders, names in os.walk(self.folder):
            here = Path(place)
            for name in (*folders, *names):
                self._take(here / name, listed, is_folder=name in folders)
            short = here.relative_to(self.folder)
            # One among the journals is reported with them, and none of them is read. Finder makes
            # `__MACOSX` when it packs or unpacks a folder.
            if (
                not folders
                and all((short / name).as_posix() in self.litter for name in names)
                and here != self.folder
                and JOURNALS not in (here.name, here.parent.name)
                and "__MACOSX" not in short.parts
            ):
                self.problem(short.as_posix(), "is an empty folder")
            folders[:] = [
                name
                for name in folders
                if not (here / name).is_symlink() and (short / name).as_posix() not in self.litter
            ]
            if len(self.files) + len(self.litter) > MAX_FILES:
                self.problem(str(self.folder), f"holds more than {MAX_FILES} files")
                break
        if self.litter:
            more = f" and {len(self.litter) - _SHOWN} more" if len(self.litter) > _SHOWN else ""
            self.notes.append(
                "Left here by Finder, Explorer, an editor or a sync tool:"
                f" {', '.join(name.strip() for name in sorted(self.litter)[:_SHOWN])}{more}. They"
                " are no part of the evidence, were not read, and can be deleted."
            )
        seen: dict[str, str] = {}
        for name in sorted(self.files):
            if (other := seen.setdefault(name.lower(), name)) != name:
                self.problem(name, f"differs from {other} only in upper and lower case")

    def _names_in_sums(self) -> Collection[str]:
        """Return the names in SHA256SUMS; `_sums` reports what is wrong with it."""
        try:
            return read_sums(read_file(self.folder / SUMS, SUMS, max_bytes=MAX_SUMS_BYTES))
        except (DrError, ValueError):
            return ()

    def _take(self, file: Path, listed: Collection[str], *, is_folder: bool) -> None:
        name = file.relative_to(self.folder).as_posix()
        found = file.lstat()
        if stat.S_ISLNK(found.st_mode):
            self.problem(name, "is a symbolic link; it was not followed")
        elif name not in listed and is_litter(file):
            self.litter.add(name)
        elif not is_safe_name(name):
            self.problem(repr(name), "is not a name that evidence uses")
        elif is_folder:
            return
        elif not stat.S_ISREG(found.st_mode):
            self.problem(name, "is not a plain file")
        elif found.st_nlink > 1:
            self.problem(name, "has a second name somewhere (a hard link); it may change unseen")
        elif found.st_size > MAX_FILE_BYTES:
            self.problem(name, f"has {found.st_size:,} bytes; at most {MAX_FILE_BYTES:,} are read")
        else:
            self.files[name] = file

    @contextmanager
    def sums_beside(
        self, is_outside: Callable[[str], bool] = lambda name: name == SUMS
    ) -> Iterator[None]:
        """Compare every file but those outside with SHA256SUMS while the block does something else.

        Its problems come before those of the block. Reading and hashing of large files
        leave the interpreter to the block, which is busy with records.
        """
        place = len(self.problems)
        with ThreadPoolExecutor(1) as beside:
            found = beside.submit(lambda: list(self._sums(is_outside)))
            try:
                yield
            except BaseException:
                self._is_over.set()  # no one waits for the rest of a large file
                raise
            self.problems[place:place] = found.result()

    def _sums(self, is_outside: Callable[[str], bool]) -> Iterator[Problem]:
        try:
            data = self._content(SUMS, MAX_SUMS_BYTES)
            self.sums_sha256 = hashlib.sha256(data).hexdigest()
            named = read_sums(data)
        except ValueError as error:
            yield Problem(SUMS, str(error))
            return
        for name in sorted(named.keys() - self.files.keys()):
            yield Problem(name, f"is missing, but {SUMS} names it")
        unnamed = self.files.keys() - named.keys()
        for name in sorted(name for name in unnamed if not is_outside(name)):
            yield Problem(name, f"is not named in {SUMS}")
        for name in sorted(named.keys() & self.files.keys()):
            if self._is_over.is_set():
                return
            if is_outside(name):
                yield Problem(name, f"is named in {SUMS}, where it cannot be")
            elif (found := self.digest(name)) != named[name]:
                yield Problem(name, f"has the digest {found}, but {SUMS} says {named[name]}")

    def digest(self, name: str) -> str:
        """Return a file's SHA-256, computed once; empty if there is no such file."""
        if name in self.files and name not in self._digests:
            self._digests[name] = file_sha256(self.files[name], self._is_over)
        return self._digests.get(name, "")

    def document(self, name: str, limit: int = MAX_DOCUMENT_BYTES) -> bytes | None:
        """Return a file's bytes; None, and a problem, if it is missing or too large."""
        try:
            return self._content(name, limit)
        except ValueError as error:
            self.problem(name, str(error))
            return None

    def _beside(self, sha256: str) -> bytes:
        """Return a document that a record names by its SHA-256."""
        if sha256 in self.lost and f"{ATTACHED}{sha256}" not in self.files:
            return b""
        data = self._content(f"{ATTACHED}{sha256}", MAX_FILE_BYTES)
        if sha256_hex(data) != sha256:
            raise ValueError(f"{ATTACHED}{sha256} is another document")
        return data

    def _content(self, name: str, limit: int) -> bytes:
        file = self.files.get(name)
        if file is None:
            raise ValueError("is missing")
        if file.stat().st_size > limit:
            raise ValueError(f"is larger than {limit:,} bytes")
        return file.read_bytes()

    def _has_plain_journals(self) -> bool:
        journals = self.folder / JOURNALS
        if journals.is_symlink() or not journals.is_dir():
            self.problem(JOURNALS, "is missing")
            return False
        names = sorted(f"{JOURNALS}/{file.name}" for file in journals.iterdir())
        odd = [name for name in names if name not in self.files and name not in self.litter]
        message = {problem.place for problem in self.problems}
        for name in odd:
            if name not in message:
                self.problem(name, "is not a plain file; no journal was read")
        return not odd

    # plan, chains, facts

    @property
    def plan(self) -> Plan | None:
        """The plan, read once; None, and a problem, if there is none to be read."""
        if not self._is_planned:
            self._is_planned, self._planned = True, self._read_plan()
        return self._planned

    def _read_plan(self) -> Plan | None:
        data = self.document(self.layout.plan)
        if data is None:
            return None
        try:
            return read_plan(parse_canonical(data.removesuffix(b"\n")))
        except (DrError, ValueError) as error:
            self.problem(self.layout.plan, str(error))
            return None

    def optional(self, name: str) -> Mapping[str, Any] | None:
        """Return a document that not every folder has; None if it cannot be read either."""
        if name not in self.files:
            return None
        try:
            data = self._content(name, MAX_DOCUMENT_BYTES)
            return parse_canonical(data.removesuffix(b"\n"))
        except ValueError as error:
            self.problem(name, str(error))
            return None

    def _collect(self, taking: _Taking, measure: int) -> EvidenceFacts | None:
        if not taking.is_whole:
            return None
        try:
            return taking.gathering.facts(measure)
        except DrError as error:
            self.problem(JOURNALS, error.message)
        except UNFORESEEN as error:
            self.problem(JOURNALS, f"no facts can be made of them: {type(error).__name__} {error}")
        return None

    def _read_report(self) -> dict[str, str] | None:
        """Return the numbers in the report, which also say what build made the folder."""
        data = self.document(self.layout.report)
        if data is None:
            return None
        numbers = read_numbers(data.decode("utf-8", "replace"))
        if numbers is None:
            self.problem(self.layout.report, "does not hold its numbers exactly once")
            return None
        self.rendered_by = numbers.get("version", "")
        return numbers

    def _check_facts(self, facts: EvidenceFacts) -> EvidenceFacts:
        """Compare the facts; return them as the build that made the folder knew them."""
        data = self.document(self.layout.facts, MAX_FILE_BYTES)
        if data is None or data == facts_bytes(facts):
            return facts
        try:
            stated: Any = _parsed(data)
            self._facts_digest = digest(stated)
        except ValueError as error:
            self.problem(self.layout.facts, str(error))
            return facts
        if stated.get("schema") != FACTS_SCHEMA:
            self.problem(self.layout.facts, f"its schema is not {FACTS_SCHEMA}")
            return facts
        if is_this_build(self.rendered_by):
            found = differences(stated, facts.to_json())
            found = found or ["it is not laid out as drengine writes it"]
        else:
            facts = as_known_then(facts, stated)
            found = differences_but_prose(stated, facts)
        for where in found:
            self.problem(self.layout.facts, f"differs from the journals: {where}")
        return facts

    def _check_report(self, facts: EvidenceFacts, stated: Mapping[str, str]) -> None:
        made_by = self.rendered_by or ""
        expected = numbers_of(facts, made_by)
        if not is_this_build(made_by):
            expected["facts-sha256"] = self._facts_digest or expected["facts-sha256"]
            stated, expected = numbers_then(stated, expected)
        for where in differences(stated, expected):
            self.problem(self.layout.report, f"a number differs from the journals: {where}")
        if not is_this_build(made_by):
            self.notes.append(
                f"{other_build(made_by)}: of {self.layout.facts} and {self.layout.report} numbers,"
                " times, ids and people were compared, its text was not."
            )
            return
        actions = self.optional(self.layout.actions)
        if self.document(self.layout.report) != render_html(facts, actions).encode():
            self.problem(self.layout.report, "is not the page that these journals give")


def _measure_of(numbers: Mapping[str, str] | None) -> int:
    """Return the rules by which the folder's times were measured; the first ones had no number."""
    measure = FIRST_MEASURE if numbers is None else numbers.get("measure", str(FIRST_MEASURE))
    return FIRST_MEASURE if measure == str(FIRST_MEASURE) else MEASURE


@dataclass(slots=True)
class _Taking:
    """Makes facts of the chains while the journal's own check follows them."""

    plan: Plan
    watch: Watch | None
    register: Mapping[str, Any] | None
    load: Load
    gathering: FactCollector = field(init=False)
    planned: PlannedRuns = field(init=False)
    problems: list[Problem] = field(default_factory=list)
    is_whole: bool = True
    _agreement: Agreement = field(init=False)

    def __post_init__(self) -> None:
        """Begin with nothing."""
        self.gathering = FactCollector(self.plan, self.register, self.load)
        self.planned = PlannedRuns(self.plan)

    def take(self, record: Record) -> None:
        """Read a record; after one that fits nowhere, nothing more."""
        if not self.is_whole:
            return
        try:
            self.gathering.take_one(record)
            if record.seq == 0:
                self._agreement = Agreement(self.plan)
            if record.type in CHECKED:
                self._heed(record, self._agreement.take(record))
            if record.type in KIN:
                self._heed(record, self.planned.take(record))
            if self.watch is not None:
                self._heed(record, self.watch(record))
        except DrError as error:
            self._stop(record, error.message)
        except UNFORESEEN as error:
            self._stop(record, f"record {record.seq}: {type(error).__name__} {error}")

    def missing(self) -> list[Problem]:
        """Return what is wrong between the chains of a run, if each of them is complete."""
        found = self.planned.problems() if self.is_whole else ()
        return [Problem(run, why) for run, why in found]

    def broken(self, run: RunId) -> None:
        """Learn that a chain cannot be followed to its end."""
        del run
        self.is_whole = False

    def _heed(self, record: Record, found: Iterable[str]) -> None:
        for reason in found:
            self.problems.append(Problem(record.run, reason))

    def _stop(self, record: Record, reason: str) -> None:
        self.problems.append(Problem(record.run, reason))
        self.is_whole = False


def _parsed(data: bytes) -> dict[str, Any]:
    """Return the object that `facts.json` holds; raises ValueError for anything odd."""
    try:
        found = json.loads(data)
    except RecursionError:
        raise ValueError("nested too deep") from None
    if not isinstance(found, dict):
        raise ValueError("it is not a JSON object")
    return found


def file_sha256(file: Path, is_over: Event) -> str:
    """Return the SHA-256 of a file, read in blocks; of its beginning where all is over."""
    digest = hashlib.sha256()
    with file.open("rb") as stream:
        while not is_over.is_set() and (block := stream.read(_BLOCK)):
            digest.update(block)
    return digest.hexdigest()


_NOT_APPROVED: Final = ("digest", "exchanges")


CHECKED: Final = frozenset({R.RUN_CREATED, R.GATE_REQUESTED, R.GATE_APPROVED, R.GATE_REJECTED})
"""The types of records that plan and chain can disagree about."""


# `journal/codec` has checked the hashes and `engine/core/fold` the order of steps. This compares a
# chain with the plan, the inputs, and the digests that approvals are bound to.
class Agreement:
    """Compares one chain with its plan, record by record."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._shown: dict[int, tuple[object, object]] = {}

    def take(self, record: Record) -> Iterator[str]:
        """Yield everything in which the next record disagrees with plan or chain."""
        body = record.body
        if record.seq == 0:
            yield from _first_record_problems(record, self._plan)
        elif record.type is R.GATE_REQUESTED:
            self._shown[record.seq] = (body.get("step"), body.get("digest"))
            rest = {name: value for name, value in body.items() if name not in _NOT_APPROVED}
            if body.get("digest") != digest(rest):
                yield f"record {record.seq}: the digest of what the gate shows is not its own"
        elif record.type in (R.GATE_APPROVED, R.GATE_REJECTED):
            step, shown = self._shown.get(body.get("request_seq", -1), (None, None))
            if step is None or step != body.get("step"):
                yield f"record {record.seq} decides on a request that is not before it"
            elif shown != body.get("digest"):
                yield f"record {record.seq} decides on other facts than were shown"


def _first_record_problems(record: Record, plan: Plan) -> Iterator[str]:
    body = as_first_record(record)
    if body.get("plan") != plan.digest:
        yield f"record 0 names plan {shown(body.get('plan'))}, but the plan is {plan.digest}"
    if body.get("class") != str(plan.run_class):
        yield f"record 0 says {shown(body.get('class'))}, the plan is for a {plan.run_class}"
    if body.get("cloud") != plan.cloud.to_json():
        yield "record 0 names another cloud than the plan"
    if body.get("inputs_digest") != digest(body.get("inputs")):
        yield "record 0: the digest of the inputs is not theirs"
    path: object = body.get("path")  # a bundle can hold anything
    steps = [str(step) for step in path] if isinstance(path, list) else []
    yield from _place_problems(record, plan, steps)
    try:
        part = plan.part(steps)
    except KeyError:
        yield f"the plan has no sub-runbook at {'/'.join(steps)!r}"
        return
    if part.runbook_sha256 != sha256_hex(part.runbook_text.encode()):
        yield f"the plan's runbook {part.runbook_name!r} does not have the digest it names"
    if body.get("runbook") != {"name": part.runbook_name, "sha256": part.runbook_sha256}:
        yield "record 0 names another runbook than the plan"
    if not steps and body.get("inputs") != dict(part.inputs):
        yield "record 0 has other inputs than the plan"


def _place_problems(record: Record, plan: Plan, steps: Sequence[str]) -> Iterator[str]:
    body, run = as_first_record(record), record.run
    root = run_id_of(plan.digest)
    if root_of(run) != root:
        yield f"the plan starts run {root}"
    if not steps:
        if "/" in run or body.get("parent") is not None:
            yield "record 0 is a root's, the run's id is a child's"
        return
    parent = str(body.get("parent"))
    under = child_id(type(run)(parent), steps[-1])
    if run != under and not run.startswith(f"{under}/"):
        yield f"record 0 places it under {shown(under)}"
