"""Tell a person if the kit won't accept the evidence that their own key has sealed."""

from contextlib import suppress

from drengine.common.errors import DrError
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.kit.format.version import has_end
from drengine.kit.identity import Identity
from drengine.kit.local_copy import remembered_chain


def warn_unless_sealer(home: Home, me: Identity, reporter: Reporter) -> None:
    """Warn if a person's key may not seal evidence in the kit that they joined last.

    Only this machine's copy of the kit is read, because sealing must work without a network.
    """
    with suppress(DrError):  # a damaged copy must not hide that the bundle was written
        chain = remembered_chain(home, me.kit, "")
        if not chain:
            return
        newest = chain[-1]
        sealers = {key.keyid: key for key in newest.content.people.sealers}
        own_key = sealers.get(me.key.keyid)
        if own_key is None:
            reporter.warning(
                f"⚠ This key of {me.name} isn't an operator's in version {newest.number} of the"
                " kit, the newest on this machine. The bundle doesn't verify with the kit until an"
                f" owner has admitted {me.name} as an operator with 'drengine people'."
            )
        elif has_end(own_key):  # it stays listed so that earlier bundles verify
            reporter.warning(
                f"⚠ This key of {me.name} is no longer an operator's in version {newest.number} of"
                " the kit, the newest on this machine. The bundle doesn't verify with the kit if"
                " the key was revoked, or if the run has newer records. Have an operator seal it."
            )
