"""Identify this machine and its user for records and evidence."""

import getpass
import hashlib
import os
import platform
from pathlib import Path
from typing import Final

from drengine.common.system import IS_WINDOWS, user_id

_MACHINE_ID: Final = "/etc/machine-id"
_NO_IDENTITY: Final = (b"", b"uninitialized")
"""The id of an image before its first boot, which all machines from that image would share."""


def user_name() -> str:
    """Return the name of the user's account on this machine."""
    try:
        return getpass.getuser()
    except KeyError, OSError:
        return os.environ.get("USER", "") or user_id()


def host_name() -> str:
    """Return `USER@HOST DIGEST`, which identifies this machine in evidence.

    The digest is made from the machine id or, if there is none, from the host name.
    """
    try:
        identity = Path(_MACHINE_ID).read_bytes()
    except OSError:
        identity = b""
    if identity.strip() in _NO_IDENTITY:
        identity = platform.node().encode()
    digest = hashlib.sha256(b"drengine ceremony host\n" + identity).hexdigest()[:12]
    user = os.environ.get("USERNAME" if IS_WINDOWS else "USER") or user_id()
    return f"{user}@{platform.node() or 'unnamed'} {digest}"
