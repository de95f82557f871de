"""The lab: a local Azure on one loopback port, for drills and tests.

It serves unmodified Azure clients under Azure's public host names, with real RSA,
real secret sharing and real wrapped keys. It connects only to itself, and from the rest
of the project it imports only `drengine.common.errors`, `drengine.common.shell` and
`drengine.common.text`.
"""

from __future__ import annotations
