"""A region that leaves reads without a response is waited for once, and only that region."""

import pytest

from drengine.azure.read_timeouts import (
    FIRST_SECONDS,
    LIST_SECONDS,
    LONG_MEMORY_SECONDS,
    LONG_RETRY_SECONDS,
    RETRY_SECONDS,
    RUNNING_MEMORY_SECONDS,
    SHORT_SECONDS,
    ReadTarget,
    Silence,
)

GROUP = "/subscriptions/s/resourcegroups/g/providers"
SQL = f"{GROUP}/microsoft.sql/managedinstances"
HSM = f"{GROUP}/microsoft.keyvault/managedhsms/prod"
REGIONS = {f"{SQL}/west-{number}": "westeurope" for number in range(300)}
REGIONS |= {f"{SQL}/north-{number}": "northeurope" for number in range(2)}


def watching(**options: object) -> Silence:
    silence = Silence(**options)  # type: ignore[arg-type]
    silence.locate(REGIONS)
    return silence


def target(silence: Silence, path: str) -> ReadTarget:
    read_target = silence.target_at_manager(path)
    assert read_target is not None
    return read_target


def hang(silence: Silence, paths: list[str], now: float = 0.0) -> float:
    """Let three tries of each read hang, one after the other; return the time at the end."""
    for path in paths:
        for _ in range(3):
            seconds = silence.seconds_for(target(silence, path), now)
            assert seconds is not None
            if seconds:
                silence.note_hang(target(silence, path), now, now + seconds)
            now += seconds
    return now


def test_a_lost_region_takes_about_a_minute_however_many_resources_it_has():
    paths = [
        f"{SQL}/west-{number}/{part}" for number in range(300) for part in ("keys", "databases/a")
    ]
    paths += [
        f"{GROUP}/Microsoft.Sql/locations/westeurope/instanceFailoverGroups",
        f"{GROUP}/Microsoft.KeyVault/managedHSMs/prod",
        f"{GROUP}/Microsoft.ManagedIdentity/userAssignedIdentities/backup",
        f"{GROUP}/Microsoft.Storage/storageAccounts/backups",
    ]
    paths += [f"/subscriptions/s/providers/Microsoft.Some/kind{number}" for number in range(10)]
    expected = FIRST_SECONDS + RETRY_SECONDS + 3 * SHORT_SECONDS + 10 * LIST_SECONDS
    assert hang(watching(), paths) == expected == 65


def test_one_lost_request_silences_nothing():
    silence = watching()
    silence.note_hang(target(silence, f"{SQL}/west-0"), 0, FIRST_SECONDS)
    silence.note_hang(target(silence, f"{SQL}/west-1"), 0, FIRST_SECONDS)  # sent at the same time
    assert silence.seconds_for(target(silence, f"{SQL}/west-0"), FIRST_SECONDS) == RETRY_SECONDS


@pytest.mark.parametrize("lost_region", ["", "northeurope"])
def test_a_resource_that_hangs_silences_no_neighbor_in_a_region_that_responds(lost_region):
    silence = watching(lost_region=lost_region)
    silence.note_response(target(silence, f"{SQL}/north-0"))
    now = hang(silence, [f"{SQL}/north-1"])
    assert silence.seconds_for(target(silence, f"{SQL}/north-1"), now) == 0
    assert silence.seconds_for(target(silence, f"{SQL}/north-0"), now) is None


def test_a_run_waits_briefly_for_the_declared_region_and_tries_it_again_later():
    silence = watching(is_running=True, lost_region="westeurope")
    assert hang(silence, [f"{SQL}/west-0", f"{SQL}/west-1"]) == SHORT_SECONDS
    later = SHORT_SECONDS + LONG_MEMORY_SECONDS + 1
    assert silence.seconds_for(target(silence, f"{SQL}/west-0"), later) == FIRST_SECONDS


def test_a_run_waits_longer_for_a_list_than_planning_does():
    silence = watching(is_running=True, lost_region="westeurope")
    instances = "/subscriptions/s/providers/Microsoft.Sql/managedInstances"
    assert hang(silence, [instances]) == FIRST_SECONDS
    later = FIRST_SECONDS + LONG_MEMORY_SECONDS + 1
    assert silence.seconds_for(target(silence, instances), later) == RETRY_SECONDS


def test_a_run_reads_a_resource_of_unknown_region_again_after_one_late_response():
    silence = watching(is_running=True, lost_region="westeurope")
    now = hang(silence, [f"{SQL}/west-0"])
    new_hsm = target(silence, f"{SQL}/unknown".replace("managedInstances", "managedHSMs"))
    silence.note_hang(new_hsm, now, now + SHORT_SECONDS)
    assert silence.seconds_for(new_hsm, now + SHORT_SECONDS) == SHORT_SECONDS


def test_a_run_waits_as_usual_for_a_new_hsm():
    silence = watching(is_running=True, lost_region="westeurope")
    assert silence.target_at_host("new.managedhsm.azure.net") is None


def test_the_roles_of_a_resource_say_nothing_about_its_region():
    path = f"{SQL}/west-0/providers/Microsoft.Authorization/permissions"
    assert watching().target_at_manager(path) is None


def test_a_run_soon_tries_again_what_is_not_declared_lost():
    silence = watching(is_running=True, lost_region="westeurope")
    later = hang(silence, [f"{SQL}/north-0"]) + RUNNING_MEMORY_SECONDS + 1
    assert silence.seconds_for(target(silence, f"{SQL}/north-0"), later) == RETRY_SECONDS


@pytest.mark.parametrize(("lost_region", "seconds"), [("westeurope", 0), ("", FIRST_SECONDS)])
def test_two_closed_connections_count_as_silence_only_after_a_declared_loss(lost_region, seconds):
    silence = watching(lost_region=lost_region)
    instance = target(silence, f"{SQL}/west-0")
    silence.note_drop(instance, 0, 1)
    assert silence.seconds_for(instance, 1)
    silence.note_drop(instance, 2, 3)
    assert silence.seconds_for(instance, 3) == seconds


@pytest.mark.parametrize(
    ("has_responded", "seconds"), [(None, FIRST_SECONDS), (True, FIRST_SECONDS), (False, 5)]
)
def test_the_region_of_a_lost_hsm_is_down_only_if_that_hsm_gets_no_response(has_responded, seconds):
    silence = watching(hsm_region="westeurope")
    if has_responded is not None:
        silence.note_hsm_read(has_responded=has_responded)
    for path in (f"{SQL}/west-0", SQL):
        assert silence.seconds_for(target(silence, path), 0) == seconds


def test_a_slow_region_is_waited_for_although_another_one_is_lost():
    silence = watching(lost_region="westeurope")
    now = hang(silence, [f"{SQL}/west-0", SQL])
    assert hang(silence, [f"{SQL}/north-0"], now) == now + FIRST_SECONDS + RETRY_SECONDS


@pytest.mark.parametrize(
    ("is_found", "retry"), [(True, LONG_RETRY_SECONDS), (False, RETRY_SECONDS)]
)
def test_a_retry_waits_longest_in_a_region_where_another_service_responds(is_found, retry):
    silence = watching()
    silence.locate({HSM: "westeurope"})
    silence.note_response(target(silence, HSM), is_found=is_found)
    assert hang(silence, [f"{SQL}/west-0"]) == FIRST_SECONDS + retry
