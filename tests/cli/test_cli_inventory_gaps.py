"""`inventory` shows the gaps of its search while there is still time to close them."""

from __future__ import annotations

import json

from click.testing import CliRunner

from drengine.app.evidence import inventory
from drengine.cli.main import cli


def test_a_principal_of_no_known_resource_is_among_the_notes(tmp_path, monkeypatch):
    lists = ("keys", "canaries", "roles", "backups", "instances", "failover_groups")

    async def taken(*_):
        return {**{name: [] for name in lists}, "gaps": ["principal p may use every key"]}, []

    monkeypatch.setattr(inventory, "_read_from_azure", taken)
    words = ["inventory", "--hsm", "prod", "--out", str(tmp_path / "inventory.json"), "-o", "json"]
    result = CliRunner().invoke(cli, words)
    assert json.loads(result.stdout)["notes"] == ["principal p may use every key"]
