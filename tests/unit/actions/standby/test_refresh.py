"""A standby is restored into only while nobody uses it, and goes back where that fails."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.action import Absent, Busy, Present, Stale, Undecidable
from drengine.actions.registry import REGISTRY
from drengine.common.canonical_json import digest
from drengine.common.errors import AzureError, GuardError
from drengine.engine.state.run import Effect, StepState, StepStatus
from drengine.estate.azure_resources import (
    Consumer,
    Instance,
    InstanceKey,
    KeyVersion,
    Protector,
    RoleAssignment,
)
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import DISK_SET
from drengine.estate.hsm.standby import Standby
from drengine.runbook.types.findings import Severity, all_hold

FOLDER, OWN = "mhsm-source-2026111810120000", "mhsm-target-2026111810130000"
TAKEN = 1_795_083_120
ADMINISTRATOR = "a290e904-7015-4bba-90c8-60543313cdb4"
OLD, YOUNG = ("a", "1"), ("a", "2")
REFRESH, GO_BACK = (REGISTRY.actions[f"standby.{name}"] for name in ("refresh", "go_back"))
STANDBY = target(
    activation_status="Active", tags=Standby("source", "2026-11-17T10:12:00Z", "ready").tags
)
SOURCE = target(name="source", id="/source", uri="https://source.managedhsm.azure.net/")
ON_STANDBY = f"{STANDBY.uri}keys/a/1"
DISKS = Consumer("/disks", DISK_SET, "disks", "rg", "northeurope", "s", ON_STANDBY)


class Hsm:
    """An HSM with some key versions, each made before the backup."""

    def __init__(self, *places: tuple[str, str], created: int = TAKEN - 60) -> None:
        self.places, self.created = places, created
        self.roles: list[tuple[str, str]] = []
        self.is_lost = False
        self.changed: dict[str, Any] = {}

    async def key_names(self) -> list[str]:
        return sorted({name for name, _ in self.places})

    async def versions(self, name: str) -> list[KeyVersion]:
        keys = [
            KeyVersion(name, version, "", "EC-HSM", ("sign", "verify"), True, self.created, 1)
            for key, version in self.places
            if key == name
        ]
        return [replace(key, **self.changed) for key in keys]

    async def version(self, name: str, version: str) -> KeyVersion:
        return next(key for key in await self.versions(name) if key.version == version)

    async def role_assignments(self) -> list[RoleAssignment]:
        return [RoleAssignment(who, "/", role, who) for who, role in self.roles]

    async def ask(self) -> None:
        """Answer, unless it is lost."""
        if self.is_lost:
            raise AzureError("no connection", transient=True)


def cloud(source: Hsm, standby: Hsm, hsm: Any = STANDBY, **more: Any) -> Any:
    async def every() -> list[Any]:
        return [SOURCE, hsm]

    async def get(group: str, name: str) -> Any:
        return hsm if (group, name) == (hsm.resource_group, hsm.name) else None

    async def outages(_: str, since: str, until: str) -> list[str]:
        return [one for one in more.get("outages", ()) if since <= one < until]

    async def subscriptions() -> list[str]:
        return ["s", "another"]

    async def instances(subscription: str) -> list[Any]:
        found = [Instance("/mi", "mi", "rg", "westeurope", "Ready", "GP", "", ())]
        return found if subscription == "another" else []

    async def protector(_: str) -> Protector:
        uri = f"https://{more.get('used', 'source')}.managedhsm.azure.net/keys/a/1"
        return Protector("name", "AzureKeyVault", uri, "", False)

    async def keys(_: str) -> list[Any]:
        return [InstanceKey("linked", "AzureKeyVault", ON_STANDBY, "")]

    async def using(host: str, *_: object) -> KeyUsers:
        assert host.startswith("target.")
        return KeyUsers(tuple(more.get("consumers", ())), ("s",), tuple(more.get("unread", ())))

    return SimpleNamespace(
        consumers=SimpleNamespace(using=using, subscriptions=subscriptions),
        hsms=SimpleNamespace(all=every, get=get),
        subscription=SimpleNamespace(outages=outages),
        sql=SimpleNamespace(instances=instances, protector=protector, keys=keys),
        hsm=lambda uri: source if "source" in uri else standby,
    )


def looked(action: Any, *hsms: Hsm, **more: Any) -> Any:
    return asyncio.run(action.probe(context(cloud(*hsms), values={"folder": FOLDER}, **more)))


def versions(*places: tuple[str, str]) -> dict[str, str]:
    return {"versions": digest(sorted(map(list, places)))}


def test_a_restore_whose_answer_was_lost_is_known_by_the_new_key_versions():
    sent = {"intent_at_ms": 1, "before": versions(OLD)}
    assert isinstance(looked(REFRESH, Hsm(OLD, YOUNG), Hsm(OLD)), Absent)
    assert isinstance(looked(REFRESH, Hsm(OLD, YOUNG), Hsm(OLD, YOUNG), **sent), Present)
    assert isinstance(looked(REFRESH, Hsm(OLD, YOUNG), Hsm(OLD), **sent), Undecidable)
    assert isinstance(looked(REFRESH, Hsm(OLD), Hsm(OLD), **sent), Undecidable)


@pytest.mark.parametrize(
    ("tags", "why"),
    [
        (Standby("source", "", "taken-over").tags, "consumers may use it; nothing was sent"),
        (Standby("another", "", "ready").tags, "target is not the standby of source"),
        ({}, "target is not the standby of source"),
    ],
)
def test_nothing_is_restored_into_an_hsm_that_is_used_or_no_standby(tags, why):
    seen = cloud(Hsm(), Hsm(), replace(STANDBY, tags=tags))
    for action in (REFRESH, GO_BACK):
        with pytest.raises(GuardError, match=why):
            asyncio.run(action.start(context(seen, values={"folder": FOLDER})))


def step(status: StepStatus, **more: Any) -> StepState:
    return replace(StepState("step"), status=status, **more)


def test_the_standby_goes_back_only_where_a_refresh_did_not_come_to_its_end():
    restored = step(StepStatus.SUCCEEDED, sends=1, effect=Effect.TOOK_EFFECT, before=versions(OLD))
    steps = {"standby.refresh": restored, "standby.backup": step(StepStatus.SUCCEEDED)}
    both = Hsm(OLD, YOUNG), Hsm(OLD, YOUNG)
    assert isinstance(looked(GO_BACK, *both, by_action=steps), Absent)
    marked = {**steps, "standby.mark": step(StepStatus.SUCCEEDED)}
    assert looked(GO_BACK, *both, by_action=marked).why == "the refresh was done"
    assert looked(GO_BACK, *both).why == "nothing was restored into it"
    failed = {**steps, "standby.refresh": replace(restored, status=StepStatus.FAILED)}
    assert isinstance(looked(GO_BACK, Hsm(OLD, YOUNG), Hsm(OLD), by_action=failed), Present)


RESTORED = {
    "standby.refresh": step(
        StepStatus.SUCCEEDED, sends=1, effect=Effect.TOOK_EFFECT, before=versions(OLD)
    ),
    "standby.backup": step(StepStatus.SUCCEEDED),
}
PLAN = {"standby": {"refreshed_at": "2026-11-17T10:12:00Z"}}


def going_back(hsm: Any = STANDBY, *, is_lost: bool = False, **more: Any) -> tuple[Any, bool]:
    """Return what the step that goes back finds, and whether it then comes to its end."""
    source, standby = Hsm(OLD, YOUNG), Hsm(OLD, YOUNG)
    source.is_lost = is_lost
    ctx = context(cloud(source, standby, hsm), **{"by_action": RESTORED, "plan": PLAN, **more})
    found = asyncio.run(GO_BACK.probe(ctx))
    if not isinstance(found, Present):
        return found, False
    seen = asyncio.run(GO_BACK.verify(replace(ctx, outputs={"step": found.outputs})))
    return found, all_hold(seen.findings)


def test_the_new_keys_stay_where_the_living_hsm_is_lost_after_the_restore():
    found, ends = going_back(is_lost=True)
    assert found.why == "source does not answer, and these are its new keys"
    assert ends
    assert isinstance(going_back()[0], Absent)


def test_going_back_restores_the_standbys_own_backup_and_is_over_with_its_earlier_keys():
    sent, standby = [], Hsm(OLD, YOUNG)

    async def start_restore(_: Any, folder: str) -> dict[str, Any]:
        sent.append(folder)
        standby.places = (OLD,)
        return {}

    standby.start_restore = start_restore  # type: ignore[attr-defined]
    backup = step(StepStatus.SUCCEEDED, outputs={"folder": OWN})
    steps = {**RESTORED, "standby.backup": backup}
    ctx = context(cloud(Hsm(OLD, YOUNG), standby), by_action=steps, plan=PLAN)
    assert isinstance(asyncio.run(GO_BACK.probe(ctx)), Absent)
    assert asyncio.run(GO_BACK.start(ctx)) == {}
    assert sent == [OWN]
    seen = asyncio.run(GO_BACK.verify(replace(ctx, sends=1)))
    assert seen.findings[0].message == "target has the keys from before the refresh"


def test_nothing_goes_back_on_a_standby_that_is_in_use_without_its_mark():
    seen = cloud(Hsm(OLD, YOUNG), Hsm(OLD, YOUNG), used="target")
    found = asyncio.run(GO_BACK.probe(context(seen, by_action=RESTORED, plan=PLAN)))
    assert isinstance(found, Present)
    assert "mi" in str(found.outputs["kept"])


def test_an_approval_is_bound_to_what_could_not_be_searched_for_users():
    def facts(**more: Any) -> Any:
        seen = cloud(Hsm(OLD), Hsm(OLD), **more)
        return asyncio.run(REGISTRY.observers["refresh-changes"](context(seen)))

    assert facts().keys() == {
        *("source", "target", "unread", "vanished", "weakened", "administrators"),
        *("standby_users", "standby_unread"),
    }
    assert facts(unread=["403"]) == {**facts(), "standby_unread": ["403"]}


def test_keys_that_were_seen_not_to_work_do_not_stay():
    proof = step(StepStatus.FAILED, error={"code": "DR-S003"})
    assert isinstance(
        going_back(is_lost=True, by_action={**RESTORED, "proof.copy": proof})[0], Absent
    )


@pytest.mark.parametrize(
    ("tags", "why"),
    [
        (Standby("source", "2026-11-17T10:12:00Z", "taken-over").tags, "a takeover has begun"),
        (Standby("source", "2026-11-18T10:00:00Z", "ready").tags, "it was refreshed since the"),
    ],
)
def test_there_is_nothing_to_go_back_to_after_a_takeover_or_another_refresh(tags, why):
    hsm = replace(STANDBY, tags=tags)
    found, ends = going_back(hsm, sends=1, refused=1, intent_at_ms=1)
    assert found.why.startswith(why)
    assert found.by_anyone
    assert ends


def test_nothing_is_restored_over_the_keys_of_another_refresh():
    hsm = replace(STANDBY, tags=Standby("source", "2026-11-18T10:00:00Z", "ready").tags)
    for action in (REFRESH, GO_BACK):
        with pytest.raises(GuardError, match="it was refreshed since the plan was made"):
            asyncio.run(action.start(context(cloud(Hsm(), Hsm(), hsm), plan=PLAN)))


def test_a_restore_waits_while_azure_may_be_marking_the_standby_for_a_takeover():
    hsm = replace(STANDBY, provisioning_state="Updating")
    assert isinstance(going_back(hsm)[0], Busy)
    ctx = context(cloud(Hsm(OLD), Hsm(OLD), hsm), values={"folder": FOLDER})
    assert isinstance(asyncio.run(REFRESH.probe(ctx)), Busy)
    with pytest.raises(AzureError, match="nothing was sent") as refused:
        asyncio.run(REFRESH.start(ctx))
    assert refused.value.transient


def test_the_standby_is_backed_up_anew_where_its_backup_grew_old_before_the_restore():
    backup = {"folder": OWN, "taken_ms": 1000 * TAKEN}
    ctx = context(
        cloud(Hsm(OLD), Hsm(OLD)),
        values={"folder": FOLDER, "renewed_by": "renew-backup"},
        outputs={"step": {}, "renew-backup": backup},
        now_ms=1000 * TAKEN + 26 * 60_000,
    )
    assert isinstance(asyncio.run(REFRESH.probe(ctx)), Stale)


def test_who_could_not_be_read_is_a_warning():
    ctx = context(cloud(Hsm(), Hsm(), unread=["403"]), now_ms=1000 * TAKEN)
    facts = {"refresh": asyncio.run(REGISTRY.observers["refresh"](ctx))}
    (found,) = judged("refresh-allowed", facts)
    assert found.severity is Severity.WARN
    assert found.message == "not everything could be read that may use a key of target: 403"


def test_an_instance_that_cannot_be_read_is_named_as_it_may_use_the_standby():
    seen = cloud(Hsm(), Hsm())

    async def refuse(_: str) -> Protector:
        raise AzureError("mi: 503")

    seen.sql.protector = refuse
    facts = {"refresh": asyncio.run(REGISTRY.observers["refresh"](context(seen)))}
    (found,) = judged("refresh-allowed", facts)
    assert found.severity is Severity.WARN
    assert found.message == "not everything could be read that may use a key of target: mi: 503"


@pytest.mark.parametrize(("keys", "is_allowed"), [((YOUNG,), False), ((OLD, YOUNG), True)])
def test_a_source_that_was_created_again_must_have_a_key_of_the_standby(keys, is_allowed):
    async def every() -> list[Any]:
        return [replace(SOURCE, created_at="2026-11-18T09:00:00Z", activation_status="Active")]

    async def no_deleted_keys() -> list[str]:
        return []

    source: Any = Hsm(*keys)
    source.deleted_key_names = no_deleted_keys
    seen = cloud(source, Hsm(OLD))
    seen.hsms.all = every
    facts = {"refresh": asyncio.run(REGISTRY.observers["refresh"](context(seen)))}
    assert all_hold(judged("refresh-allowed", facts)) is is_allowed


def judged(rule: str, facts: dict[str, Any]) -> Any:
    return REGISTRY.rules[rule].check(facts, context(None))


@pytest.mark.parametrize(
    ("seen", "why"),
    [
        ({"hsm": replace(STANDBY, name="x")}, "target does not exist"),
        ({"hsm": replace(STANDBY, tags={})}, "target is no standby"),
        ({"used": "target"}, "in use by SQL managed instance mi"),
        ({"consumers": [DISKS]}, "in use by disk encryption set disks"),
        (
            {"hsm": replace(STANDBY, tags=Standby("source", "", "taken-over").tags)},
            "a takeover by target has begun",
        ),
        ({"outages": ["2026-11-19T10:00:00Z"]}, "source had an outage within the last hour"),
        (
            {"hsm": replace(STANDBY, resource_group="other")},
            "target is in the resource group other, not in rg",
        ),
    ],
)
def test_a_refresh_is_refused_with_its_reason(seen, why):
    ctx = context(cloud(Hsm(), Hsm(), **seen), now_ms=1000 * TAKEN)
    facts = {"refresh": asyncio.run(REGISTRY.observers["refresh"](ctx))}
    (found,) = judged("refresh-allowed", facts)
    assert found.severity is Severity.BLOCK
    assert why in found.message


def test_keys_that_vanished_and_new_administrators_are_for_a_person():
    seen = {"source": "source", "target": "target", "unread": ""}
    none = {"vanished": [], "weakened": [], "administrators": []}
    changes = {
        "vanished": [["a", "12345678ff"]],
        "weakened": ["b/1 is disabled"],
        "administrators": ["eve"],
    }
    gone, weak, added = judged("refresh-changes", {"refresh-changes": {**seen, **changes}})
    assert gone.severity is weak.severity is added.severity is Severity.WARN
    assert weak.message == (
        "1 key version of source became more restricted since the last refresh: b/1 is disabled"
    )
    assert gone.message.endswith("vanished from source since the last refresh: a/12345678")
    assert added.message == "source has new administrators since the last refresh: eve"
    (fits,) = judged("refresh-changes", {"refresh-changes": {**seen, **none}})
    assert fits.severity is Severity.OK


def test_only_roles_that_give_roles_make_an_administrator():
    source, standby = Hsm(OLD, YOUNG), Hsm(OLD, ("gone", "1"))
    source.roles = [("eve", ADMINISTRATOR), ("ben", "another-role"), ("ada", ADMINISTRATOR)]
    standby.roles = [("ada", ADMINISTRATOR)]
    seen = asyncio.run(REGISTRY.observers["refresh-changes"](context(cloud(source, standby))))
    assert seen["vanished"] == [["gone", "1"]]
    assert seen["administrators"] == ["eve"]


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"enabled": False}, "a/1 is disabled"),
        ({"exp": TAKEN - 1}, "a/1 expires at 2026-11-19T10:11:59Z"),
        ({"exp": TAKEN + 3600}, "a/1 expires at 2026-11-19T11:12:00Z"),
        ({"nbf": TAKEN + 60}, "a/1 is valid only from 2026-11-19T10:13:00Z"),
        ({"key_ops": ("verify",), "updated": TAKEN}, "a/1 lost sign"),
        ({"exp": TAKEN + 90 * 86_400}, ""),
        ({"key_ops": ("sign", "verify", "encrypt"), "updated": TAKEN}, ""),
    ],
)
def test_a_key_that_can_do_less_than_at_the_last_refresh_is_for_a_person(changed, why):
    source = Hsm(OLD)
    source.changed = changed
    ctx = context(cloud(source, Hsm(OLD)), now_ms=1000 * TAKEN)
    seen = asyncio.run(REGISTRY.observers["refresh-changes"](ctx))
    assert seen["weakened"] == ([why] if why else [])


def test_a_key_that_was_disabled_before_the_last_refresh_asks_nobody_again():
    source, standby = Hsm(OLD), Hsm(OLD)
    source.changed = standby.changed = {"enabled": False, "exp": TAKEN - 60}
    ctx = context(cloud(source, standby), now_ms=1000 * TAKEN)
    assert asyncio.run(REGISTRY.observers["refresh-changes"](ctx))["weakened"] == []


def test_the_newest_minutes_of_the_metric_are_no_outage():
    ctx = context(cloud(Hsm(), Hsm(), outages=["2026-11-19T10:08:00Z"]), now_ms=1000 * TAKEN)
    assert asyncio.run(REGISTRY.observers["refresh"](ctx))["outages"] == []


def test_tags_are_read_of_the_standby_itself_as_a_list_may_be_old():
    seen = cloud(Hsm(), Hsm(), replace(STANDBY, tags=Standby("source", "", "taken-over").tags))

    async def old_list() -> list[Any]:
        return [SOURCE, STANDBY]

    seen.hsms.all = old_list
    for action in (REFRESH, GO_BACK):
        with pytest.raises(GuardError, match="consumers may use it; nothing was sent"):
            asyncio.run(action.start(context(seen, values={"folder": FOLDER})))


# A catch-up: the same restore, from the backup of an HSM that is lost.

CATCH_UP = {
    "standby": {"refreshed_at": "2026-11-17T10:12:00Z", "source_lost": True, "state": "ready"},
    "backup": {"folder": FOLDER},
}
BACKED_UP = 1_794_996_720
"""When `FOLDER` was begun."""


def standby_with(*places: tuple[str, str], created: int = BACKED_UP - 60) -> Hsm:
    return Hsm(*places, created=created)


def catching_up(standby: Hsm, hsm: Any = STANDBY, seen: Any = None, **more: Any) -> Any:
    """Return a context in which every use of the source fails."""
    lost: Any = None
    there = cloud(lost, standby, hsm, **(seen or {}))
    return context(there, **{"plan": CATCH_UP, "values": {"folder": FOLDER}, **more})


def severities(rule: str, ctx: Any) -> list[Severity]:
    (fact,) = REGISTRY.rules[rule].needs
    facts = {fact: asyncio.run(REGISTRY.observers[fact](ctx))}
    return [found.severity for found in REGISTRY.rules[rule].check(facts, ctx)]


@pytest.mark.parametrize(
    ("tags", "created", "found"),
    [
        (("source", "2026-11-17T10:12:00Z", "ready"), -60, [Severity.OK]),
        (("source", "2026-11-18T10:12:01Z", "ready"), -60, [Severity.BLOCK]),
        (("source", "2026-11-17T10:12:00Z", "ready"), 60, [Severity.BLOCK]),
        (("another", "2026-11-17T10:12:00Z", "ready"), -60, [Severity.BLOCK]),
        (("source", "2026-11-18T10:12:00Z", "ready"), -60, [Severity.WARN, Severity.OK]),
        (("source", "2026-11-17T10:12:00Z", "taken-over"), -60, [Severity.WARN, Severity.OK]),
    ],
    ids=["stale", "newer tag", "newer key", "another's", "same backup", "marked"],
)
def test_a_catch_up_never_makes_the_standby_older(tags, created, found):
    hsm = replace(STANDBY, tags=Standby(*tags).tags)
    ctx = catching_up(standby_with(OLD, created=BACKED_UP + created), hsm)
    assert severities("catch-up-allowed", ctx) == found


@pytest.mark.parametrize(
    ("seen", "found"),
    [
        ({}, Severity.OK),
        ({"used": "target"}, Severity.BLOCK),
        ({"consumers": [DISKS]}, Severity.BLOCK),
        ({"unread": ["403"]}, Severity.WARN),
    ],
)
def test_a_user_of_the_standby_blocks_a_catch_up_and_a_linked_key_does_not(seen, found):
    assert severities("standby-unused", catching_up(standby_with(OLD), seen=seen)) == [found]


def test_a_user_of_the_lost_hsm_that_cannot_be_searched_for_is_no_user_of_the_standby():
    events = Consumer("/e", "microsoft.eventhub/namespaces", "events", "rg", "", "hidden", "")
    ctx = catching_up(standby_with(OLD), inventory={"consumers": [events.to_json()]})
    assert severities("standby-unused", ctx) == [Severity.OK]


def test_a_catch_up_accepts_only_the_mark_of_a_takeover_that_its_plan_has():
    marked = replace(STANDBY, tags=Standby("source", "2026-11-17T10:12:00Z", "taken-over").tags)
    refresh: Any = REFRESH
    with pytest.raises(GuardError):
        asyncio.run(refresh.hsm(catching_up(standby_with(OLD), marked)))
    plan = {**CATCH_UP, "standby": {**CATCH_UP["standby"], "state": "taken-over"}}  # type: ignore[dict-item]
    assert asyncio.run(refresh.hsm(catching_up(standby_with(OLD), marked, plan=plan))) == marked


@pytest.mark.parametrize(
    ("restored", "found"),
    [
        ((OLD, YOUNG), [Severity.OK]),
        ((OLD,), [Severity.WARN, Severity.OK]),
        ((YOUNG,), [Severity.BLOCK]),
        ((), [Severity.BLOCK]),
    ],
)
def test_a_backup_that_lacks_a_protector_which_the_standby_had_fails_the_catch_up(restored, found):
    inventory = {
        "keys": [{"name": "a", "version": at, "created": 1} for at in "12"],
        "instances": [{"protector": {"uri": f"{SOURCE.uri}keys/a/1"}}],
    }
    before = asyncio.run(REFRESH.before(catching_up(standby_with(OLD), inventory=inventory)))
    ctx = catching_up(standby_with(*restored), inventory=inventory, before=before)
    assert [one.severity for one in asyncio.run(REFRESH.verify(ctx)).findings] == found


@pytest.mark.parametrize(("code", "found"), [("DR-S003", Absent), ("DR-A001", Present)])
def test_a_catch_up_goes_back_only_if_its_keys_were_seen_not_to_work(code, found):
    steps = {**RESTORED, "standby.prove_keys": step(StepStatus.FAILED, error={"code": code})}
    ctx = catching_up(standby_with(OLD, YOUNG), by_action=steps)
    assert isinstance(asyncio.run(GO_BACK.probe(ctx)), found)
