"""Submit people's replies to a run, whether they came through the kit or as files.

Only two things get in: a decision that one of the run's approvers signed, and the result of a
ceremony that the kit's custodians held. Anything else is refused before it reaches the journal.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from drengine.app.approvers import current_approvers
from drengine.app.decisions.deliver import submit_ceremony_result
from drengine.app.decisions.signed import submit_signed
from drengine.app.kit.kit import Kit
from drengine.app.kit.unpack import register_folder
from drengine.app.run_versions import add_newer_versions
from drengine.app.status.view import read_run
from drengine.errors import InputError
from drengine.journal.store import JournalStore
from drengine.kit.call import CeremonyCall
from drengine.kit.signed import untrusted
from drengine.model.ids import RunId
from drengine.text import utf8_bytes
from drengine.trust.approval import read_approval
from drengine.trust.check_approval import signer_in
from drengine.trust.dsse import parse_json

DECISIONS: Final = ("approve", "reject", "withdraw")


@dataclass(frozen=True, slots=True)
class Replies:
    """Submits people's responses to one root run. Submitting one again changes nothing.

    Only two things are accepted: a decision that one of the run's approvers signed, and the result
    of a ceremony that the kit's custodians held. The rest is refused before it reaches the journal.
    """

    kit: Kit
    store: JournalStore
    run: RunId

    def submit_decision(self, data: bytes) -> None:
        """Submit a signed decision. The engine checks it again, and records it.

        Raises:
            DrError: it is not a decision about this run by one of its approvers.
        """
        try:
            with untrusted():
                envelope, signed = read_approval(parse_json(utf8_bytes(data)))
        except ValueError:
            raise InputError("it is neither a signed decision nor a ceremony's result") from None
        view = read_run(self.store, self.run)
        state = view.states.get(RunId(signed.asked.run))
        if state is None or signed.decision not in DECISIONS:
            raise InputError("it is not a decision on a gate of this run")
        add_newer_versions(self.store, self.run, self.kit.chain)  # its key may be new
        signer = signer_in(envelope, signed.asked, current_approvers(self.store, self.run))
        if isinstance(signer, str):  # the reason why the signature doesn't count
            raise InputError(signer)
        if signed.nonce not in state.signals:
            submit_signed(self.kit.home, self.store, envelope, signed)

    def submit_result(self, ceremony: CeremonyCall, data: bytes) -> None:
        """Submit a restore blob with its transcript, unless the step already has a blob.

        Results stay in the kit, so an older one must never replace the one that people have seen.

        Raises:
            DrError: it is not the result of this ceremony.
        """
        view = read_run(self.store, self.run)
        run = RunId(ceremony.run)
        step = ceremony.step
        if view.asks(run, step) and not view.handed_in(run, step, "deliver"):
            register = register_folder(self.kit)
            submit_ceremony_result(self.kit.home, self.store, run, step, data, register)
