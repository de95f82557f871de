"""Read what shows whether a secondary's copies can still heal: the log, and this run's requests."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import short_name
from drengine.actions.lookup.target import host_of
from drengine.actions.sql.forced_failovers import LOG_KEPT_MS
from drengine.actions.sql.lost_copies import Pair
from drengine.errors import AzureError
from drengine.model.cloud import Database, KeyLoss, find_named
from drengine.model.gather import each
from drengine.model.ids import group_of
from drengine.model.times import instant_ms, utc_seconds
from drengine.rules.dropping import LostCopy

KEY_TESTS: Final = "key_tests"
"""A step's output: key -> `first_ms`, `last_ms` and `count` of the tests that the key passed."""

REVALIDATED: Final = "revalidated_ms"
"""A step's output: when its last finished revalidation began."""

ACCEPTED: Final = "revalidation_accepted_ms"
"""A step's output: when the last revalidation that Azure reported as successful ended."""

_FRESH_MS: Final = 10 * 60_000
"""How long a passed test of a key counts as recent. SQL itself checks its key this often."""


@dataclass(frozen=True, slots=True)
class KeyProof:
    """What a run's tests have proved about the keys that the secondary needs.

    Attributes:
        first_ms: by when every key had passed a test; None if one never has.
        untested: the keys that the current step hasn't tested recently.
    """

    first_ms: int | None
    untested: Sequence[str]


async def read_key_proof(ctx: StepContext, pair: Pair) -> KeyProof:
    """Return which keys the run has tested. Only the current step's own tests count as recent."""
    keys = await _needed_keys(ctx, pair)
    own_tests = _key_tests(ctx.outputs.get(ctx.step, {}))
    untested = [key for key in keys if not _is_fresh(own_tests.get(key), ctx.now_ms)]
    tests_by_step = [_key_tests(outputs) for outputs in ctx.outputs.values()]
    first_tests = []
    for key in keys:
        times = [tests[key]["first_ms"] for tests in tests_by_step if key in tests]
        if not times:
            return KeyProof(None, [key])
        first_tests.append(min(times))
    return KeyProof(max(first_tests, default=None), untested)


def with_passed_test(ctx: StepContext, key: str) -> dict[str, Any]:
    """Return the step's `KEY_TESTS` output after its last request has proved a key.

    The test took place between the request and now, so the safer time is stored in each case: now
    as `first_ms`, and the time of the request as `last_ms`.
    """
    tests = _key_tests(ctx.outputs.get(ctx.step, {}))
    earlier = tests.get(key) or {"first_ms": ctx.now_ms, "count": 0}
    return {**tests, key: {**earlier, "last_ms": ctx.intent_at_ms, "count": earlier["count"] + 1}}


def _key_tests(outputs: Mapping[str, Any]) -> Mapping[str, Mapping[str, int]]:
    return outputs.get(KEY_TESTS) or {}


def latest_time_ms(ctx: StepContext, output: str) -> int | None:
    """Return the run's latest `REVALIDATED` or `ACCEPTED` output; None if no step has it."""
    recorded = (outputs.get(output) for outputs in ctx.outputs.values())
    return max((time_ms for time_ms in recorded if isinstance(time_ms, int)), default=None)


def _is_fresh(tests: Mapping[str, int] | None, now_ms: int) -> bool:
    """Whether a key's last passed test is recent enough; False if it has passed none."""
    if tests is None:
        return False
    # Each repetition is allowed more time, so that a slow host doesn't repeat the test forever.
    return 0 <= now_ms - tests["last_ms"] <= _FRESH_MS * tests["count"]


async def _needed_keys(ctx: StepContext, pair: Pair) -> list[str]:
    """Return the key that a new group needs, and the one that protects the copies."""
    primary, secondary = await each(ctx.cloud.sql.protector, (pair.primary, pair.secondary))
    # SQL may refuse to switch a secondary away from the lost HSM until its copies are dropped.
    if primary.uri and host_of(secondary.uri) != host_of(primary.uri):
        return [primary.uri]
    return [uri for uri in dict.fromkeys((primary.uri, secondary.uri)) if uri]


async def read_lost_copies(
    ctx: StepContext, pair: Pair, copies: Sequence[Database]
) -> list[LostCopy]:
    """Return the copies with the times of their loss. An unreadable log only lengthens the wait.

    Raises:
        AzureError: transient.
    """
    known_since = [instant_ms(pair.since), instant_ms(pair.recorded_at)]
    since_ms = min(filter(None, known_since), default=0)
    since = utc_seconds(max(since_ms, ctx.now_ms - LOG_KEPT_MS))
    try:
        losses = await ctx.cloud.sql.losses(group_of(pair.secondary), since)
    except AzureError as error:
        if error.transient:
            raise
        losses = ()
    instance = short_name(pair.secondary).lower()
    own_losses = [loss for loss in losses if loss.instance == instance]
    return [_describe_lost_copy(pair, copy, own_losses) for copy in copies]


def _describe_lost_copy(pair: Pair, copy: Database, losses: Sequence[KeyLoss]) -> LostCopy:
    """Return a copy with the times of its latest loss, from the plan and the activity log."""
    lost = LostCopy(
        copy.name,
        seen_lost_ms=instant_ms(pair.seen_lost.get(copy.name.lower())),
        key_absent_ms=instant_ms(pair.key_absent_until),
    )
    created_ms = instant_ms(copy.created) or 0
    entries = [
        (instant_ms(loss.at) or 0, loss.ended)
        for loss in losses
        # The window of a loss that has healed says nothing about the present one.
        if loss.database.lower() == copy.name.lower() and not (loss.ended and loss.healed_at)
    ]
    for at_ms, has_ended in sorted(entries):
        if at_ms <= created_ms:
            continue  # an earlier database of that name
        if has_ended:
            lost = replace(lost, window_closed_ms=at_ms)
        else:
            lost = replace(lost, lost_ms=at_ms, window_closed_ms=None)
    return lost


async def missing_endpoints(ctx: StepContext, pair: Pair) -> list[str]:
    """Return the ids of the secondary's private endpoints that the HSM doesn't list as approved."""
    if not pair.endpoints:
        return []
    hsm = find_named(await ctx.cloud.hsms.all(), pair.hsm)
    approved = {endpoint.lower() for endpoint in hsm.private_endpoints} if hsm else set()
    if len(approved) >= pair.endpoint_count:
        return []  # people may have given a replacement another name
    return [endpoint for endpoint in pair.endpoints if endpoint.lower() not in approved]
