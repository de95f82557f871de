"""Between two lists of encryption scopes, the alarm reads those that it knows."""

import asyncio
from types import SimpleNamespace

from support.tenant_readings import WHERE

from drengine.common.errors import AzureError
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import SCOPE
from drengine.present.read import ScanScope, TenantReader
from drengine.protect.alarm.state import KnownConsumer


def test_a_known_scope_is_read_and_a_failed_read_is_an_error():
    names = ("/present", "/gone", "/refused")
    known = tuple(KnownConsumer(name, SCOPE, name, "", ()).to_consumer() for name in names)

    async def read(scope):
        if scope.id == "/refused":
            raise AzureError("refused", status=403)
        return scope if scope.id == "/present" else None

    cloud = SimpleNamespace(consumers=SimpleNamespace(read=read))
    reader = TenantReader(cloud, WHERE, ScanScope(known=known), 0, lambda *_: None)
    search = asyncio.run(reader._with_known_scopes(KeyUsers((), ())))
    assert ([row.id for row in search.consumers], [*reader.errors]) == (["/present"], ["/refused"])
