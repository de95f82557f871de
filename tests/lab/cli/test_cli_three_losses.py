"""Three losses in a row lose no key: a rebuild, a takeover by a stale standby, and a rebuild.

`recover` plans each from the name of the HSM. The HSM, the backup account and the operator's
session are in three subscriptions.
"""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.operator_site import Site

from drengine.drills.processes import Engine
from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec, SubscriptionSpec

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

FIRST, SECOND, STANDBY, LAST = "contoso--hsm", "contoso--hsm2", "contoso--spare", "contoso--spare2"
ESTATE = EstateSpec(
    keys=(KeySpec("tde"),),
    purge_protection=True,
    subscriptions=(SubscriptionSpec("pay"), SubscriptionSpec("vault")),
    storage_subscription="vault",
    groups=(),
    standalone=(InstanceSpec("mi", "westeurope", ("sales",), "tde", subscription="pay"),),
)


@pytest.fixture
def lab(start_lab: Any) -> Iterator[Any]:
    settings = {"autoheal_window": 21_600, "heal_within": 60}
    yield from start_lab(estate=ESTATE, speed=1, settings=settings)


@pytest.fixture
def site(lab: Any, tmp_path: Path) -> Iterator[Site]:
    status = lab.status
    (pay,) = (one["id"] for one in status["subscriptions"] if one["name"] == "pay")
    environment = commands.env(lab.home) | {
        "AZURE_SUBSCRIPTION_ID": pay,
        "DRENGINE_AUTH": "environment",
    }
    (tmp_path / "files").mkdir()
    (tmp_path / "files" / "sd").write_bytes(Path(status["security_domain"]["file"]).read_bytes())
    with closing(Engine(environment, tmp_path / "engine.log")) as engine:
        yield Site(lab, status, tmp_path, engine)


@pytest.mark.long
def test_a_rebuild_a_takeover_and_a_second_rebuild_lose_no_key(site: Site) -> None:
    status, inventory = site.status, site.folder / "files" / "inventory.json"
    domain = status["security_domain"]["file"]
    storage = {
        "container_url": "https://{account}.blob.core.windows.net/{container}".format_map(
            status["storage"]
        ),
        "storage_identity": status["identity"]["id"],
    }
    site.do("inventory", "--hsm", FIRST, "--sd-file", domain, "--out", inventory)
    keys = site.keys(FIRST)

    site.lose(FIRST)
    assert site.recover(FIRST) == "mhsm-full-recovery"
    assert (site.keys(SECOND), site.serves()) == (keys, (SECOND, ["Online"]))

    inventory = site.folder / "second.json"
    site.do("inventory", "--hsm", SECOND, "--sd-file", domain, "--out", inventory)
    standby = {"standby_hsm": STANDBY, "resource_group": status["standby_group"], "against": "hsm"}
    build = {"location": "westeurope", "inventory": inventory, "sd_file": domain}
    site.carry_out(
        site.plan("plan", "mhsm-standby-build", source_hsm=SECOND, **standby, **build, **storage)
    )
    site.rotate_protector(SECOND)
    site.carry_out(
        site.plan("plan", "mhsm-backup-readiness", source_hsm=SECOND, sd_file=domain, **storage)
    )
    keys = site.keys(SECOND)
    assert (len(keys), len(site.keys(STANDBY))) == (2, 1)

    site.lose(SECOND)
    assert site.recover(SECOND) == "mhsm-standby-catch-up"
    assert site.recover(SECOND) == "mhsm-standby-takeover"
    assert (site.keys(STANDBY), site.serves()) == (keys, (STANDBY, ["Online"]))

    site.lose(STANDBY)
    assert site.recover(STANDBY) == "mhsm-full-recovery"
    assert (site.keys(LAST), site.serves()) == (keys, (LAST, ["Online"]))
