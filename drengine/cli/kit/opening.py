"""Open the kit for `join` and `people`, which ask again for a mistyped address."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Final

from drengine.cli.asking import read_or_ask
from drengine.cli.terminal import Terminal
from drengine.common.errors import KitUnavailable
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit.kit import Kit
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions
from drengine.kit.storage import kit_address

_ADDRESS_QUESTION: Final = "The kit's address"


@contextmanager
def open_typed_kit(
    home: Home, options: KitOptions, sign_in: SignIn, use: KitUse, *, asks: bool
) -> Iterator[Kit]:
    """Find, open and verify a kit while the block runs.

    With `asks`, an address from the command line is asked for again if it is malformed, or if no
    kit can be reached there. Otherwise the error is raised.
    """
    with ExitStack() as stack:

        def open_at(typed: str) -> Kit:
            address = typed and read_or_ask(typed, _ADDRESS_QUESTION, kit_address, can_ask=asks)
            with_address = replace(options, address=address)
            return stack.enter_context(open_kit(home, with_address, sign_in, use, Terminal(home)))

        can_ask = asks and bool(options.address)
        yield read_or_ask(
            options.address, _ADDRESS_QUESTION, open_at, can_ask=can_ask, mistake=KitUnavailable
        )
