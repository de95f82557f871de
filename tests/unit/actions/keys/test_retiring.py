"""What still needs a key is found, whoever needs it; what doesn't is left out."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context
from support.key_estate import Estate

from drengine.actions.keys.database_backups import observe_backups
from drengine.actions.keys.plan_retirement import discover_retiring, observe_logs, observe_use
from drengine.actions.keys.retire_key import LINK_AGAIN, UNLINK
from drengine.actions.rules.retire_keys import logs_rewritten
from drengine.common.errors import AzureError, InputError, UnknownOutcome
from drengine.common.times import instant_ms, utc_seconds
from drengine.estate.azure_resources import (
    FailoverGroup,
    Instance,
    InstanceKey,
    KeptBackup,
    KeyVersion,
    Protector,
)

OLD, NEW = "a" * 32, "b" * 32
HOST = "https://target.managedhsm.azure.net/keys/tde"
CHANGED = "2026-11-01T00:00:00Z"
OLD_PRINT, NEW_PRINT = "0" * 40, "1" * 40


def row(version: str, host: str = HOST, thumbprint: str = OLD_PRINT) -> InstanceKey:
    name = f"{host.split('/')[2].split('.', maxsplit=1)[0]}_tde_{version}"
    return InstanceKey(name, "AzureKeyVault", f"{host}/{version}", thumbprint, CHANGED)


MI = "/subscriptions/s/resourceGroups/rg/mi"
ROWS = (row(OLD), row(NEW, thumbprint=NEW_PRINT))


class Sql:
    """Two instances in a failover group, with their rows and the row that protects each."""

    def __init__(self, backups: Any = (), **instances: tuple[tuple[InstanceKey, ...], int]) -> None:
        self.there = {f"{MI}/{name}": held for name, held in instances.items()}
        self.kept = backups

    async def instances(self, _: str = "") -> list[Instance]:
        names = [(key, key.rpartition("/")[2]) for key in self.there]
        return [Instance(key, name, "rg", "r", "Ready", "", "", ()) for key, name in names]

    async def keys(self, instance: str) -> Any:
        return self.there[instance][0]

    async def protector(self, instance: str) -> Protector:
        rows, at = self.there[instance]
        return Protector(rows[at].name, "AzureKeyVault", rows[at].uri, "", auto_rotation=False)

    async def failover_groups(self, _: Any) -> list[FailoverGroup]:
        return [FailoverGroup("f", "f", "rg", "r", "Primary", "", f"{MI}/one", f"{MI}/two")]

    async def inaccessible(self, _: str) -> list[Any]:
        return []

    async def backups(self, _: Instance) -> Any:
        return self.kept

    async def long_term_backups(self, *_: str) -> Any:
        return {}

    async def protector_set(self, *_: str) -> str:
        return ""


def version(name: str, day: str) -> KeyVersion:
    made = (instant_ms(day) or 0) // 1000
    return KeyVersion("tde", name, f"{HOST}/{name}", "RSA-HSM", (), enabled=True, created=made)


class Data:
    async def versions(self, key: str) -> list[KeyVersion]:
        made = [version(OLD, "2026-01-01T00:00:00Z"), version(NEW, "2026-10-01T00:00:00Z")]
        return made if key == "tde" else []

    async def newest(self, key: str) -> KeyVersion | None:
        return next(reversed(await self.versions(key)), None)

    async def version(self, key: str, name: str) -> KeyVersion | None:
        return next((one for one in await self.versions(key) if one.version == name), None)

    async def key_names(self) -> list[str]:
        return ["tde"]

    async def role_assignments(self, *_: str) -> list[Any]:
        return []


def asked(sql: Sql, *versions: str, key: str = "tde") -> Any:
    cloud = SimpleNamespace(
        sql=sql,
        hsm=lambda _: Data(),
        hsms=Estate(),
        subscription=Estate(),
        consumers=Estate().consumers,
    )
    values = {"hsm": "target", "key": key, "versions": versions}
    return context(cloud, values=values, now_ms=instant_ms("2026-11-10T00:00:00Z"))


def observe(fact: Any, sql: Sql, *versions: str, **more: Any) -> Any:
    ctx = asked(sql, *versions)
    plan = {"retiring": asyncio.run(discover_retiring(ctx))}
    return asyncio.run(fact(replace(ctx, plan=plan, **more)))


@pytest.mark.parametrize(
    ("one", "two", "versions", "needing"),
    [
        ((ROWS, 1), (ROWS, 1), [OLD], []),
        ((ROWS, 0), (ROWS, 1), [OLD], ["one", "two (for its partner one)"]),
        ((ROWS, 1), (ROWS, 1), ["all"], ["one", "two"]),
        # the primary uses a copy of the key on another HSM, the secondary has only this one
        (
            ((row(OLD, HOST.replace("target", "other")),), 0),
            (ROWS, 1),
            [OLD],
            ["two (for its partner one)"],
        ),
    ],
)
def test_an_instance_needs_its_protector_and_that_of_its_partner(one, two, versions, needing):
    seen = observe(observe_use, Sql(one=one, two=two), *versions)
    assert seen["protects"] == needing


@pytest.mark.parametrize(("key", "versions"), [("other", [OLD]), ("tde", ["c" * 32]), ("tde", [])])
def test_a_key_or_version_that_is_not_there_is_refused_by_the_plan(key, versions):
    sql = Sql(one=(ROWS, 1), two=(ROWS, 1))
    with pytest.raises(InputError, match="nothing was sent"):
        asyncio.run(discover_retiring(asked(sql, *versions, key=key)))


@pytest.mark.parametrize("more", [{"versions": [OLD]}, {"versions": ["all"], "replaced": True}])
def test_a_key_of_which_a_version_stays_is_not_deleted(more):
    ctx = asked(Sql(one=(ROWS, 1), two=(ROWS, 1)))
    with pytest.raises(InputError, match="some of them stay"):
        asyncio.run(discover_retiring(replace(ctx, values={**ctx.values, **more, "delete": True})))


@pytest.mark.parametrize(
    ("since", "until", "needs"),
    [
        ("2026-10-20T00:00:00Z", "", True),
        ("2026-11-09T00:00:00Z", "", False),
        ("2026-06-01T00:00:00Z", "2036-06-01T00:00:00Z", True),
        ("2025-06-01T00:00:00Z", "2035-06-01T00:00:00Z", False),  # older than the key
        ("2026-11-02T00:00:00Z", "2036-11-02T00:00:00Z", False),
    ],
)
def test_a_backup_needs_a_version_that_was_the_protector_of_its_time(since, until, needs):
    sql = Sql([KeptBackup("db", since, until)], one=(ROWS, 1), two=(ROWS, 1))
    found = observe(observe_backups, sql, OLD)["instances"]
    assert [each["databases"] for each in found] == ([["db"], ["db"]] if needs else [])
    if needs:
        ten_weeks = utc_seconds((instant_ms(CHANGED) or 0) + 70 * 86_400_000)
        assert found[0]["until"] == (until or ten_weeks)


def test_backups_are_looked_for_also_where_an_earlier_run_has_unlinked_the_key():
    new, kept = (ROWS[1],), [KeptBackup("db", "2026-06-01T00:00:00Z", "2036-06-01T00:00:00Z")]
    found = observe(observe_backups, Sql(kept, one=(new, 0), two=(new, 0)), OLD)
    assert not found["instances"]
    assert [each["databases"] for each in found["unknown"]] == [["db"], ["db"]]


def logs_seen(text: str, encoding: str = "utf-8") -> Any:
    objects = SimpleNamespace(get_object=lambda _: text.encode(encoding))
    delivered = {"logs": {"sha256": "x", "size": 1}}
    sql = Sql(one=(ROWS, 1), two=(ROWS, 1))
    return observe(observe_logs, sql, OLD, objects=objects, outputs=delivered)


@pytest.mark.parametrize(
    ("text", "missing", "against"),
    [
        (f"one.z.net/db|{NEW_PRINT}\ntwo.z.net/db|{NEW_PRINT}", [], []),
        (f'"ONE.z.net/my db|0x{OLD_PRINT}"\r\ntwo.z.net/db|', [], ["one/my db"]),
        (f"one.z.net/db|{NEW_PRINT}\n(1 row affected)", ["two"], []),
    ],
)
def test_the_output_of_the_query_tells_which_logs_need_the_key(text, missing, against):
    seen = logs_seen(text)
    assert (seen["missing"], seen["against"]) == (missing, against)


@pytest.mark.parametrize(("action", "changes"), [(UNLINK, "delete_key"), (LINK_AGAIN, "put_key")])
def test_each_send_changes_one_row_of_every_instance(action, changes):
    sql, sent = Sql(one=(ROWS, 0), two=(ROWS, 0)), []

    async def change(instance: str, name: str, *_: str) -> Any:
        sent.append((instance, name))
        held = () if action is LINK_AGAIN else sql.there[instance][0]
        sql.there[instance] = (tuple(one for one in held if one.name != name), 0)
        return {}

    setattr(sql, changes, change)
    ctx = asked(sql, "all")
    ctx = replace(ctx, plan={"retiring": asyncio.run(discover_retiring(ctx))})
    if action is LINK_AGAIN:
        sql.there = dict.fromkeys(sql.there, ((), 0))
    ctx = replace(ctx, before=asyncio.run(action.before(ctx)))
    asyncio.run(action.start(ctx))
    assert [instance for instance, _ in sorted(sent)] == [f"{MI}/one", f"{MI}/two"]
    assert len(action.manual(ctx).splitlines()) == len(sent)


def test_the_commands_of_many_rows_fit_into_a_record():
    many = [{"instance": "/s/1/r/rg/p/mi", "name": "k", "uri": f"{HOST}/{OLD}"}] * 5_000
    told = UNLINK.manual(context(None, plan={"retiring": {"rows": many}}))
    assert len(told) < 100_000
    assert told.endswith("# and 4900 more of the same kind")


def test_an_instance_that_refuses_holds_up_no_other():
    sql, sent = Sql(one=(ROWS, 0), two=(ROWS, 0)), []

    async def change(instance: str, *_: str) -> Any:
        sent.append(instance)
        raise AzureError("it is stopped", status=409) if len(sent) == 1 else UnknownOutcome("lost")

    sql.delete_key = change  # type: ignore[attr-defined]
    ctx = asked(sql, "all")
    plan = {"retiring": asyncio.run(discover_retiring(ctx))}
    with pytest.raises(UnknownOutcome):
        asyncio.run(UNLINK.start(replace(ctx, plan=plan, before={"rows": [0, 2]})))
    assert sent == [f"{MI}/one", f"{MI}/two"]


LONG = "contoso-payments-prod-westeurope.a1b2c3d4e5f6.database.windows.net"


@pytest.mark.parametrize("width", range(len(LONG) + 2, len(LONG) + 60))
def test_rows_that_sqlcmd_has_broken_are_put_together_again(width):
    rows = [f"{LONG}/orders|{OLD_PRINT}", f"{LONG}/free|", f"{LONG}/payments|{NEW_PRINT}"]
    padded = ["", "-" * 200, *(row.ljust(200) for row in rows)]
    broken = [row[at : at + width] for row in padded for at in range(0, len(row) or 1, width)]
    seen = logs_seen("\r\n".join([*broken, "", "(3 rows affected)"]))
    name = LONG.partition(".")[0]
    assert (seen["against"], seen["read"], seen["cut"]) == ([f"{name}/orders"], 3, [])


@pytest.mark.parametrize("end", ["orders|01234567", "ord"])
def test_a_row_that_was_cut_off_is_named_and_never_taken_for_one_that_needs_no_key(end):
    row = f"one.z.net/{end}"
    seen = logs_seen(f"{row}\none.z.net/db|{NEW_PRINT}\ntwo.z.net/db|{NEW_PRINT}")
    assert seen["cut"] == [row]
    found = logs_rewritten({"old-logs": seen}, context(SimpleNamespace()))
    assert [(one.severity, row in one.message) for one in found] == [("block", True)]


@pytest.mark.parametrize(("delete", "severity"), [(False, "warn"), (True, "block")])
def test_a_key_is_not_deleted_without_the_output_about_the_logs(delete, severity):
    ctx = context(SimpleNamespace(), inputs={"delete": delete})
    (finding,) = logs_rewritten({"old-logs": {"given": False, "needed": True}}, ctx)
    assert finding.severity == severity


@pytest.mark.parametrize(
    ("encoding", "name"),
    [("utf-8-sig", "Gehälter"), ("utf-16", "Gehälter"), ("cp1252", "Geh\ufffdlter")],
)
def test_the_output_is_read_in_each_encoding_in_which_windows_saves_it(encoding, name):
    seen = logs_seen(f"one.z.net/Gehälter|{OLD_PRINT}\ntwo.z.net/db|", encoding)
    assert seen["against"] == [f"one/{name}"]
