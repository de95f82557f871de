"""Exchange corrective actions, and what people add to records, with the kit."""

from typing import Any

from drengine.evidence.corrective_actions_store import ACCEPTS, read_actions
from drengine.evidence.period.report import UnreadRecord
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.kit.kit import Kit
from drengine.runs.drive.options import KitAccess


def share_records(kit: Kit, access: KitAccess, reporter: Reporter) -> None:
    """Get the kit's actions and additions, and publish those of this machine that it lacks."""


def read_team_actions(
    home: Home, kit: Kit | None
) -> tuple[list[dict[str, Any]], list[UnreadRecord]]:
    """Return the corrective actions for a period's report, and the records that don't count."""
    return [row for row in read_actions(home.folder) if ACCEPTS not in row], []
