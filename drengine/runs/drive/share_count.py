"""Count the shares that custodians have put into the kit, for the operator's screen only."""

from contextlib import suppress
from dataclasses import dataclass, field

from drengine.ceremony.crypto.certificates import thumbprint_of
from drengine.ceremony.crypto.recover import load_exchange_certificate
from drengine.ceremony.documents.contribution import Statement, check_signature, parse_contribution
from drengine.ceremony.register.store import read_register
from drengine.common.errors import DrError
from drengine.estate.recovery.outside_work import PresentState
from drengine.kit.format.call import KitCall
from drengine.kit.kit import Kit
from drengine.kit.messages import ReplyKind, new_replies
from drengine.kit.unpack import register_folder


@dataclass(slots=True)
class ShareCount:
    """Keeps the custodians of `present` up to date. The shares stay encrypted for the combiner."""

    present: PresentState
    _seen: set[str] = field(default_factory=set)
    _statements: list[Statement] = field(default_factory=list)

    def update(self, kit: Kit, call: KitCall) -> bool:
        """Read the new shares, and return whether there is a new count to report."""
        pems = (ceremony.certificate for ceremony in call.ceremonies if ceremony.certificate)
        exchanges = {thumbprint_of(load_exchange_certificate(pem.encode())) for pem in pems}
        for _, data in new_replies(kit, call.run, ReplyKind.SHARE, self._seen) if exchanges else ():
            with suppress(DrError):  # the combiner reports a bad file
                self._take_share(kit, data)
        # The shares of a ceremony that has ended don't count for one that repeats it.
        self._statements = [sent for sent in self._statements if sent.exchange_x5t_256 in exchanges]
        before = self.present.custodians
        names: dict[str, str] = {}
        if newest := max(self._statements, key=lambda sent: sent.at_ms, default=None):
            names = {
                sent.x5t_256: sent.custodian
                for sent in self._statements
                if sent.request == newest.request
            }
            self.present.shares_required = newest.required
        self.present.custodians = tuple(sorted(names.values()))
        return bool(names) and self.present.custodians != before

    def _take_share(self, kit: Kit, data: bytes) -> None:
        """Keep a share's statement if an enrolled custodian has signed it."""
        attestation = parse_contribution(data).attestation
        statement = attestation.statement
        check_signature(attestation, statement.key)
        if register := register_folder(kit):
            history = read_register(register).history(statement.x5t_256, statement.at_ms)
            if statement.key in history.keys_at(statement.at_ms):
                self._statements.append(statement)
