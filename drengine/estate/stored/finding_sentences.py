"""Derive what a finding is about from a sentence that a release has stored.

Releases up to 0.6.0 identified a finding by its sentence, in results and in signed acceptances. The
patterns here must keep matching those releases' words, whatever the findings say today. Each
template gives what the finding's producer now passes as `CheckFinding.about`.

A sentence without a pattern matches only itself. So before you reword such a finding, or an
obstacle that a finding `if-LOSS` quotes, add a row for its released wording.

The constants are wordings that the kit's records and inventories still have as their only record of
a fact, because earlier releases refuse new members there. Never reword them.
"""

import re
from collections.abc import Collection
from typing import Final

LACKS_OPERATIONS: Final = "doesn't allow "
"""Begins the `state` of a lost key version, before the operations that were removed."""

NEW_CREATION_TIME: Final = "has a new creation time, {},"
"""Follows an HSM's name in the finding that it may have been rebuilt."""

SEE_ADVICE: Final = "; see the recommendations."
"""Ends a remark that only stands in for a recommendation."""

WHILE_DOWN: Final = "was down"
"""Follows the region's name in a finding that was recorded while a lost region was awaited."""

BACKUP_IS_NEWER: Final = (
    "the backup is newer than the inventory, so it may have been removed on purpose"
)
"""The only sign in a follow-up's plan, up to 0.8.0, that it left a role to people with a caveat."""

_REGION_SILENT: Final = "its primary region doesn't respond"
_SAVED_BACKUP: Final = re.compile(r"(mhsm-\S+): \d+ blobs?, \d+ bytes")
_UNANSWERED: Final = re.compile(r"(?:answered|responded with) 50[234]\b")

_EARLIER_SENTENCES: Final = (
    # unrecovered-key. Its reason may begin or end with the missing version.
    (r"^(the .+?) is without its key: .*lacks the key version (\S+/\w+).*", r"\1 \2"),
    # backup-failover
    (r"^the storage account (\S+) is (\S+) in (\S+), the same region as the HSM: .*", r"\1 \2 \3"),
    # own-keys-HSM
    (r"^\S+ has key versions that (\S+) lacks: ", r"\1 "),
    # replacement-HSM
    (r"^the HSM that took the name \S+ on (\S+) isn't known to be deleted.*", r"replaced \1"),
    (r"^the HSM that may have taken the name \S+ on (\S+) isn't known.*", r"possibly replaced \1"),
    # region-needs
    (r"^the identity (\S+) has the isolation scope (\w+), .* outside (.+?)\. .*", r"\1 \2 \3"),
    # if-LOSS
    (r"^if [a-z ]+: (\S+) is blocked: ", r"blocked \1 "),
    (r"^if [a-z ]+: planning failed: ", "unknown "),
)


def translate_earlier_sentence(text: str) -> str:
    """Return `text` with each known sentence of a release replaced by what it is about."""
    for pattern, template in _EARLIER_SENTENCES:
        text = re.sub(pattern, template, text)
    return text


def list_removed_operations(state: str) -> list[str]:
    """Return the operations in the `state` of a lost key version; empty for other states."""
    before, is_lacking, operations = state.partition(LACKS_OPERATIONS)
    return operations.split(", ") if is_lacking and not before else []


def names_creation_time(message: str, created_at: str) -> bool:
    """Whether a finding reports this time as an HSM's new creation time."""
    return NEW_CREATION_TIME.format(created_at) in message


def points_to_advice(remark: str) -> bool:
    """Whether a check's remark only stands in for a recommendation."""
    return remark.endswith(SEE_ADVICE)


def was_region_down(message: str) -> bool:
    """Whether a finding says that a region was down, or that the HSM's region doesn't respond."""
    return f" {WHILE_DOWN}: " in message or message.endswith(_REGION_SILENT)


def reports_outage(message: str) -> bool:
    """Whether a finding of a release up to 0.7.0 says that Azure didn't respond."""
    return bool(_UNANSWERED.search(message)) or message.endswith(_REGION_SILENT)


def names_standby(message: str, standbys: Collection[str]) -> bool:
    """Whether a finding of a release up to 0.7.0 is about one of these HSMs, in lower case."""
    return any(word in standbys for word in message.lower().split())


def find_saved_backup(passed: Collection[str]) -> str:
    """Return the backup's folder from what a check has found in order; empty if it took none.

    That sentence is the only record of the backup in a result without the member `backup`.
    """
    return next((saved[1] for saved in map(_SAVED_BACKUP.fullmatch, passed) if saved), "")
