"""Who changed a resource, as the activity log says. It has no changes of keys or local roles."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ResourceChange:
    """The last write or deletion of a resource. The log doesn't say which property was written.

    Attributes:
        at: UTC text.
        by: the caller as the log names it; may be empty.
    """

    at: str
    by: str
    is_deletion: bool
