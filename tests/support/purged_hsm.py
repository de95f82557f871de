"""The recovery options after the production HSM was purged."""

from functools import cache
from unittest.mock import AsyncMock, Mock

import pytest

from drengine.azure.blocking_calls import run_in_loop
from drengine.cli.recover.questions import TerminalQuestions
from drengine.estate.azure_resources import Consumer, HsmDeletion
from drengine.estate.choose_backup import Backup
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import SQL_SERVER, STORAGE_ACCOUNT
from drengine.estate.hsm.lineage import predecessor_tag
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.kit.runbooks import Runbooks
from drengine.recover.planner import compare_options as compare
from drengine.recover.planner import find_options as finding
from drengine.recover.planner.estimate_duration import USUAL, time_to_key
from drengine.recover.planner.find_documents import Domain, RecoveryDocuments
from drengine.recover.planner.find_options import RecoverRequest, find_options
from drengine.recover.planner.options import AzureState
from drengine.recover.planner.reader import AzureReader
from drengine.runbook.types.plan import CloudIdentity

LOST_AT = "2025-12-01T02:00:00Z"
HOST = "prod.managedhsm.azure.net"
ID = "/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/managedHSMs/prod"
NO_ONE = TerminalQuestions(can_ask=False)
SHIPPED = Runbooks()
estimate = cache(time_to_key)


def consumer(name, kind, location="westeurope"):
    return Consumer(f"/{name}", kind, name, "g", location, "s", f"https://{HOST}/keys/data/v1")


FILES = consumer("files", STORAGE_ACCOUNT)
SHOP = consumer("shop", SQL_SERVER)


@pytest.fixture
def purged(tmp_path, monkeypatch):
    """Return a function that compares the options after a purge of `prod`."""

    def compare_options(
        consumers, *, live=(), available=True, spare_has=("v1",), stranded=(), **request
    ):
        azure = AzureState(
            CloudIdentity("AzureCloud", "t", "s", "p"),
            live=live,
            deletions=[HsmDeletion(ID, LOST_AT, "")],
            users=KeyUsers(tuple(consumers), ("s",), host=HOST),
            is_name_available=available,
            stranded=stranded,
        )
        hsm = {"name": "prod", "location": "westeurope", "tags": predecessor_tag("first", 1000)}
        inventory = Mock(hsm=hsm, read=lambda: {"hsm": hsm})
        documents = RecoveryDocuments("prod", domains=[Domain("sd.json", "", 2, ())])

        async def read_versions(*_):
            if spare_has is None:
                return {}
            return {"data": [Mock(version=version) for version in spare_has]}

        monkeypatch.setattr(RecoverRequest, "runbooks", lambda _: SHIPPED)
        monkeypatch.setattr(compare, "time_to_key", lambda *asked: estimate(*asked[:2]))
        monkeypatch.setattr(finding, "_read_loss", lambda *_, **__: azure)
        monkeypatch.setattr(finding, "_find_documents", lambda *_: documents)
        monkeypatch.setattr(finding, "choose_inventory", lambda *_: inventory)
        monkeypatch.setattr(finding, "find_conditions", lambda *_: USUAL)
        session = Mock()
        session.cloud.hsms.in_other_subscriptions = AsyncMock(return_value=[])
        monkeypatch.setattr(AzureReader, "read", lambda _, __, read: run_in_loop(read(session)))
        monkeypatch.setattr(
            "drengine.recover.planner.compare_options.can_reach", AsyncMock(return_value=True)
        )
        monkeypatch.setattr(compare, "backup_to_restore", lambda *_: Backup("folder", 1, 2, 9))
        monkeypatch.setattr("drengine.recover.planner.key_coverage.why_unusable", lambda *_: "")
        monkeypatch.setattr(compare, "read_versions", read_versions)
        return find_options(Home(tmp_path), RecoverRequest("prod", **request), SignIn(), NO_ONE)

    return compare_options
