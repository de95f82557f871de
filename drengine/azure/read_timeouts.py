"""Decide how long a read may hang, and remember what doesn't respond. Pure.

A lost region may leave its reads without any response. Waiting for each of them would take hours,
so only the first ones wait: later reads of the same *place* fail at once. A place is one service
in one region, or else a single resource, list or host. Silence never means that something is lost
or absent; it only makes a read fail sooner.

Resource Manager builds a list by asking each region, so during an outage a list fails or is
incomplete. An HSM is therefore read by its resource id, which comes from the kit, the
inventory or the inputs.

Reads that hang have a deadline in `scan` and `recover`, in an incident's plan, after a declared
loss, and in a `check` whose last inventory has unread resources. A service gets 10 seconds, and 20
to 45 for a second try; it is then skipped for one to ten minutes. While a region is down, its reads
and all lists get 2 to 20 seconds. A region is down if a person says so, the lost HSM doesn't
respond there, or one service there is silent and no other responds. If Azure is only slow, set
`DRENGINE_WAIT_FOR_READS=1`: every read then waits a minute.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from drengine.common.azure_ids import region_key
from drengine.common.no_read_retries import WAIT_VARIABLE

FIRST_SECONDS: Final = 10.0
"""How long a read waits while nothing suggests that its place is down."""

RETRY_SECONDS: Final = 20.0
"""How long the next read of that place waits. Azure is often slow during an incident."""

LONG_RETRY_SECONDS: Final = 45.0
"""The same if another service in its region has responded, and nothing else is silent."""

SHORT_SECONDS: Final = 5.0
"""How long a read waits if its region is lost, or may be the one that has stopped responding."""

LIST_SECONDS: Final = 2.0
PATIENCE_SECONDS: Final = 24.0
"""Once planning has waited this long in all, a list gets only `LIST_SECONDS`. Every list may hang
while a region is down, and a plan can do without one: it becomes an unchecked scope."""

IF_ONLY_SLOW: Final = f"If Azure is only slow, set {WAIT_VARIABLE}=1 to wait longer for each read."

LONG_MEMORY_SECONDS: Final = 600.0
"""After this time, a silent place is tried again."""

RUNNING_MEMORY_SECONDS: Final = 60.0
"""The same in a run, for a place that it may need: any but a list or a lost region."""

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
        lost_region: the region that a person has named as lost; or empty.
        hsm_region: the primary region of an HSM that is expected to fail; or empty. An HSM can be
            lost while its region works, so the region counts as lost only while the HSM's read by
            id gets no response.
    """

    is_running: bool = False
    lost_region: str = ""
    hsm_region: str = ""
    first_seconds: float = FIRST_SECONDS
    short_seconds: float = SHORT_SECONDS
    _regions: dict[str, str] = field(default_factory=dict)
    _responsive: set[ReadTarget] = field(default_factory=set)
    _hung_at: dict[ReadTarget, float] = field(default_factory=dict)
    _silent_until: dict[ReadTarget, float] = field(default_factory=dict)
    _silent_before: set[ReadTarget] = field(default_factory=set)
    _working_regions: set[str] = field(default_factory=set)
    _has_hsm_responded: bool | None = None
    _waited_seconds: float = 0.0
    _waited_until: float = 0.0

    @property
    def down_region(self) -> str:
        """The region that is named as lost, or else `hsm_region` if that HSM doesn't respond."""
        if self.lost_region:
            return self.lost_region
        return self.hsm_region if self._has_hsm_responded is False else ""

    def note_hsm_read(self, *, has_responded: bool) -> None:
        """Record how a read by id of the HSM in `hsm_region` has ended, after all its tries."""
        self._has_hsm_responded = has_responded

    def locate(self, regions: Mapping[str, str]) -> None:
        """Remember the regions of resources, by lower-case resource id or host name."""
        self._regions.update(regions)

    def list_samples(self, types: Collection[str]) -> list[str]:
        """Return located resources of these types, for each place that hasn't responded yet.

        There are two for each place, so that one stuck resource doesn't silence its neighbors.
        """
        samples: dict[ReadTarget | None, list[str]] = {}
        for resource in self._regions:
            target = self.target_at_manager(resource)
            if target and resource.partition("/providers/")[2].rpartition("/")[0] in types:
                samples.setdefault(_regional_place(target), []).append(resource)
        unasked = samples.keys() - self._responsive
        return sorted(resource for place in unasked for resource in samples[place][:2])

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
        if self.is_running and (not region or region != self.down_region):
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
        if self.is_suspected(target):
            return self._seconds_if_suspected(target, place)
        if place not in self._hung_at and place not in self._silent_before:
            return self.first_seconds
        if target.region in self._working_regions and not self._silent_until:
            return LONG_RETRY_SECONDS
        return RETRY_SECONDS

    def _seconds_if_suspected(self, target: ReadTarget, place: ReadTarget) -> float:
        if self.is_running and target.is_list:
            # Only a list finds a consumer that is newer than the inventory, and a run has time.
            return RETRY_SECONDS if place in self._silent_before else self.first_seconds
        if place in self._silent_before:
            return self.first_seconds  # it may be back, and slow
        is_out_of_patience = not self.is_running and self._waited_seconds >= PATIENCE_SECONDS
        if is_out_of_patience and target.is_list:
            return min(LIST_SECONDS, self.short_seconds)
        return self.short_seconds

    def note_response(self, target: ReadTarget, *, is_found: bool = True) -> None:
        """Record that a resource has responded, and with it its service in its region.

        Parameters:
            is_found: False for a 404, which Resource Manager can send without the region.
        """
        if is_found and target.region:
            self._working_regions.add(target.region)
        places = _places_of(target)
        self._responsive |= places
        for place in places:
            self._hung_at.pop(place, None)
            self._silent_until.pop(place, None)

    def note_return(self) -> None:
        """Record that something in a lost region has responded, so every place is tried again."""
        self._silent_until.clear()
        self._hung_at.clear()

    def note_hang(self, target: ReadTarget, began: float, now: float) -> None:
        """Record that a read got no response in its time.

        One lost request proves little. So a place is silent only if a later read hangs too, or if
        it was already suspected.
        """
        self._waited_seconds += now - max(began, self._waited_until)  # parallel waits count once
        self._waited_until = now
        place = self._place_of(target)
        if place in self._responsive:
            return  # a read that was sent at the same time has got its response
        has_hung_before = self._hung_at.setdefault(place, now) <= began
        # In a run, a resource of unknown region may be the new HSM, which is worth a second try.
        may_be_needed = self.is_running and not target.region and not target.is_list
        if has_hung_before or (self.is_suspected(target) and not may_be_needed):
            self._mark_silent(target, now)

    def note_drop(self, target: ReadTarget, began: float, now: float) -> None:
        """Record that a read's connection was closed without a response.

        That also happens on a healthy day, so it counts only while a region is down or its HSM
        hasn't responded yet, and only the second time.
        """
        is_hsm_in_doubt = bool(self.hsm_region) and not self._has_hsm_responded
        if not self.lost_region and not is_hsm_in_doubt:
            return
        if self._hung_at.setdefault(self._place_of(target), now) <= began:
            self._mark_silent(target, now)

    def _mark_silent(self, target: ReadTarget, now: float) -> None:
        place = self._place_of(target)
        self._silent_until[place] = now + self._memory_seconds(target)
        self._silent_before.add(place)

    def _place_of(self, target: ReadTarget) -> ReadTarget:
        """Return the service in the target's region, or else the resource itself.

        A resource stands for itself if its region is unknown, or if its neighbors respond.
        """
        regional_place = _regional_place(target)
        if regional_place and regional_place not in self._responsive:
            return regional_place
        return ReadTarget(target.resource)

    def is_suspected(self, target: ReadTarget) -> bool:
        """Whether there is a reason to expect no response, and nothing suggests the opposite."""
        if self._responsive & _places_of(target):
            return False
        if self._is_lost_with_region(target):
            return True
        if not target.region:
            return bool(self._silent_until)
        # The region that takes over may be slow, so only silence in its own region counts.
        if target.region in self._working_regions:
            return False
        return any(place.region == target.region for place in self._silent_until)

    def _is_lost_with_region(self, target: ReadTarget) -> bool:
        """Whether a read needs the region that is down. Any list may need it."""
        return bool(self.down_region) and (target.is_list or target.region == self.down_region)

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


def _regional_place(target: ReadTarget) -> ReadTarget | None:
    """Return the target's service in its region; None if the region isn't known."""
    return ReadTarget("", target.region, target.service) if target.region else None


def _places_of(target: ReadTarget) -> set[ReadTarget]:
    """Return the target's resource alone, and its service in its region if that is known."""
    return set(filter(None, (ReadTarget(target.resource), _regional_place(target))))
