"""Compare HTML without depending on how its template is indented."""

import re

_BLOCK_TAG = re.compile(r" ?(</?(?:div|p|li|dt|dd|tr|th|td)\b[^>]*>) ?")


def unwrapped(page: str) -> str:
    """Return a page on one line, without the white space that a browser ignores around blocks."""
    return _BLOCK_TAG.sub(r"\1", " ".join(page.split()))
