"""A team in a lab whose custodians can hold a ceremony on any day, without losing the HSM."""

import re
import secrets
from functools import cached_property
from pathlib import Path

from drengine.ceremony.documents.result import parse_result
from drengine.ceremony.documents.spoken_code import exchange_words
from drengine.ceremony.register.store import read_register
from drengine.ceremony.session.verify import verify_transcript
from drengine.engine.trust.keys import load_key
from drengine.engine.trust.signatures import key_signer
from drengine.kit.format.call import CeremonyCall, KitCall
from drengine.kit.identity import default_key_file
from drengine.kit.messages import queue_call
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions
from drengine.kit.unpack import register_folder
from drengine.lab import commands
from support import domain_writer, kits
from support.ceremony_people import Combiner, Custodian
from support.night import PASS, Night

UNLOCK = ("--passphrase", "env:PASS")


def counted_custodians(findings, names):
    """Return those of `names` whom a check counts; nobody if it finds no quorum."""
    about_custodians = [finding for finding in findings if finding["rule"] == "custodians"]
    if any(finding["stops_recovery"] for finding in about_custodians):
        return []
    named = {re.match(r"\w+", finding["message"])[0] for finding in about_custodians}
    return [name for name in names if name not in named]


class CustodianTeam(Night):
    @cached_property
    def domain(self):
        return commands.status(self.lab)["security_domain"]

    def open_kit(self):
        return open_kit(self.home, KitOptions(address=str(self.kit)), kits.SIGN_IN, KitUse.CHANGE)

    def address(self):
        """Return the options with which a new machine finds the kit."""
        with self.open_kit() as kit:
            return self.kit, "--words", kit.version.words

    def check(self):
        return self.do("olga", "check", codes=(0, 10))["findings"]

    def _call(self, run, *ceremonies):
        signer = key_signer(load_key(default_key_file(self.home), PASS.encode()))
        with self.open_kit() as kit:
            queue_call(kit, KitCall(run, "incident", "Rebuild", (), ceremonies), signer)
            kit.flush()

    def assert_ceremony_succeeds(self, *names):
        """Have cleo and these custodians restore the domain, for a key in place of a new HSM's."""
        run, exchange = f"r-{secrets.token_hex(6)}", domain_writer.person(9)
        self._call(run, CeremonyCall(run, "blob", "new-hsm", "", exchange.certificate_pem.decode()))
        combiner = self.open(Combiner, "cleo")
        code = combiner.open(exchange_words(exchange.x5t))
        for name in names:
            self.open(Custodian, name, [self.passphrase(name)]).contribute(code)
        combiner.result()
        self._call(run)
        blob, transcript = parse_result(Path(combiner.result_file).read_bytes())
        assert domain_writer.open_blob(blob, exchange)
        with self.open_kit() as kit:
            register = read_register(register_folder(kit))
        verified = verify_transcript(transcript, blob=blob, register=register)
        assert sorted(verified.to_json()["signed"]) == sorted(names)
