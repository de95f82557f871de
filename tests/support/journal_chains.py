"""Check a whole chain of lines, as the tests of several suites need it."""

from collections.abc import Iterable

from drengine.common.ids import RunId
from drengine.engine.journal.codec import raise_damaged, records_of
from drengine.engine.state.records import Head


# A chain cannot show that its end was cut off or its last line rewritten. That needs an anchor:
# the hash of a record, kept elsewhere.
def verify_lines(
    lines: Iterable[bytes], run: RunId | None = None, anchors: Iterable[Head] = ()
) -> Head:
    """Check a whole chain and return its end.

    Parameters:
        anchors: heads known from elsewhere; each must lie on this chain.

    Raises:
        JournalDamaged: names the first record that does not follow, is torn, or is missing.
    """
    wanted = {anchor.seq: anchor.sha256 for anchor in anchors}
    head: Head | None = None
    for record in records_of(lines, run):
        head, run = Head(record.seq, record.sha256), record.run
        if wanted.pop(head.seq, head.sha256) != head.sha256:
            raise_damaged(run, head.seq, "is not the record that the anchor names")
    if head is None:
        raise_damaged(run or "?", 0, "there is no record at all")
    if wanted:
        lost = f"the chain ends at record {head.seq}, but an anchor names a later record"
        raise_damaged(run or "?", min(wanted), lost)
    return head
