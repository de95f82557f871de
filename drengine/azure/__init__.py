"""Communicate with Azure: sign in, send requests, and parse the responses.

`azure/ports` defines the interfaces that the rest of the program uses.
"""

import platform

# Azure's libraries put `platform.platform()` into their user agents. That starts `uname -p` with
# the operator's whole environment, including any secrets in it. `platform` caches the processor
# on this object, so setting it to "" (unknown) keeps the child process from being started.
vars(platform.uname()).setdefault("processor", "")
