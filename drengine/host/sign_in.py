"""How to sign in to Azure. `connect` does the sign-in; this module loads no Azure library."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from drengine.azure.read_timeouts import Silence

if TYPE_CHECKING:
    from drengine.azure.ports import AuthKind, Cloud

USUAL_AUTH: Final = "azure-cli"
AUTH_KINDS: Final[tuple[AuthKind, ...]] = (USUAL_AUTH, "environment", "managed-identity")


@dataclass(frozen=True, slots=True)
class SignIn:
    """How to sign in to Azure.

    Parameters:
        kind: the credential to use. None means the one that the run was started with, or
            `USUAL_AUTH` if there is no run yet.
        subscription: its id; empty for the default of the environment or of the Azure CLI.
            `estate_tenant` sets it if that default is in another tenant than the HSM.
        view: changes what reads return, to simulate a loss. Such a session can only read.
        plans_for: with `view`, the principal to check in place of the signed-in principal.
        silence: what hasn't responded, so that the sessions of one command wait for it only once.
    """

    kind: AuthKind | None = None
    subscription: str = ""
    view: Callable[[Cloud], Cloud] | None = None
    plans_for: str = ""
    silence: Silence = field(default_factory=Silence, compare=False, repr=False)
