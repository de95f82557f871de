"""`inventory` shows the gaps of its search while there is still time to close them."""

import json

from click.testing import CliRunner

from drengine.cli.main import cli
from drengine.protect.readiness import take_inventory


def test_a_principal_of_no_known_resource_is_among_the_notes(tmp_path, monkeypatch):
    lists = ("keys", "canaries", "roles", "backups", "instances", "failover_groups")

    async def taken(*_):
        return {**{name: [] for name in lists}, "gaps": ["principal p may use every key"]}, []

    monkeypatch.setattr(take_inventory, "_read_from_azure", taken)
    words = ["inventory", "--hsm", "prod", "--out", str(tmp_path / "inventory.json"), "-o", "json"]
    result = CliRunner().invoke(cli, words)
    assert json.loads(result.stdout)["notes"] == ["principal p may use every key"]
