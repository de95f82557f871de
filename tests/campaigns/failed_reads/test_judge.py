"""Each oracle of `make failed-reads` fails for a wrong result, and for no right one."""

from dataclasses import replace

import pytest
from multidict import CIMultiDict

from campaigns.failed_reads.judge import Play, Scene, judge
from campaigns.failed_reads.reads import Request
from campaigns.failed_reads.stage import Outcome
from campaigns.failed_reads.wire import Failure, Fault, Response, Side

INSTANCES = "Microsoft.Sql/managedInstances"
DELETED_HSMS = "Microsoft.KeyVault/deletedManagedHSMs"
LOCKS = "Microsoft.Authorization/locks"
INVENTORY = {"instances": [{"name": "sql-a"}], "locks": [{"name": "keep"}]}


def listing(kind):
    return Request("GET", f"https://management.azure.com/subscriptions/own/providers/{kind}")


def check(*findings, inventory=INVENTORY):
    document = {"schema": "check", "findings": [{"message": text} for text in findings]}
    return Outcome(10 if findings else 0, document, inventory=inventory)


def recover(state, planned, found=2, gaps=()):
    proposal = {"state": state, "planned": planned, "subscription": "own"}
    proposal["users"] = {"found": found, "gaps": gaps}
    return Outcome(0, {"schema": "plan", "proposal": proposal})


def what_if(state="open", gaps=(), obstacles=()):
    row = {"loss": "purged", "way": "rebuild", "state": state, "gaps": gaps}
    row |= {"left_behind": [], "may_be_left": [], "obstacles": obstacles}
    return Outcome(0, {"schema": "what-if", "what_if": {"losses": [row]}})


def error(message):
    return Outcome(3, {"schema": "drengine/error/v1", "message": message})


UNDELETE = recover("is soft-deleted", "mhsm-recover-deleted")
REBUILD = recover("was deleted and purged", "mhsm-full-recovery")
USUAL = {
    Scene.CHECK: check(),
    Scene.WHAT_IF: what_if(),
    Scene.DELETED: UNDELETE,
    Scene.PURGED: REBUILD,
}


def play(scene, kind, outcome, side=Side.OWN, fault=Fault.SERVER_ERROR):
    return Play(scene, Failure(kind, side, fault), USUAL[scene], outcome, (), [listing(kind)])


def list_failing_oracles(played):
    return [reason.partition(":")[0] for reason in judge(played)]


@pytest.mark.parametrize(
    ("oracle", "wrong", "right"),
    [
        (
            "traceback",
            play(Scene.CHECK, LOCKS, replace(check(), crashes=["KeyError: 'id'"])),
            check(),
        ),
        (
            "traceback",
            play(Scene.CHECK, LOCKS, check("the losses weren't planned: a bug: KeyError")),
            check("the locks can't be read"),
        ),
        (
            "bystander",
            play(Scene.DELETED, LOCKS, error("it answered 500"), Side.BYSTANDER),
            UNDELETE,
        ),
        (
            "bystander",
            play(Scene.WHAT_IF, LOCKS, what_if("unknown"), Side.BYSTANDER),
            what_if(),
        ),
        (
            "bystander",
            play(Scene.CHECK, INSTANCES, check("odd", inventory=None), fault=Fault.ODD_ENTRY),
            check(),
        ),
        (
            "purged",
            play(Scene.DELETED, DELETED_HSMS, REBUILD, fault=Fault.FILTERED),
            error("it may be soft-deleted: a permission is missing"),
        ),
        (
            "purged",
            play(Scene.PURGED, DELETED_HSMS, REBUILD),
            error("it may be soft-deleted: Azure answered 500"),
        ),
        ("ready", play(Scene.CHECK, INSTANCES, check()), check("instances can't be listed")),
        ("ready", play(Scene.CHECK, "HSM /keys", check()), check("the keys can't be listed")),
        ("none left", play(Scene.WHAT_IF, INSTANCES, what_if()), what_if(gaps=["not listed"])),
        (
            "none left",
            play(Scene.DELETED, LOCKS, recover("is soft-deleted", "mhsm-recover-deleted", 1)),
            recover("is soft-deleted", "mhsm-recover-deleted", 1, ["not read"]),
        ),
        (
            "vanished",
            play(Scene.CHECK, LOCKS, check("unread", inventory={**INVENTORY, "locks": []})),
            check("unread"),
        ),
        (
            "unknown is not no",
            play(Scene.WHAT_IF, LOCKS, what_if("blocked", obstacles=["no backup"])),
            what_if("unknown"),
        ),
        (
            "unknown is not no",
            play(Scene.WHAT_IF, LOCKS, error("there is no such HSM")),
            error("Azure answered 500"),
        ),
    ],
)
def test_an_oracle_tells_a_wrong_result_from_a_right_one(oracle, wrong, right):
    assert list_failing_oracles(wrong) == [oracle]
    assert list_failing_oracles(replace(wrong, outcome=right)) == []


def test_a_purge_may_rest_on_another_read_that_worked():
    direct = listing("Microsoft.KeyVault/locations/westeurope/deletedManagedHSMs/hsm")
    played = play(Scene.PURGED, DELETED_HSMS, REBUILD)
    assert judge(replace(played, exchanges=[(direct, Response(404, CIMultiDict(), b""))])) == []
    assert judge(replace(played, exchanges=[(direct, Response(403, CIMultiDict(), b""))])) != []
