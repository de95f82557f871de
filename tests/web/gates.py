"""Begin a run whose gate asks people with passkeys."""

import time

from support.gated_run import GatedRun

from drengine.engine.trust.enroll import KeyToEnrol, add_or_remove_address, enrol
from drengine.engine.trust.trust_folder import read_trust
from drengine.runbook.types.runbook import RunClass

OFFICER = "security-officer"


def gated_runs(store, trust, address):
    """Return a function that begins such a run, with the trust folder `trust`."""
    add_or_remove_address(trust, address)

    def begin(*passkeys, without_role=(), **more):
        for name, text in passkeys:
            enrol(
                trust, KeyToEnrol(name, "passkey", text, () if name in without_role else (OFFICER,))
            )
        register = read_trust(trust).register
        more = {"run_class": RunClass.DRILL, "store": store, **more}
        more["now"] = time.time_ns() // 1_000_000
        place = GatedRun(register=register, **more)
        place.store.put_document(place.chain.run, "approvers", register.to_json())
        return place

    return begin
