"""Notify the addresses of `drengine.yaml` of a job's findings, or send them a test message."""

from collections.abc import Sequence
from pathlib import Path

from drengine.common.errors import DrError, InputError
from drengine.estate.check_findings import CheckFinding
from drengine.evidence.report.readiness import HsmReadiness
from drengine.host.home import Home
from drengine.host.notifications.addresses import address_name, check_addresses
from drengine.host.notifications.attempt import send_now
from drengine.host.notifications.send import Address, SendResult
from drengine.host.reporter import Reporter
from drengine.kit.config_file import ConfigFile
from drengine.kit.kit import Kit
from drengine.kit.options import CONFIG_FILE
from drengine.kit.unpack import absolute_reference, notify_addresses
from drengine.runs.notify.heartbeat import send_heartbeat
from drengine.runs.notify.message import Notification, job_message
from drengine.runs.notify.notifier import send_in_background
from drengine.runs.notify.outbox import make_due, queue, queue_event, send_due


def send_test(kit: Kit, heartbeat: str = "") -> list[tuple[str, SendResult]]:
    """Send a test message to each address, and a heartbeat if one is given or configured.

    Returns the name of each recipient with its result.

    Raises:
        InputError: there is no address, or an invalid one.
    """
    heartbeat = heartbeat or absolute_reference(kit, kit.config.heartbeat)
    if not (kit.config.notify or heartbeat):
        raise InputError(
            "the signed configuration has no address to notify; nothing was sent",
            hint="Add the key 'notify' to drengine.yaml, and sign it with 'drengine init'. For"
            " examples: drengine explain notifications",
        )
    about, is_lab = kit.config.hsm_name, kit.content.is_lab
    return send_test_to(kit.home, about, _read_addresses(kit), heartbeat, is_lab=is_lab)


def send_test_to(
    home: Home, about: str, addresses: Sequence[Address], heartbeat: str, *, is_lab: bool
) -> list[tuple[str, SendResult]]:
    """Send what `send_test` sends, without a kit. `about` is for the message's title."""
    message = job_message(about, "This is a test message. No action is needed.", (), lab=is_lab)
    results = _send_once(home, addresses, message)
    if heartbeat:
        results.append(("heartbeat", SendResult(send_heartbeat(home, heartbeat))))
    return results


def notify_findings(kit: Kit, hsm: str, headline: str, todo: Sequence[CheckFinding]) -> None:
    """Send one message with all findings, if there are any, and the queued messages that are due.

    A failure is only a warning.
    """
    message = job_message(hsm, headline, todo, lab=kit.content.is_lab) if todo else None
    _queue_and_send(kit.home, kit, message, kit.reporter)


def notify_without_kit(
    home: Home, file: ConfigFile, readiness: HsmReadiness, reporter: Reporter
) -> None:
    """Send one message with a check's findings to the addresses in `drengine.yaml`.

    This is for a machine that can't open the kit. A failure is only a warning.
    """
    message = job_message(
        readiness.hsm, readiness.headline, readiness.todo, lab=readiness.last.is_lab
    )
    _queue_and_send(home, file, message, reporter)


def queue_overdue(kit: Kit, hsm: str, last_ms: int, lines: Sequence[str]) -> bool:
    """Queue the message that no daily check has followed the one at `last_ms`.

    Returns False if it was queued before, or if there is no address to notify.
    """
    addresses = _read_addresses(kit)
    if not addresses:
        return False
    title = f"{'LAB-' if kit.content.is_lab else ''}CHECK ({hsm}): The daily check is overdue"
    with kit.home.open() as store:
        return queue_event(store, addresses, "check.overdue", f"{hsm}/{last_ms}", title, lines)


def queue_or_send(
    home: Home, source: Kit | ConfigFile, message: Notification, reporter: Reporter
) -> bool:
    """Queue a message. If that fails, try once to send it directly.

    Returns whether it is queued, or someone has received it.
    """
    addresses: list[Address] = []
    try:
        addresses = _read_addresses(source)
        if addresses:
            with home.open() as store:
                queue(store, addresses, message)
    except DrError as error:  # the finding may be that the store is down
        reporter.warning(f"⚠ The notification can't be queued: {error.message}")
        attempts = _send_once(home, addresses, message)
        for name, result in attempts:
            if result.why:
                reporter.warning(f"⚠ Not notified: {name}: {result.why}")
        return any(result.is_withheld or not result.why for _, result in attempts)
    return bool(addresses)


def send_queued(kit: Kit) -> None:
    """Try each queued message now, whatever its backoff. A failure is only a warning."""
    try:
        addresses = _read_addresses(kit)
        with kit.home.open() as store:
            make_due(store)
            send_due(kit.home, store, kit.reporter, addresses)
    except DrError as error:
        kit.reporter.warning(f"⚠ The queued notifications can't be sent: {error.message}")


def _queue_and_send(
    home: Home, source: Kit | ConfigFile, message: Notification | None, reporter: Reporter
) -> None:
    """Queue a message, if there is one, and send what is due."""
    if message:
        queue_or_send(home, source, message, reporter)
    try:
        addresses = _read_addresses(source)
    except DrError as error:
        reporter.warning(f"⚠ The queued notifications can't be sent: {error.message}")
        return
    # Leaving the block sends the messages that are due.
    with send_in_background(home, reporter, addresses):
        pass


def _read_addresses(source: Kit | ConfigFile) -> list[Address]:
    """Return the configured addresses to notify; raise `InputFileError` if one is invalid."""
    configured = notify_addresses(source)
    return check_addresses(configured, Path(CONFIG_FILE)) if configured else []


def _send_once(
    home: Home, addresses: Sequence[Address], message: Notification
) -> list[tuple[str, SendResult]]:
    """Send a message now; return each address's name with its result."""
    results = send_now(addresses, message._asdict(), lab=home.lab is not None)
    return list(zip(map(address_name, addresses), results, strict=True))
