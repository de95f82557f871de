"""Open the kit for an approver, custodian or combiner, who may have only a request file.

A request that arrives by offline transfer includes the kit's versions. They are verified against
typed words, like the versions in the kit itself, and this machine then remembers them.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from drengine.common.errors import InputFileError, KitRefused, KitUnavailable, UsageError
from drengine.engine.trust.dsse import MAX_ENVELOPE_BYTES
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.host.sign_in import SignIn
from drengine.kit.anchor import remember_chain, report_anchor, verify_kit
from drengine.kit.config_file import ConfigFile, load_config
from drengine.kit.find import candidate_kits, require_kit
from drengine.kit.format.call import CallFile
from drengine.kit.format.chain import Chain
from drengine.kit.format.signed import file_bytes
from drengine.kit.kit import Kit
from drengine.kit.known_kits import KnownKit, admit_kit, known_kits, last_joined_address
from drengine.kit.local_copy import VERSIONS, remembered_chain
from drengine.kit.messages import open_calls, unpack_call_file
from drengine.kit.open import KitUse, open_kit, require_lab_match
from drengine.kit.options import FoundBy, KitOptions
from drengine.kit.storage import Folder

_OFFLINE: Final = "--offline was given"
_ASK_FOR_REQUEST: Final = (
    "Ask the operator for the file request.json. Approvers then run: drengine approve request.json"
    "\nCustodians and the combiner add: --file request.json"
)


@contextmanager
def open_with_files(
    home: Home,
    options: KitOptions,
    sign_in: SignIn,
    reporter: Reporter,
    files: Sequence[Path],
    *,
    offline: bool = False,
) -> Iterator[Kit]:
    """Open the kit, or else this machine's copy, or else the versions in a request file.

    Parameters:
        files: the files that the person was sent. The caller reads the request in them.
        offline: don't contact the kit. `--kit` is still read once: it can be a transferred copy.

    Raises:
        UsageError: the machine knows no kit, and none of the files is an operator's request.
        KitRefused, KitUnavailable: neither the kit nor a copy of it can be used, or the typed words
            (the kit's fingerprint) don't match the versions in the request.
    """
    request = _read_first_request(files)
    kit_options = _find_kit_options(home, options, reporter, request)
    with ExitStack() as stack:
        if kit_options is None:
            kit = _copy_without_address(home, reporter, request)
        elif offline and not (kit_options.address and kit_options.found_by is FoundBy.FLAG):
            kit = _copy_at_address(home, kit_options, reporter)
        else:
            try:
                kit = stack.enter_context(
                    open_kit(home, kit_options, sign_in, KitUse.READ, reporter)
                )
            except KitUnavailable as outage:
                if request is None:
                    outage.hint += f"\nIf you can't reach the kit: {_ASK_FOR_REQUEST}"
                    raise
                reporter.warning(f"⚠ The kit isn't used: {outage.message.rstrip('.')}.")
                kit = _copy_without_address(home, reporter, request)
            if kit and offline:
                open_calls(kit)  # reading the open requests stores them in this machine's copy
                # From now on, only that copy is read.
                kit.problem = KitRefused(_OFFLINE)
        if kit is None:
            if request is None:
                raise _no_kit_error(files, is_joined=kit_options is not None)
            kit = _open_from_request(home, options, reporter, request)
        yield kit


def _read_first_request(files: Sequence[Path]) -> CallFile | None:
    """Return the first file that is an operator's request, unverified; None if no file is."""
    for path in files:
        with suppress(InputFileError):  # the caller names the files that it can't use
            return unpack_call_file(path)
    return None


def _find_kit_options(
    home: Home, options: KitOptions, reporter: Reporter, request: CallFile | None
) -> KitOptions | None:
    """Return options that name the kit to open; None if this machine knows no address for it.

    This works like `find_kit`, except that a request decides which of the known kits is meant.
    """
    if options.address or options.config_path:
        return options
    kits_in_use = _kits_in_use(home) if request else []
    if request and kits_in_use:
        for kit in kits_in_use:
            if kit.copy.id == request.kit_id and kit.address:
                found_by = FoundBy.JOIN if kit.is_joined else FoundBy.EARLIER_USE
                return options.for_address(kit.address, found_by)
        return None
    if candidate_kits(home, options) or last_joined_address(home):
        return require_kit(home, options, reporter)
    return None


def _kits_in_use(home: Home) -> list[KnownKit]:
    """Return the kits that this machine has opened, except those that another kit has replaced."""
    return [kit for kit in known_kits(home) if not kit.is_replaced]


def _copy_at_address(home: Home, options: KitOptions, reporter: Reporter) -> Kit | None:
    """Return this machine's copy of the kit that the options name; None if it has no copy."""
    file = _load_config_file(options)
    address = file.address if file else options.address
    chain = remembered_chain(home, address, "")
    if not chain:
        return None
    return Kit(home, address, file, Folder(home.folder), reporter, chain, KitRefused(_OFFLINE))


def _copy_without_address(home: Home, reporter: Reporter, request: CallFile | None) -> Kit | None:
    """Return this machine's copy of the request's kit or, without a request, of its only kit.

    Returns None unless exactly one copy fits.

    Raises:
        LabMismatch: the kit is a lab's and this session isn't, or the reverse.
    """
    chains: list[Chain] = [
        kit.copy.chain
        for kit in _kits_in_use(home)
        if request is None or kit.copy.id == request.kit_id
    ]
    if len(chains) != 1:
        return None
    kit = Kit(home, "", None, Folder(home.folder), reporter, chains[0], _files_only_error())
    reporter.notice(
        f"Using this machine's copy of the kit for {kit.content.config.hsm_name} (checked against"
        f" {kit.anchor.value})"
    )
    require_lab_match(kit)
    return kit


def _open_from_request(
    home: Home, options: KitOptions, reporter: Reporter, request: CallFile
) -> Kit:
    """Return a kit from the versions in a request, after verifying and remembering them.

    Raises:
        KitRefused, KitUnavailable: the versions can't be verified against the kit's words or
            fingerprint, or this machine uses another kit and the words weren't typed.
        LabMismatch: the kit is a lab's and this session isn't, or the reverse.
    """
    used_kits = known_kits(home)
    reporter.notice("Using the copy of the kit that the request brings")
    if used_kits:
        reporter.warning("⚠ The request belongs to another kit than this machine has used so far.")
    kit = Kit(home, "", _load_config_file(options), _CarriedVersions(request), reporter)
    try:
        verify_kit(kit, options, is_unattended=False)
    except (KitRefused, KitUnavailable) as error:
        error.hint += "\nIf your words are right and current, ask the operator for a newer request."
        raise
    kit.problem = _files_only_error()
    require_lab_match(kit)
    kit.local.remember((), "")  # creates only the folders: the kit isn't admitted yet
    admit_kit(kit, used_kits, options)
    report_anchor(kit)
    remember_chain(kit)
    reporter.notice(f"✓ The request's kit matches {kit.anchor.value}. This machine remembers it.")
    return kit


def _load_config_file(options: KitOptions) -> ConfigFile | None:
    return load_config(options.config_path) if options.config_path else None


def _files_only_error() -> KitRefused:
    return KitRefused(
        "this machine knows the kit only from files",
        hint="If you have access to the kit, run 'drengine join ADDRESS'.",
    )


def _no_kit_error(files: Sequence[Path], *, is_joined: bool) -> KitRefused | UsageError:
    """Return the error for a machine that has no copy of the kit, when no file brings one.

    Parameters:
        is_joined: this machine knows the kit's address.
    """
    hint = _ASK_FOR_REQUEST
    if files:
        hint = f"{files[0]} doesn't bring a copy of the kit, or is damaged. {hint}"
    if is_joined:
        return KitRefused("this machine has no copy of the kit", hint=hint)
    return UsageError(
        "you haven't joined a kit on this machine",
        hint=f"{hint}\nIf you have access to the kit: drengine join KIT",
    )


@dataclass(frozen=True, slots=True)
class _CarriedVersions:
    """A read-only `Storage` that has only the versions in a request file."""

    request: CallFile

    def names(self, folder: str) -> Iterator[str]:
        digests = sorted(self.request.versions) if folder == VERSIONS else []
        return (f"{VERSIONS}/{digest}" for digest in digests)

    def read(self, name: str, max_bytes: int = MAX_ENVELOPE_BYTES) -> bytes | None:  # noqa: ARG002 - as `Storage`
        version = self.request.versions.get(name.removeprefix(f"{VERSIONS}/"))
        return file_bytes(version.envelope) if version else None

    def create(self, name: str, data: bytes) -> bool:  # noqa: ARG002 - as `Storage`
        raise KitUnavailable("a request from an offline transfer can't be written to")

    def archived_names(self) -> frozenset[str]:
        return frozenset()

    def close(self) -> None:
        pass
