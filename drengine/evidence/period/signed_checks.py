"""Read the signed results of daily checks, and verify those in a period's package.

    checks/NAME.json         a record of the kit, signed by the daily job or an operator
    checks/results/SHA256    the result that the record names. Its journal is never included.
    checks/derived.jsonl     a `CheckResult` for each check that stored no findings, or has no kit

Only the package's own signature covers the last file.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from drengine.common.canonical_json import parse_strict, sha256_hex
from drengine.common.files import read_file
from drengine.common.text import format_count, one_line
from drengine.engine.trust.dsse import MAX_ENVELOPE_BYTES, parse_json
from drengine.engine.trust.trust_folder import Trust
from drengine.evidence.period.check_results import CheckResult, ShownFinding, describe_check
from drengine.evidence.period.checks import CheckSummary, summarize_checks
from drengine.evidence.period.period import Period
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.evidence.report.stored_check import parse_check
from drengine.kit.check_signers import CheckSigner, read_check_signers
from drengine.kit.format.records import CHECKS, MAX_AHEAD_MS, KitRecord, dated_name
from drengine.kit.format.signed import is_signed, read_unverified, untrusted

RESULTS: Final = f"{CHECKS}/results"
DERIVED: Final = f"{CHECKS}/derived.jsonl"
MAX_RESULT_BYTES: Final = 64 * 1024 * 1024

_MAX_PROBLEMS: Final = 10


@dataclass(frozen=True, slots=True)
class StoredResult:
    """A result of the kit. `followed` is the JSON of the resources that it tracks."""

    result: CheckResult
    check: ReadinessCheck
    followed: Any


@dataclass(frozen=True, slots=True)
class VerifiedChecks:
    """The checks in a package.

    Attributes:
        summary: also of the results whose signer isn't trusted, so that it can be compared.
        count: the checks of the period, as in `CheckRecords`.
        signers: how many results each trusted signer has signed.
        unsigned: how many checks only the package's signer vouches for.
        doubts: the signers that the trust folder lacks, or no longer trusts.
        problems: the files that were changed, or are malformed.
    """

    summary: CheckSummary
    count: int
    signers: Mapping[str, int]
    unsigned: int
    doubts: Sequence[str]
    problems: Sequence[str]


def parse_result(record: KitRecord, data: bytes) -> StoredResult:
    """Return the result that a record names. If it `is_derived`, it still lacks its findings.

    Raises:
        ValueError: it is no check's result, or is dated after its record.
    """
    with untrusted():
        doc: Any = parse_strict(data.decode())
        check = parse_check(doc["check"])
        if check.at_ms > record.at_ms + MAX_AHEAD_MS:
            raise ValueError("its check is dated after its signature")
        is_derived = "shown" not in doc
        result = replace(
            describe_check(record.name, check),
            findings=tuple(map(ShownFinding.from_json, doc.get("shown", ()))),
            is_offline=bool(record.body["offline"]),
            is_carried=is_derived and bool(check.run) and not record.body["journal"],
            is_derived=is_derived,
        )
        return StoredResult(result, check, doc["followed"])


def verify_checks(
    files: Mapping[str, Path], trust: Trust, period: Period, issued_ms: int
) -> VerifiedChecks:
    """Check the signature of each result among a package's files, and sum them up again.

    Raises:
        InputFileError: a file can't be read, or the trust folder's list of signers is invalid.
    """
    trusted = read_check_signers(trust)
    shared: dict[ShownFinding, ShownFinding] = {}
    results: dict[str, CheckResult] = {}
    signers, distrusted = Counter[str](), Counter[str]()
    problems = []
    for name in sorted(files):
        if name.rpartition("/")[0] != CHECKS or name == DERIVED:
            continue
        try:
            record, why_distrusted = _read_record(name, files[name], trusted, issued_ms)
            results[name] = _read_result(record, files).sharing(shared)
        except ValueError as error:
            problems.append(f"{name}: {one_line(str(error))}")
            continue
        if why_distrusted:
            distrusted[why_distrusted] += 1
        else:
            signers[record.by] += 1
    signed_names = set(results)
    try:
        for derived in _read_derived(files):
            result = _with_derived(results.get(derived.name), derived)
            results[derived.name] = result.sharing(shared)
    except ValueError as error:
        problems.append(f"{DERIVED}: {one_line(str(error))}")
    doubts = [
        f"the signature of {format_count(count, 'daily check')} isn't verified: {why}"
        for why, count in distrusted.items()
    ]
    in_period = {name for name, result in results.items() if result.at_ms in period}
    return VerifiedChecks(
        summary=summarize_checks(results.values(), period, issued_ms),
        count=len(in_period),
        signers=dict(signers),
        unsigned=len(in_period - signed_names),
        doubts=doubts,
        problems=problems[:_MAX_PROBLEMS],
    )


def _read_record(
    name: str, path: Path, trusted: Mapping[str, CheckSigner], issued_ms: int
) -> tuple[KitRecord, str]:
    """Return a record, and why its signer isn't trusted; empty if they are.

    Raises:
        ValueError: it is malformed, was changed, or is newer than the package.
    """
    data = read_file(path, "a check's record", max_bytes=MAX_ENVELOPE_BYTES)
    with untrusted():
        envelope, doc = read_unverified("record", data)
        record = KitRecord(name, int(doc["at_ms"]), "", doc["body"])
        if name != dated_name(doc["folder"], record.at_ms, envelope):
            raise ValueError("it was changed or renamed")
        keyids = [signature.keyid for signature in envelope.signatures]
        first_keyid = one_line(keyids[0][:16])
    if record.at_ms > issued_ms + MAX_AHEAD_MS:
        raise ValueError("it is dated after the package")
    signers = [trusted[keyid] for keyid in keyids if keyid in trusted]
    if not signers:
        return record, (
            f"the trust folder doesn't have the key {first_keyid}. Ask an owner for a folder with"
            " the keys of the daily job and of earlier operators: drengine people --export FOLDER"
        )
    for signer in signers:
        if is_signed(envelope, [signer.key]):
            why = signer.why_invalid(record.at_ms)
            return replace(record, by=signer.name), why and f"{signer.name} signed, but {why}"
    raise ValueError("its signature is invalid")


def _read_result(record: KitRecord, files: Mapping[str, Path]) -> CheckResult:
    with untrusted():
        digest = record.body["result"]
    path = files.get(f"{RESULTS}/{digest}")
    data = read_file(path, "a check's result", max_bytes=MAX_RESULT_BYTES) if path else b""
    if sha256_hex(data) != digest:
        raise ValueError("its result is missing, or was changed")
    return parse_result(record, data).result


def _read_derived(files: Mapping[str, Path]) -> Iterator[CheckResult]:
    if DERIVED in files:
        with files[DERIVED].open("rb") as lines, untrusted():
            while line := lines.readline(MAX_RESULT_BYTES):
                yield CheckResult.from_json(parse_json(line))


def _with_derived(signed: CheckResult | None, derived: CheckResult) -> CheckResult:
    """Return a check with its derived findings. They can change nothing that was signed.

    Raises:
        ValueError: they would, or they stand in for a record that the package lacks.
    """
    if signed is None and not derived.name.startswith(f"{CHECKS}/"):
        return replace(derived, is_derived=True)
    if signed is None or not signed.is_derived:
        raise ValueError(f"no signed result lacks the findings of {derived.name[:80]}")
    return replace(signed, findings=derived.findings)
