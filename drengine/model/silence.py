"""Decide how long a read may hang, and remember what doesn't respond. Pure.

A lost region may leave its reads without any response. Waiting for each of them would take hours,
so only the first ones wait: later reads of the same *place* fail at once. A place is one service
in one region, or else a single resource, list or host. Silence never means that something is lost
or absent; it only makes a read fail sooner.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from drengine.model.ids import region_key

FIRST_SECONDS: Final = 14.0
"""How long a read waits while nothing suggests that its place is down."""

SHORT_SECONDS: Final = 5.0
"""How long it waits if its region is declared lost, or if another read has already hung."""

LIST_SECONDS: Final = 2.0
PATIENCE_SECONDS: Final = 24.0
"""Once planning has waited this long in all, a list gets only `LIST_SECONDS`. Every list may hang
while a region is down, and a plan can do without one: it becomes an unchecked scope."""

LONG_MEMORY_SECONDS: Final = 600.0
"""After this time, a silent place is tried again."""

RUNNING_MEMORY_SECONDS: Final = 60.0
"""The same in a run, for a place that it may need: any but a list or the region declared lost."""

_SCOPE: Final = r"/subscriptions/[^/]+(?:/resourcegroups/[^/]+)?/providers/(?P<service>[^/]+)"
_IN_REGION: Final = re.compile(_SCOPE + r"/locations/(?P<region>[^/]+)/.*")
_RESOURCE_OR_LIST: Final = re.compile(_SCOPE + r"/[^/]+(?P<name>/[^/]+)?")
_GLOBAL_SERVICE: Final = re.compile(
    r"/providers/microsoft\.(authorization|insights|policyinsights)/"
)
"""These services respond for a resource even while its region is down."""


@dataclass(frozen=True, slots=True)
class ReadTarget:
    """What a read depends on.

    Attributes:
        resource: the resource id, the path of a list, or the host name, in lower case.
        region: empty if it isn't known, or if the read needs several regions.
        service: the resource provider; empty for a host.
    """

    resource: str
    region: str = ""
    service: str = ""
    is_list: bool = False


@dataclass(slots=True)
class Silence:
    """What has responded and what has hung, over all sessions of one command.

    All times are those of a monotonic clock, in seconds.

    Attributes:
        is_running: for a run. It waits as usual for hosts outside the lost region, because a new
            HSM or endpoint may take a while to respond.
        lost_region: the region that a person has declared lost; or empty.
    """

    is_running: bool = False
    lost_region: str = ""
    first_seconds: float = FIRST_SECONDS
    short_seconds: float = SHORT_SECONDS
    _regions: dict[str, str] = field(default_factory=dict)
    _responsive: set[str] = field(default_factory=set)
    _hung_at: dict[str, float] = field(default_factory=dict)
    _silent_until: dict[str, float] = field(default_factory=dict)
    _waited_seconds: float = 0.0
    _waited_until: float = 0.0

    def locate(self, regions: Mapping[str, str]) -> None:
        """Remember the regions of resources, by lower-case resource id or host name."""
        self._regions.update(regions)

    def target_at_manager(self, path: str) -> ReadTarget | None:
        """Return what a read from Resource Manager depends on; None if that is no region."""
        path = path.lower()
        if _GLOBAL_SERVICE.search(path):
            return None
        in_region = _IN_REGION.fullmatch(path)
        if in_region is not None:
            return ReadTarget(path, region_key(in_region["region"]), in_region["service"])
        resource = _RESOURCE_OR_LIST.match(path)
        if resource is None:
            return None
        region = self._regions.get(resource[0], "")
        return ReadTarget(resource[0], region, resource["service"], is_list=not resource["name"])

    def target_at_host(self, host: str) -> ReadTarget | None:
        """Return what a read from an HSM or a storage account depends on; None to wait as usual."""
        region = self._regions.get(host, "")
        if self.is_running and (not region or region != self.lost_region):
            return None
        return ReadTarget(host, region)

    def seconds_for(self, target: ReadTarget, now: float) -> float | None:
        """Return how long a read may wait: 0 if it must not be sent, None for the usual time."""
        self._forget_old(now)
        place = self._place_of(target)
        if place in self._silent_until:
            return 0.0
        if place in self._responsive:
            return None
        is_out_of_patience = not self.is_running and self._waited_seconds >= PATIENCE_SECONDS
        if is_out_of_patience and target.is_list and self._is_suspected(target):
            return min(LIST_SECONDS, self.short_seconds)
        if self._is_suspected(target) or place in self._hung_at:
            return self.short_seconds
        return self.first_seconds

    def note_response(self, target: ReadTarget) -> None:
        """Record that a resource has responded, and with it its service in its region."""
        places = {target.resource, _regional_place(target)} - {""}
        self._responsive |= places
        for place in places:
            self._hung_at.pop(place, None)
            self._silent_until.pop(place, None)

    def note_hang(self, target: ReadTarget, began: float, now: float) -> None:
        """Record that a read got no response in its time.

        One lost request proves little. So a place is silent only if a later read hangs too, or if
        it was already suspected.
        """
        self._waited_seconds += now - max(began, self._waited_until)  # parallel waits count once
        self._waited_until = now
        place = self._place_of(target)
        has_hung_before = self._hung_at.setdefault(place, now) <= began
        if has_hung_before or self._is_suspected(target):
            self._silent_until[place] = now + self._memory_seconds(target)

    def note_drop(self, target: ReadTarget, began: float, now: float) -> None:
        """Record that a read's connection was closed without a response.

        That also happens on a healthy day, so it counts only while a region is declared lost, and
        only the second time.
        """
        if not self.lost_region:
            return
        place = self._place_of(target)
        if self._hung_at.setdefault(place, now) <= began:
            self._silent_until[place] = now + self._memory_seconds(target)

    def _place_of(self, target: ReadTarget) -> str:
        """Return the service in the target's region, or else the resource itself.

        A resource stands for itself if its region is unknown, or if its neighbors respond.
        """
        regional_place = _regional_place(target)
        if regional_place and regional_place not in self._responsive:
            return regional_place
        return target.resource

    def _is_suspected(self, target: ReadTarget) -> bool:
        """Whether there is a reason to expect no response, and nothing suggests the opposite."""
        if self._responsive & {target.resource, _regional_place(target)}:
            return False
        return self._is_lost_with_region(target) or bool(self._silent_until)

    def _is_lost_with_region(self, target: ReadTarget) -> bool:
        """Whether a read needs the region that is declared lost. Any list may need it."""
        return bool(self.lost_region) and (target.is_list or target.region == self.lost_region)

    def _memory_seconds(self, target: ReadTarget) -> float:
        has_responded = _regional_place(target) in self._responsive
        if self.is_running and (has_responded or not self._is_lost_with_region(target)):
            return RUNNING_MEMORY_SECONDS
        return LONG_MEMORY_SECONDS

    def _forget_old(self, now: float) -> None:
        self._silent_until = {
            place: until for place, until in self._silent_until.items() if until > now
        }
        self._hung_at = {
            place: at for place, at in self._hung_at.items() if now - at < LONG_MEMORY_SECONDS
        }


def _regional_place(target: ReadTarget) -> str:
    """Return the name of the target's service in its region; empty if the region isn't known."""
    return f"{target.service} in {target.region}" if target.region else ""
