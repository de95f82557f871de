"""A planned failover moves only the groups that a person has named, and proves their new roles."""

from dataclasses import replace

import pytest
from support.fake_failover_group import COPY, FIRST, MI, FakeGroup

from drengine.actions.regions.plan_failovers import discover_failovers
from drengine.actions.sql import check_failovers
from drengine.actions.sql.fail_over import FAIL_OVER
from drengine.common.errors import GuardError, InputError
from drengine.estate.azure_resources import FailoverGroup, Instance
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.runbook.types.findings import Severity

CHECK, PROVE, _ = check_failovers.ACTIONS
FOG_ID = MI.replace("managedInstances", "locations/west/instanceFailoverGroups/fog")
FOG = FailoverGroup(FOG_ID, "fog", "rg", "north", "Secondary", "CATCH_UP", FIRST, COPY)


class TwoRegions(FakeGroup):
    """`first` is in west, and `copy` in north."""

    def __init__(self, *views, secondary="Online"):
        super().__init__(primary="Online", secondary=secondary)
        self.views = list(views)
        self.failure = ""
        self.existing = {
            at: Instance(at, at.rpartition("/")[2], "rg", region, "Ready", "", "", ())
            for at, region in ((FIRST, "west"), (COPY, "north"))
        }

    async def instances(self, _):
        return list(self.existing.values())

    async def get(self, instance):
        return self.existing.get(instance)

    async def failover_groups(self, instances):
        return self.views if instances else []

    async def validate_key(self, *_):
        return KeyValidation(failure=self.failure)

    async def plan(self, *groups, to=""):
        return await discover_failovers(self.given(values={"groups": list(groups), "to": to}))


def blocks(verified):
    return [finding for finding in verified.findings if finding.severity is Severity.BLOCK]


@pytest.mark.parametrize("names", [["fog"], [" FOG "], [FOG_ID], ["fog", FOG_ID]])
async def test_a_named_group_moves_once_to_its_secondary_and_back_without_data_loss(names):
    planned = await TwoRegions(FOG).plan(*names)
    moves = [(move["to"], move["data_loss"]) for move in (*planned["there"], *planned["back"])]
    assert moves == [("north", False), ("west", False)]


@pytest.mark.parametrize(
    ("name", "to", "why"),
    [
        ("other", "", "wasn't found"),
        (FOG_ID.replace("/rg/", "/other/"), "", "wasn't found"),
        ("fog", "east", "no instance in east"),
        ("fog", "West", "no failover group has to move"),
    ],
)
async def test_a_wrong_name_or_region_gets_no_plan(name, to, why):
    with pytest.raises(InputError, match=why):
        await TwoRegions(FOG).plan(name, to=to)


async def test_a_group_with_two_primaries_gets_no_plan():
    with pytest.raises(InputError, match="more than one primary"):
        await TwoRegions(FOG, replace(FOG, primary=COPY, secondary=FIRST)).plan("fog")


async def test_a_group_whose_secondary_does_not_exist_gets_no_plan():
    azure = TwoRegions(FOG)
    del azure.existing[COPY]
    with pytest.raises(InputError, match="doesn't exist"):
        await azure.plan("fog")


@pytest.mark.parametrize(
    ("state", "secondary", "failure", "count"),
    [
        ("CATCH_UP", "Online", "", 0),
        ("SEEDING", "Online", "", 1),
        ("CATCH_UP", "Inaccessible", "", 1),
        ("CATCH_UP", "Online", "AzureKeyVaultKeyDisabled", 2),
    ],
)
async def test_a_lag_a_lost_database_or_a_refused_key_stops_it(state, secondary, failure, count):
    azure = TwoRegions(replace(FOG, state=state), secondary=secondary)
    azure.failure = failure
    groups = (await azure.plan("fog"))["there"]
    assert len(blocks(await CHECK.verify(azure.given(values={"groups": groups})))) == count


@pytest.mark.parametrize(
    ("role", "secondary", "after_ms", "is_proved"),
    [
        ("Primary", "Online", 60_000, True),
        ("Primary", "Online", 59_999, False),
        ("Primary", "Restoring", 60_000, False),
        ("Primary", "", 60_000, False),
        ("Secondary", "Online", 60_000, False),
    ],
)
async def test_the_proof_needs_the_new_role_and_each_database_for_the_whole_watch(
    role, secondary, after_ms, is_proved
):
    groups = (await TwoRegions(FOG).plan("fog"))["there"]
    later = TwoRegions(replace(FOG, role=role), secondary=secondary).given(
        values={"groups": groups, "watch_ms": 60_000},
        outputs={"step": {"since": 0}},
        now_ms=after_ms,
    )
    verified = await PROVE.verify(later)
    assert (not blocks(verified)) is is_proved
    assert [row["before"] for row in verified.evidence["databases"]] == ["Online", "Online"]


async def test_the_proof_doesnt_wait_for_a_group_whose_failover_was_cancelled():
    azure = TwoRegions(replace(FOG, role="Secondary"))
    later = azure.given(
        values={"groups": (await azure.plan("fog"))["there"], "watch_ms": 0},
        outputs={"step": {"since": 0}, "fail-over": {"left_out": ["fog"]}},
    )
    verified = await PROVE.verify(later)
    assert (blocks(verified), verified.evidence["databases"]) == ([], [])


@pytest.mark.parametrize("way", ["there", "back"])
async def test_a_key_that_fails_after_the_runbooks_check_still_stops_the_request(way):
    azure = TwoRegions(FOG)
    [group] = (await azure.plan("fog"))[way]
    ctx = azure.given(values={"group": group, "to": group["to"]})
    assert (await FAIL_OVER.before(ctx))["replication"] == "CATCH_UP"
    azure.failure = "AzureKeyVaultKeyDisabled"
    with pytest.raises(GuardError, match="AzureKeyVaultKeyDisabled"):
        await FAIL_OVER.before(ctx)
