"""The files of the public estates load; `make landing-zone` plays them."""

from pathlib import Path

import pytest

from campaigns.public_estates.incident import FILES, STORAGE_ACCOUNT
from drengine.lab import estatefile


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_an_estate_has_disks_a_storage_account_and_a_sql_server(file: Path) -> None:
    spec = estatefile.read(file).spec
    assert spec.disk_encryption_sets
    assert [account.name for account in spec.storage_accounts] == [STORAGE_ACCOUNT]
    assert spec.sql_servers
