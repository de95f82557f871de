"""`drengine ready` compares the checks of a home, and follows the HSM that serves."""

import itertools
import json
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from drengine.actions.lookup.inventory import INVENTORY_SCHEMA
from drengine.common.addresses import NamedKeyStore
from drengine.common.canonical_json import canonical
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import NEW_INVENTORY
from drengine.estate.complete_inventory import KEPT_RESOURCES
from drengine.estate.differences.check_snapshot import PROTECTED, Protected, protected_in
from drengine.estate.hsm.lineage import PREDECESSOR_TAG
from drengine.host.home import Home
from drengine.runs.history.recoveries import replaced_warning
from drengine.runs.plans.choose_inventory import with_previous_inventory
from drengine.runs.plans.make_plan import load_runbook

pytestmark = pytest.mark.expensive

SUFFIX = "managedhsm.azure.net"
GROUP = "/subscriptions/s/resourceGroups/g/providers"
STANDBY = f"{GROUP}/Microsoft.KeyVault/managedHSMs/spare"
FILES = {"id": f"{GROUP}/storageAccounts/Files", "type": "microsoft.storage/storageaccounts"}
FILES_GONE = "the storage account files no longer uses old"
TAKEOVER = ("standby.mark", "proof.keys")
FAILBACK = ("hsm.claim", "hsm.restore")


def found(hsm="old", *, standbys=(), protector="", **inventory):
    uri = f"https://{protector}.{SUFFIX}/keys/tde/1"
    instances = [{"id": f"{GROUP}/instances/mi", "protector": {"uri": uri}}] if protector else []
    whole = {"hsm": HSM, "instances": instances, "subscriptions": ["S"], **inventory}
    return protected_in(whole, NamedKeyStore(hsm, SUFFIX), standbys)


class Site:
    """A home whose runs follow each other by a minute."""

    def __init__(self, story, command):
        self.story, self.command, self.numbers = story, command, itertools.count(1)

    def run(self, actions, outputs, *, end=R.RUN_FINISHED, findings=(), **first):
        number, steps = next(self.numbers), {f"s{n}": one for n, one in enumerate(actions)}
        told = self.story(
            f"r-{number:012}",
            ago_ms=(100 - number) * 60_000,
            steps=tuple(steps),
            actions=steps,
            **first,
        )
        stored = {
            name: told.store.put_object(value) if isinstance(value, bytes) else value
            for name, value in outputs.items()
        }
        told.tell((R.RUN_OPENED, {"owner": "x", "token": 1}))
        for step in steps:
            told.tell(
                (R.STEP_BEGUN, {"step": step, "attempt": 1}),
                (R.GUARDS_HELD, {"step": step, "findings": []}),
                (R.ANSWER_DONE, {"step": step, "outputs": stored}),
                (R.STEP_SUCCEEDED, {"step": step, "findings": [*findings], "outputs": stored}),
            )
        return told.tell((end, {})).run

    def check(self, hsm="old", **seen):
        outputs = {PROTECTED: canonical(found(hsm, **seen).to_json()), "sha256": hsm.encode()}
        self.run(("readiness.inventory", "readiness.check"), outputs, inputs={"source_hsm": hsm})

    def recover(self, source="old", target="new", actions=TAKEOVER, **more):
        inputs = {"source_hsm": source, "target_hsm": target}
        inputs |= {"incident_at": "2026-01-01T00:00:00Z"} if actions is TAKEOVER else {}
        outputs = {NEW_INVENTORY: target, "sha256": b"closing"}
        return self.run(actions, outputs, inputs=inputs, **{"run_class": "incident", **more})

    def hsms(self, *options):
        document = self.command("ready", "-o", "json", *options).document
        return {one["hsm"]: one for one in document["hsms"]}

    def findings(self, hsm="old", rule="lost-"):
        return [it["message"] for it in self.hsms()[hsm]["findings"] if it["rule"].startswith(rule)]

    def accept(self, name):
        return self.command("ready", "--accept", name, "--by", "ada", "--note", "retired")


@pytest.fixture
def site(story, command):
    return Site(story, command)


def test_a_lost_standby_is_a_finding_every_day_until_it_is_back(site):
    site.check(standbys=[STANDBY])
    for _ in range(3):
        site.check()
        (message,) = site.findings()
        assert message.startswith("the standby spare is gone")
    site.check(standbys=[STANDBY])
    assert site.findings() == []


def test_an_acceptance_records_who_and_why_and_covers_no_later_loss(site, command):
    site.check(consumers=[FILES], standbys=[STANDBY])
    site.check()
    assert site.accept("Files").code == 0
    site.check()
    assert [one.split()[2] for one in site.findings()] == ["spare"]
    (action,) = command("actions", "list", "--all", "-o", "json").document["actions"]
    assert (action["owner"], action["history"][-1]["note"]) == ("ada", "retired")
    site.check(consumers=[FILES], standbys=[STANDBY])
    site.check(standbys=[STANDBY])
    (message,) = site.findings()
    assert message.startswith(FILES_GONE)


def test_only_what_is_missing_can_be_accepted_and_only_with_a_reason(site, command):
    site.check(consumers=[FILES], standbys=[STANDBY])
    site.check(consumers=[FILES])
    assert site.accept("files").code == 3
    assert command("ready", "--accept", "spare", "--by", "ada").code == 2
    assert len(site.findings()) == 1


@pytest.mark.parametrize("gap", [{"subscriptions": []}, {"gaps": ["listing answered 403"]}])
def test_a_gap_is_no_disappearance_and_ends_no_finding(site, gap):
    site.check(consumers=[FILES])
    site.check(**gap)
    assert site.findings() == []
    assert "an unchecked scope may hide it" in site.hsms()["old"]["known"][0]
    site.check()
    site.check(**gap)
    assert site.findings()[0].startswith(FILES_GONE)


def test_an_accepted_gap_is_only_a_remark_until_it_has_been_readable(site):
    gap = {"rule": "gap", "severity": "warn", "message": "listing answered 403", "advice": "Ask."}
    check = partial(
        site.run, ("readiness.check",), {}, findings=[gap], inputs={"source_hsm": "old"}
    )
    check()
    (finding,) = (finding for finding in site.hsms()["old"]["findings"] if finding["rule"] == "gap")
    assert site.accept(finding["id"]).code == 0
    check()
    assert site.findings(rule="gap") == []
    (accepted,) = site.hsms()["old"]["accepted"]
    assert (accepted["id"], accepted["by"], accepted["note"]) == (finding["id"], "ada", "retired")
    check(findings=[])
    check()
    assert site.findings(rule="gap") == ["listing answered 403"]


def test_without_a_kit_an_unreadable_resource_is_accepted_as_gone_and_leaves_the_inventory(site):
    kept = {FILES["id"].lower(): "2026-01-01T00:00:00Z"}
    inventory = {"schema": INVENTORY_SCHEMA, "keys": [], "consumers": [FILES], "kept": kept}
    outputs = {PROTECTED: canonical(found(consumers=[FILES]).to_json()), KEPT_RESOURCES: kept}
    outputs["sha256"] = canonical(inventory)
    actions = ("readiness.inventory", "readiness.check")
    site.run(actions, outputs, inputs={"source_hsm": "old"}, lab=False)

    def previous_consumers():
        home, (runbook, _) = Home.from_environment(), load_runbook("mhsm-backup-readiness")
        with home.open() as store:
            inputs = with_previous_inventory(home, store, runbook, {"source_hsm": "old"})
        return json.loads(Path(inputs["previous_inventory"]).read_bytes())["consumers"]

    assert previous_consumers() == [FILES]
    assert site.accept("files").code == 0
    assert previous_consumers() == []
    site.check(subscriptions=[])
    assert (site.findings(), site.hsms()["old"]["known"]) == ([], [])


def test_without_a_kit_the_first_check_of_a_successor_inherits_the_lost_keys(site):
    def inventory(hsm, **members):
        return canonical({"schema": INVENTORY_SCHEMA, "keys": [], "hsm": {"name": hsm}, **members})

    lost = [{"resource": "payments/1", "key": {}}]
    outputs = {"sha256": inventory("old", lost=lost)}
    site.run(
        ("readiness.inventory", "readiness.check"), outputs, inputs={"source_hsm": "old"}, lab=False
    )
    inputs = {"source_hsm": "old", "target_hsm": "new", "incident_at": "2026-01-01T00:00:00Z"}
    outputs = {NEW_INVENTORY: "new", "sha256": inventory("new")}
    site.run(TAKEOVER, outputs, inputs=inputs, run_class="incident", lab=False)

    home, (runbook, _) = Home.from_environment(), load_runbook("mhsm-backup-readiness")
    with home.open() as store:
        inputs = with_previous_inventory(home, store, runbook, {"source_hsm": "new"})
    previous = json.loads(Path(inputs["previous_inventory"]).read_bytes())
    assert (previous["hsm"]["name"], previous["lost"]) == ("new", lost)


def test_a_gap_of_every_day_and_a_role_that_was_left_behind_hide_no_loss(site):
    site.check(consumers=[FILES], gaps=["listing answered 403"])
    site.check(gaps=["listing answered 403", "principal 1 may use every key"])
    assert site.findings()[0].startswith(FILES_GONE)


def test_an_instance_that_moved_is_a_finding_until_its_new_hsm_is_checked(site):
    site.check(protector="old")
    site.check(protector="other")
    assert f"mi has moved to other.{SUFFIX}, which no check" in site.findings()[0]
    site.check("other", protector="other")
    assert site.findings() == []


@pytest.mark.parametrize(("protector", "has_moved"), [("lost", False), ("other", True)])
def test_an_unreadable_instance_with_the_key_of_a_predecessor_has_not_moved(protector, has_moved):
    at = "2026-01-01T00:00:00Z"
    hsm = {**HSM, "name": "old", "tags": {PREDECESSOR_TAG: f"lost@{at}"}}
    instance = f"{GROUP}/instances/mi".lower()
    uri = f"https://{protector}.{SUFFIX}/keys/tde/1"
    inventory = {"hsm": hsm, "instances": [{"id": instance, "protector": {"uri": uri}}]}
    protected = protected_in(
        {**inventory, "kept": {instance: at}}, NamedKeyStore("old", SUFFIX), ()
    )
    assert (instance in protected.moved, protected.has_consumers) == (has_moved, not has_moved)


HSM = {"id": f"{GROUP}/Microsoft.KeyVault/managedHSMs/old"}
PAIR = {"id": "1", "name": "x", "primary": f"{GROUP}/mi/a", "secondary": f"{GROUP}/mi/b"}


@pytest.mark.parametrize(
    ("member", "entry", "kind"),
    [
        ("locks", {"name": "x"}, "lock"),
        ("diagnostic_settings", {"name": "x"}, "diagnostic setting"),
        ("endpoints", {"id": f"{GROUP}/privateEndpoints/x"}, "private endpoint"),
        ("failover_groups", PAIR, "failover group"),
    ],
)
def test_a_lost_safeguard_is_a_finding_until_accepted_and_an_unread_one_is_not(
    site, member, entry, kind
):
    site.check(**{member: [entry]})
    site.check(**{member: None})
    assert site.findings() == []
    site.check(**{member: []})
    assert site.findings() == [f"the {kind} x is gone: an earlier check of old found it"]
    assert site.accept("x").code == 0
    assert site.findings() == []


def test_neither_a_failover_nor_a_new_hsm_loses_a_safeguard(site):
    site.check(failover_groups=[PAIR], locks=[{"name": "x"}])
    swapped = {**PAIR, "id": "2", "primary": PAIR["secondary"], "secondary": PAIR["primary"]}
    site.check(failover_groups=[swapped], locks=[{"name": "x"}])
    assert site.findings() == []
    site.recover()
    site.check("new", failover_groups=[], locks=[])
    assert site.findings("new") == []


def test_a_home_without_a_check_is_shown_the_command_with_its_newest_recovery(site, command):
    site.recover()
    inputs = {
        "source_hsm": "new",
        "target_hsm": "newer",
        "incident_at": "2026-01-01T00:00:00Z",
        "sd_file": {"path": "my domain.json"},
        "container_url": "https://a.example/b",
        "storage_identity": "/id",
    }
    site.run(TAKEOVER, {}, inputs=inputs, run_class="incident")
    done = command("ready")
    assert done.code == 3
    assert (
        "drengine plan mhsm-backup-readiness --class routine --input source_hsm=newer --input"
        " 'sd_file=my domain.json' --input container_url=https://a.example/b --input"
        " storage_identity=/id --out check.json"
    ) in done.err


def test_equal_checks_are_read_once(site, monkeypatch):
    for _ in range(3):
        site.check(standbys=[STANDBY])
    site.check()
    read, from_json = [], Protected.from_json
    monkeypatch.setattr(Protected, "from_json", lambda doc: read.append(doc) or from_json(doc))
    assert (len(site.findings()), len(read)) == (1, 2)


def test_an_open_recovery_or_an_undelete_since_the_last_check_is_a_finding(site):
    site.check()
    site.recover(target="old")
    assert site.findings(rule="check") == ["old has not been checked since its recovery"]
    site.check()
    assert site.findings(rule="check") == []
    run = site.recover(end=R.NOTE)
    assert site.findings(rule="incident") == [
        f"old or access to its keys was lost, and the recovery {run} has not ended"
    ]


@pytest.mark.parametrize("actions", [TAKEOVER, FAILBACK])
def test_the_cron_script_follows_the_successor_with_either_name(site, command, tmp_path, actions):
    file = tmp_path / "inventory.json"
    script = ("ready", "--page", tmp_path / "ready.html", "--inventory", file)
    site.check()
    site.recover(actions=actions)
    site.check()
    assert (command(*script).code, file.read_bytes()) == (10, b"closing")
    assert site.findings("new", "replaced") == [
        "the daily check still runs for old, which new has replaced"
    ]
    site.check("new")
    assert (command(*script).code, file.read_bytes()) == (10, b"new")
    assert site.findings("new", ("replaced", "check")) == []
    assert {name: one["replaces"] for name, one in site.hsms("--hsm", "old").items()} == {
        "new": ["old"]
    }


def test_after_a_failback_the_first_hsm_is_reported_again(site):
    site.check()
    site.recover()
    site.check("new")
    site.recover("new", "old", FAILBACK)
    assert {name: one["replaces"] for name, one in site.hsms().items()} == {"old": ["new"]}


@pytest.mark.parametrize(
    "more",
    [
        {"run_class": "drill"},
        {"lab": False},
        {"end": R.RUN_CANCELLED},
        {"actions": ("hsm.restore", "proof.keys")},
    ],
)
def test_a_drill_a_rehearsal_or_an_unfinished_run_hides_no_hsm(site, more):
    site.check()
    site.recover(**more)
    assert list(site.hsms()) == ["old"]


def test_a_replaced_hsm_that_has_consumers_is_reported_again(site):
    site.check()
    site.recover()
    site.check(consumers=[FILES])
    assert list(site.hsms()) == ["new", "old"]


def test_a_consumer_that_the_recovery_left_behind_is_missed_on_the_successor(site):
    site.check(consumers=[FILES], protector="old", standbys=[STANDBY])
    site.recover()
    site.check("new", protector="new")
    (message,) = site.findings("new")
    assert "files doesn't use the production HSM new: it was last found on old" in message


def test_a_recovered_hsm_is_not_protected_until_a_follow_up_says_so(site, command):
    site.check()
    run = site.recover()
    site.check("new")
    ended = command("ready")
    assert "new (lab): not protected" in ended.out
    assert f"--input recovery={run}" in ended.err
    inputs = {"recovery": run, "source_hsm": "old", "target_hsm": "new"}
    follow_up = {"inputs": inputs, "run_class": "incident"}
    lock = {"kind": "lock", "what": "the lock keep", "command": "az lock create"}
    result = {"recovery": run, "not_checked": [], "incident_at": "2026-01-01T00:00:00Z"}
    steps = ("recovery.inventory", "proof.protection")
    site.run(steps, {**result, "protected": False, "missing": [lock]}, **follow_up)
    assert site.findings("new", "protection") == [
        f"not protected since the recovery {run}: the lock keep"
    ]
    site.run(steps, {**result, "protected": True, "missing": []}, **follow_up)
    assert site.findings("new", ("protection", "check")) == []


@pytest.mark.parametrize(
    ("runbook", "hsm", "advice"),
    [
        ("mhsm-backup-readiness", "Old", ["Plan the daily check with source_hsm=third."]),
        ("mhsm-backup-readiness", "third", []),
        ("mhsm-rehearsal", "old", []),
    ],
)
def test_a_check_that_is_planned_for_a_lost_hsm_says_which_name_to_use(site, runbook, hsm, advice):
    site.recover()
    site.recover("new", "third")
    root, cloud = SimpleNamespace(inputs={"source_hsm": hsm}), SimpleNamespace(lab=True)
    plan = SimpleNamespace(root=root, cloud=cloud)
    warnings = replaced_warning(site.story().store, load_runbook(runbook)[0], plan)
    assert [one.advice for one in warnings] == advice
