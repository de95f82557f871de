"""Keep the budgets of reads in the database, so that all workers together stay within Azure's."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from drengine.azure.pace import BUCKET, PER_SECOND, Budget
from drengine.clock import SystemClock
from drengine.errors import StoreFailed
from drengine.journal.postgres_database import PostgresDatabase

# A budget refills by the database's clock, or by a lab's clock if that is faster.
_UPDATE_BUDGET: Final = """
  INSERT INTO fleet_budgets AS was VALUES (?, ?, clock_timestamp(), ?)
  ON CONFLICT (budget) DO UPDATE SET
    reads = least(?, was.reads + ? * greatest(
      extract(epoch FROM excluded.at - was.at), (excluded.lab_ms - was.lab_ms) / 1000.0, 0)) - ?,
    at = greatest(excluded.at, was.at), lab_ms = greatest(excluded.lab_ms, was.lab_ms)
  RETURNING reads
"""


class SharedBudget(Budget):
    """A subscription's rate limit for reads, which all workers share through the database.

    While the database is unavailable, this process uses a budget of its own.
    """

    def __init__(
        self,
        database: PostgresDatabase,
        name: str,
        seconds: Callable[[], float],
        lab_clock: SystemClock | None = None,
    ) -> None:
        super().__init__(seconds)
        self._database = database
        self._name = name
        self._lab_clock = lab_clock

    def take(self) -> float:
        """Take one read from the budget, and return for how many seconds the request must wait."""
        try:
            return max(-self._change(most=BUCKET, taken=1) / PER_SECOND, 0.0)
        except StoreFailed:
            return super().take()

    def empty(self) -> None:
        """Empty the budget, because Azure reports none left: other programs use the principal."""
        super().empty()
        with suppress(StoreFailed):
            self._change(most=0, taken=0)

    def _change(self, *, most: int, taken: int) -> float:
        """Refill the budget up to `most`, subtract `taken`, and return the balance."""
        lab_ms = self._lab_clock.now_ms() if self._lab_clock else 0
        values = self._name, most - taken, lab_ms, most, PER_SECOND, taken
        with self._database.reading("using the budget of reads") as db:
            return float(db.execute(_UPDATE_BUDGET, values).fetchall()[0][0])
