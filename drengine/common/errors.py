"""Define all errors that drengine raises on purpose.

A message describes what was done, what was found and what is certain. The hint names the next
step. Neither ever contains a secret.
"""

from typing import Final, Self

SIGN_IN: Final = "az login"
"""The hint of an error that only needs a new sign-in."""

MOVE_CERTIFICATE: Final = "Move the certificate with the same name out of the key's folder."
"""The hint about a wrong certificate, for a command without the option --cert."""

_TOO_MANY: Final = 429


class DrError(Exception):
    """Base of all errors that drengine raises on purpose.

    Parameters:
        message: what was being done, what was found, what is certain.
        hint: what to do next, often a command; may be empty.
        code: overrides the class's stable code (`DR-…`).
        exit_code: overrides the class's exit code.

    Attributes:
        traits: what code needs to know about the error; see `common/traits.py`.
        commands: those in the hint that remove the cause. `status` lists them as next commands.
        details: further members for `-o json`. The journal doesn't keep them.
        hint_without_option: if `hint` offers an option, the hint for a command that lacks it.
    """

    code: str = "DR-X000"
    exit_code: int = 1
    traits: tuple[str, ...] = ()
    commands: tuple[str, ...] = ()
    details: dict[str, object] | None = None
    hint_without_option: str | None = None

    def __init__(
        self, message: str, *, hint: str = "", code: str = "", exit_code: int | None = None
    ) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.code = code or type(self).code
        self.exit_code = type(self).exit_code if exit_code is None else exit_code

    def with_traits(self, *traits: str) -> Self:
        """Give the error these traits, and return it."""
        self.traits = traits
        return self

    def to_json(self) -> dict[str, str | int]:
        """Return the error as the JSON object that `-o json` prints and the journal keeps."""
        return {
            "kind": type(self).__name__,
            "code": self.code,
            "message": self.message,
            "hint": self.hint,
            "exit_code": self.exit_code,
        }


class UsageError(DrError):
    """The command line is invalid."""

    code = "DR-U001"
    exit_code = 2


class InputError(DrError):
    """A file or argument from the user is invalid; nothing was changed."""

    code = "DR-I001"
    exit_code = 3


class RunbookError(InputError):
    """A runbook is invalid.

    Parameters:
        message: the problem, without its location.
        file, line, column: the location (1-based); line 0 means the whole file.
    """

    code = "DR-I010"

    def __init__(
        self, message: str, *, file: str = "", line: int = 0, column: int = 0, hint: str = ""
    ) -> None:
        if line:
            location = f"{file}:{line}:{column}: "
        elif file:
            location = f"{file}: "
        else:
            location = ""
        super().__init__(f"{location}{message}", hint=hint)
        self.file = file
        self.line = line
        self.column = column


class ExpressionError(InputError):
    """A `${…}` cannot be read or evaluated.

    Parameters:
        message: the problem, without its location; names and types only, never values.
        expression: the text that contains the expression, as the author wrote it.
        column: the position in that text (1-based); 0 means the whole text.
        missing: whether the only problem is an undefined name, which may be defined later.
    """

    code = "DR-I011"

    def __init__(
        self,
        message: str,
        *,
        expression: str = "",
        column: int = 0,
        missing: bool = False,
        hint: str = "",
    ) -> None:
        limit = 80
        excerpt = expression if len(expression) <= limit else f"{expression[: limit - 1]}…"
        position = f", character {column}" if column else ""
        super().__init__(f"{excerpt!r}{position}: {message}" if expression else message, hint=hint)
        self.problem = message
        self.expression = expression
        self.column = column
        self.missing = missing


class InputFileError(InputError):
    """An input file cannot be read, or its content is invalid."""

    code = "DR-I020"


class LimitExceeded(InputError):
    """An input exceeds drengine's limit on size or nesting."""

    code = "DR-I030"


class StepFailed(DrError):
    """A step failed; everything up to it is recorded and the run can be resumed."""

    code = "DR-S001"
    exit_code = 4


class Waiting(DrError):
    """The run waits for a person, a delivery or a secret; a clean stop."""

    code = "DR-W001"
    exit_code = 5


class PlanStale(DrError):
    """Something that the plan was made from has changed since."""

    code = "DR-P001"
    exit_code = 6


class Locked(DrError):
    """Another process holds the run, or another run holds the target.

    Parameters:
        holder: the run that has reserved the target, where that is the reason.
    """

    code = "DR-L001"
    exit_code = 7

    def __init__(self, message: str, *, hint: str = "", holder: str = "") -> None:
        super().__init__(message, hint=hint)
        self.holder = holder


class GuardError(DrError):
    """Refused on purpose by a guard or rule; nothing was sent."""

    code = "DR-G001"
    exit_code = 8


class LabMismatch(GuardError):
    """A response came from a lab where Azure was expected, or the reverse."""

    code = "DR-G010"


class VerificationError(DrError):
    """Evidence does not verify."""

    code = "DR-V001"
    exit_code = 9


class KitRefused(DrError):
    """The kit is outdated, forked or not the expected one, or no one has confirmed its words."""

    code = "DR-K001"
    exit_code = 9


class KitUnavailable(DrError):
    """The kit's folder or container can't be read or written."""

    code = "DR-K002"
    exit_code = 3


class UnknownOutcome(DrError):
    """A request may or may not have taken effect; nothing more is sent until a person checks.

    Attributes:
        status: HTTP status of the error response, 0 if there was none.
        service_code: the error code in that response.
    """

    code = "DR-O001"
    exit_code = 12
    status = 0
    service_code = ""


class AzureError(DrError):
    """The service responded with an error.

    Parameters:
        message: what happened; `outcome` keeps it without `operation` and `quotation`.
        operation: what the request was for, such as "listing the keys of …". It begins the message.
        scope: the request's URL without its query; empty if it isn't known.
        quotation: the service's own text, which ends the message. It may have times and ids.
        status: HTTP status, 0 if there was no response.
        service_code: the `error.code` in the response's body, empty if there was none.
        transient: whether the same request may succeed later.
        retry_after_seconds: the delay that the service asked for, None if it named none.
        patience_seconds: for how long the request may be retried, None for the usual retry count.

    Attributes:
        inner_codes: those of the error's `innererror` and `details`, which are more specific.
        unanswered_tries: how many of the read's last tries were really sent, and got a 5xx or no
            response within their deadline.
    """

    code = "DR-A001"
    exit_code = 4
    inner_codes: tuple[str, ...] = ()
    unanswered_tries = 0

    def __init__(
        self,
        message: str,
        *,
        operation: str = "",
        scope: str = "",
        quotation: str = "",
        hint: str = "",
        status: int = 0,
        service_code: str = "",
        transient: bool = False,
        retry_after_seconds: float | None = None,
    ) -> None:
        super().__init__(": ".join(filter(None, (operation, message, quotation))), hint=hint)
        self.operation = operation
        self.scope = scope
        self.outcome = message
        self.quotation = quotation
        self.status = status
        self.service_code = service_code
        self.transient = transient
        self.retry_after_seconds = retry_after_seconds
        self.patience_seconds: float | None = None

    @property
    def is_throttling(self) -> bool:
        """Whether the service refused because of the request rate. SQL also sends that as a 503."""
        return self.status == _TOO_MANY or self.service_code.lower().endswith("toomanyrequests")


class NoResponse(AzureError):
    """One region, resource or list leaves reads without a response, so they are not waited for."""


class OutOfTime(AzureError):
    """The time limit of a whole reading has cut a read off. That says nothing about its subject."""


class NotAuthorized(AzureError):
    """Not signed in, or the principal lacks a permission.

    Attributes:
        may_lack_role: whether a new role or group may remove the cause, so a new token is tried.
    """

    code = "DR-A010"
    exit_code = 13
    may_lack_role = False


class Throttled(AzureError):
    """The service asked to slow down; the request had no effect."""

    code = "DR-A020"


class JournalError(DrError):
    """The journal or its store cannot be used."""

    code = "DR-J001"
    exit_code = 14


class JournalDamaged(JournalError):
    """A record does not follow from the previous record, or does not match its hash."""

    code = "DR-J002"


class StoreFailed(JournalError):
    """A write or sync failed; a new process must read the journal to learn what was stored."""

    code = "DR-J003"


class Fenced(JournalError):
    """A newer lease holds this run; this process may no longer append."""

    code = "DR-J004"
    exit_code = 7


class HandedOver(JournalError):
    """The run has moved to another host; this host sends no more requests for it."""

    code = "DR-J005"
    exit_code = 7


class Unwritable(JournalError):
    """A record's content has no canonical form or is too long; nothing was written."""

    code = "DR-J006"


class NotCopied(JournalError):
    """The journal copy cannot be updated; no request that changes something was sent."""

    code = "DR-J007"


class CeremonyError(DrError):
    """The quorum ceremony refuses to continue.

    Parameters:
        certificates: the thumbprints of the custodians whom the error is about.
    """

    code = "DR-C001"
    exit_code = 15

    def __init__(
        self,
        message: str,
        *,
        hint: str = "",
        certificates: tuple[str, ...] = (),
        hint_without_option: str | None = None,
    ) -> None:
        super().__init__(message, hint=hint)
        self.hint_without_option = hint_without_option
        self.certificates = certificates


class QuorumError(CeremonyError):
    """The keys for the quorum are too few, repeated, or don't match."""

    code = "DR-C002"


class ShareError(CeremonyError):
    """One custodian's key or share cannot be decrypted or does not match.

    Attributes:
        locked_file: the key file that another passphrase might open; empty for any other cause.
        exposed_file: the key file that was refused only for its owner or permissions.
    """

    code = "DR-C003"
    locked_file = ""
    exposed_file = ""


class DomainError(CeremonyError):
    """The file is damaged, was tampered with, or is not a security domain."""

    code = "DR-C004"


class InternalError(DrError):
    """A bug in drengine; the traceback is in the file that the message names."""

    code = "DR-X001"
    exit_code = 1


class CommandEnded(SystemExit):
    """Ends a command from within its event loop, so that no step records `error` as its failure."""

    def __init__(self, error: DrError) -> None:
        super().__init__(error.exit_code)
        self.error = error
