"""Find the request whose code a custodian heard, and send their sealed share."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from drengine.app.ceremony.combiner import purpose_of
from drengine.app.ceremony.mailbox import Mailbox
from drengine.app.ceremony.own_files import own_files
from drengine.app.kit.messages import Reply
from drengine.app.this_host import host_name
from drengine.ceremony.documents.fields import comparable
from drengine.ceremony.documents.register import Enrolment
from drengine.ceremony.documents.request import CeremonyRequest
from drengine.ceremony.register.enroll import Keys
from drengine.ceremony.session.contribute import check_request_and_domain, contribute
from drengine.ceremony.workers.messages import ContributeOrder
from drengine.errors import DrError
from drengine.installation import tool_facts
from drengine.kit.config import CONNECTED
from drengine.kit.people import share_holders


def enrolment_of(box: Mailbox, name: str) -> Enrolment | None:
    """Return a person's register entry, if they hold a share of the estate's security domain."""
    content = box.kit.content
    holders = share_holders(content.people, content.domain)
    return next((entry for entry in holders if comparable(entry.name) == comparable(name)), None)


def is_custodian(box: Mailbox, name: str) -> bool:
    """Return a person's part. This machine's copy of the kit may predate their admission."""
    files = own_files(box.kit.home)
    may_be_new = box.kit.problem or not box.kit.content.people.named(name)
    return bool(enrolment_of(box, name) or (may_be_new and (files.custodian_key or files.module)))


@dataclass(slots=True)
class Requests:
    """The requests that claim to be the combiner's. Only the spoken code shows which one is."""

    box: Mailbox
    domain: bytes
    _found: list[tuple[CeremonyRequest, bool]] = field(default_factory=list)

    def current(self) -> list[CeremonyRequest]:
        """Return the carried requests, and those in the kit that match the operator's call."""
        box = self.box
        need, now_ms = box.refresh(), box.kit.home.clock().now_ms()
        called = need and (need.exchange, need.target)
        for message in box.receive(Reply.CEREMONY_REQUEST):
            try:
                request = check_request_and_domain(message.data, self.domain, now_ms=now_ms)
            except DrError as error:
                box.skip(message.name, error.message)
                continue
            self._found.append((request, message.is_carried))
            if not message.is_carried and (request.exchange_x5t_256, request.target) != called:
                box.skip(message.name, "it isn't for the run's current HSM and certificate")
        return [
            one
            for one, is_carried in self._found
            if is_carried or (one.exchange_x5t_256, one.target) == called
        ]


def send_share(
    box: Mailbox,
    request: CeremonyRequest,
    domain: bytes,
    keys: Keys,
    name: str,
    *,
    accept_plain_key: bool,
) -> dict[str, Any]:
    """Open the share in a separate process, and seal it for a request whose code was typed."""
    tool = tool_facts()
    made = contribute(
        ContributeOrder(
            request=request.to_bytes(),
            domain=domain,
            holder=keys.holder,
            signing=keys.signing,
            custodian=name,
            host=host_name(),
            at_ms=box.kit.home.clock().now_ms(),
            tool_version=tool["version"],
            tool_sha256=tool["files_sha256"],
            accept_plain_key=accept_plain_key,
        )
    )
    data = made.contribution.to_bytes()
    file = box.save(f"share-{name}.json", data)
    # Both machines must agree, or the transcript could say "offline" about a share in the kit.
    is_connected = (
        box.channel == CONNECTED
        and box.need is not None
        and request.purpose == purpose_of(box.need, CONNECTED)
    )
    return {
        "file": str(file),
        "sent": is_connected and box.send(Reply.SHARE, data),
        "memory_locked": made.memory_locked,
        "swap_active": made.swap_active,
        "gaps": made.contribution.statement.gaps,
    }
