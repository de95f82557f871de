"""Refuses requests beyond the budgets of Resource Manager and Resource Graph.

Each subscription, and the tenant for requests outside any, lets each principal send so many
requests of a kind at once, and so many more each second, by the lab's time. Resource Graph takes so
many queries of a principal in each window of time.
Sources: "Understand how Azure Resource Manager throttles requests", "Guidance for throttled
requests in Azure Resource Graph".
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from typing import Final

from drengine.lab.arm.scope import subscription_of
from drengine.lab.http_messages import LabFault, Request

READS: Final = ("read", 250, 25)
"""A kind of request, the size of its burst, and how many more are allowed per second."""
WRITES: Final = ("write", 200, 10)
DELETES: Final = ("delete", 200, 10)
_BUDGETS_BY_METHOD: Final = {"GET": READS, "HEAD": READS, "DELETE": DELETES}
GRAPH_QUERIES: Final = 15
GRAPH_SECONDS: Final = 5
_GRAPH_PATH: Final = "/providers/microsoft.resourcegraph/"


class Budgets:
    """The requests that each principal may still send; `now_ms` returns the lab's time.

    For each subscription, and for the tenant outside any, a principal may send a burst of requests
    of each kind, and then a fixed number per second. Resource Graph allows a principal a fixed
    number of queries per window of time.

    Sources: "Understand how Azure Resource Manager throttles requests", "Guidance for throttled
    requests in Azure Resource Graph".
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._lock = threading.Lock()
        self._remaining: dict[tuple[str, str, str], tuple[float, float]] = {}
        self._windows: dict[str, tuple[int, float]] = {}

    def take(self, request: Request, *, enforce: bool = True) -> None:
        """Count a request against its sender's budget; raise a 429 if that is used up.

        Without `enforce`, nothing is counted.
        """
        if not enforce:
            return
        if request.path.lower().startswith(_GRAPH_PATH):
            self._take_query(_sender_id(request))
            return
        kind, burst, per_second = _BUDGETS_BY_METHOD.get(request.method, WRITES)
        caller = _sender_id(request)
        subscription = subscription_of(request.path)
        key = (subscription, caller, kind)
        now = self._now_ms() / 1000
        with self._lock:
            remaining, counted_at = self._remaining.get(key, (float(burst), now))
            remaining = min(burst, remaining + max(now - counted_at, 0.0) * per_second)
            self._remaining[key] = (remaining - 1 if remaining >= 1 else remaining, now)
        if remaining < 1:
            seconds = math.ceil((1 - remaining) / per_second)
            scope = "subscription" if subscription else "tenant"
            raise LabFault(
                429,
                f"{scope.title()}RequestsThrottled",
                f"Number of '{kind}' requests for this {scope} and actor '{caller}' exceeded. "
                f"Please try again after '{seconds}' seconds.",
                {"retry-after": str(seconds)},
            )

    def headers(self, request: Request) -> dict[str, str]:
        """Return the headers that report the remaining budget of a request's sender."""
        caller = _sender_id(request)
        subscription = subscription_of(request.path)
        if request.path.lower().startswith(_GRAPH_PATH):
            now = self._now_ms() / 1000
            queries, window_end = self._window(caller, now)
            return {
                "x-ms-user-quota-remaining": str(queries),
                "x-ms-user-quota-resets-after": f"00:00:{math.ceil(window_end - now):02}",
            }
        kind, burst, _ = _BUDGETS_BY_METHOD.get(request.method, WRITES)
        remaining, _counted_at = self._remaining.get((subscription, caller, kind), (burst - 1, 0))
        scope = "subscription" if subscription else "tenant"
        return {f"x-ms-ratelimit-remaining-{scope}-{kind}s": str(int(remaining))}

    def _window(self, caller: str, now: float) -> tuple[int, float]:
        """Return how many queries a principal has left, and when that window ends."""
        remaining, window_end = self._windows.get(caller, (0, now))
        return (remaining, window_end) if now < window_end else (GRAPH_QUERIES, now + GRAPH_SECONDS)

    def _take_query(self, caller: str) -> None:
        now = self._now_ms() / 1000
        with self._lock:
            remaining, window_end = self._window(caller, now)
            self._windows[caller] = (max(remaining - 1, 0), window_end)
        if not remaining:
            text = "Too many queries. Try again when the quota has been reset."
            raise LabFault(
                429, "RateLimiting", text, {"retry-after": str(math.ceil(window_end - now))}
            )


def _sender_id(request: Request) -> str:
    return request.principal.object_id if request.principal else ""
