"""The custodian's side of a ceremony: find the combiner's request, and send a sealed share."""

from dataclasses import dataclass, field
from typing import Any

from drengine.ceremony.documents.request import CeremonyRequest
from drengine.ceremony.register.enroll import Keys
from drengine.ceremony.session.contribute import check_request_and_domain, contribute
from drengine.ceremony.workers.messages import ContributeOrder
from drengine.common.errors import DrError
from drengine.common.installation import tool_facts
from drengine.host.identity import host_name
from drengine.kit.format.config import CONNECTED
from drengine.kit.format.members import enrolment_of
from drengine.kit.messages import ReplyKind
from drengine.runs.custodians.combiner import purpose_of
from drengine.runs.custodians.mailbox import Mailbox
from drengine.runs.custodians.own_files import own_files


def is_custodian(mailbox: Mailbox, name: str) -> bool:
    """Return whether a person takes part in the ceremony as a custodian.

    They do if the kit lists them as holding a share. If the kit can't be read or doesn't know them,
    it is enough that this machine has the path of a custodian key or token module.
    """
    files = own_files(mailbox.kit.home)
    if enrolment_of(mailbox.kit.content, name):
        return True
    # This machine's copy of the kit may be older than the person's admission.
    may_be_new = mailbox.kit.problem or not mailbox.kit.content.people.find_person(name)
    if not may_be_new:
        return False
    return bool(files.custodian_key or files.module)


@dataclass(slots=True)
class Requests:
    """Collects the requests that claim to be from the combiner.

    Only the code that the combiner reads aloud shows which one is real.
    """

    box: Mailbox
    domain: bytes
    _received: list[tuple[CeremonyRequest, bool]] = field(default_factory=list)

    def current(self) -> list[CeremonyRequest]:
        """Read new ceremony requests, and return all received so far that may be the combiner's.

        A request that is invalid or for another security domain is reported and skipped. One from
        the kit must also be for the run's current HSM and exchange certificate; one from an offline
        transfer need not be.

        Raises:
            CeremonyError: the run no longer needs this ceremony.
        """
        mailbox = self.box
        need = mailbox.refresh()
        now_ms = mailbox.kit.home.clock().now_ms()
        expected = (need.exchange, need.target) if need else None
        for message in mailbox.receive(ReplyKind.CEREMONY_REQUEST):
            try:
                request = check_request_and_domain(message.data, self.domain, now_ms=now_ms)
            except DrError as error:
                mailbox.skip(message.name, error.message)
                continue
            self._received.append((request, message.is_carried))
            if not message.is_carried and (request.exchange_x5t_256, request.target) != expected:
                mailbox.skip(message.name, "it isn't for the run's current HSM and certificate")
        return [
            request
            for request, is_carried in self._received
            if is_carried or (request.exchange_x5t_256, request.target) == expected
        ]


def send_share(
    mailbox: Mailbox,
    request: CeremonyRequest,
    domain: bytes,
    keys: Keys,
    name: str,
    *,
    accept_plain_key: bool,
) -> dict[str, Any]:
    """Decrypt a custodian's share in a separate process, and encrypt it for the combiner.

    The caller has checked the request's code. The encrypted share is always saved as a file, and is
    also sent through the kit in a connected ceremony.

    Returns:
        The path of the `file`, whether the share was `sent`, and how well the process protected it:
        `memory_locked`, `swap_active`, and `gaps`, the protections that were missing or unknown.
    """
    tool = tool_facts()
    outcome = contribute(
        ContributeOrder(
            request=request.to_bytes(),
            domain=domain,
            holder=keys.holder,
            signing=keys.signing,
            custodian=name,
            host=host_name(),
            at_ms=mailbox.kit.home.clock().now_ms(),
            tool_version=tool["version"],
            tool_sha256=tool["files_sha256"],
            accept_plain_key=accept_plain_key,
        )
    )
    data = outcome.contribution.to_bytes()
    file = mailbox.save(f"share-{name}.json", data)
    # Both machines must agree, or the transcript could say "offline" about a share in the kit.
    is_connected = (
        mailbox.channel == CONNECTED
        and mailbox.need is not None
        and request.purpose == purpose_of(mailbox.need, CONNECTED)
    )
    return {
        "file": str(file),
        "sent": is_connected and mailbox.send(ReplyKind.SHARE, data),
        "memory_locked": outcome.memory_locked,
        "swap_active": outcome.swap_active,
        "gaps": outcome.contribution.statement.gaps,
    }
