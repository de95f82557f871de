"""Check whether the standby of an HSM has the newest version of every key that is in use."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from drengine.actions.drills.standby_keys import READ_ADVICE, compare_keys, needed_versions
from drengine.actions.key_use.key_users import find_users, raise_if_passing
from drengine.actions.lookup.target import used_keys
from drengine.app.connect import signed_in
from drengine.app.home import Home
from drengine.app.reporter import SILENT, Reporter
from drengine.app.sign_in import SignIn
from drengine.app.status.recoveries import finished_recoveries, successor_of
from drengine.azure.blocking_calls import run_in_loop
from drengine.azure.ports import Cloud
from drengine.errors import AzureError, DrError, InputError
from drengine.model.addresses import NamedHsm, hsm_name
from drengine.model.cloud import find_named, key_entry
from drengine.model.gather import each
from drengine.model.plan import CloudIdentity
from drengine.model.standby import StandbyState, standby_of, standbys_for
from drengine.model.times import instant_ms
from drengine.shell import command


@dataclass(frozen=True, slots=True)
class StandbyKeys:
    """When a standby was refreshed, and which key versions it lacks or has disabled.

    Attributes:
        unread: possible users of a key that could not be read.
        keys_unread: why the standby's keys could not be read; `lacks` then follows from its tag.
    """

    name: str
    refreshed_at: str
    lacks: Sequence[str]
    unread: Sequence[str]
    keys_unread: str = ""


def check_standby(
    home: Home, hsm: str, sign_in: SignIn, reporter: Reporter = SILENT
) -> StandbyKeys:
    """Read from Azure which key versions the standby of an HSM lacks; nothing is changed."""
    name, successor = hsm_name(hsm), ""
    # The home only improves the message: this check also runs where there is none.
    with suppress(DrError), home.open(only_reads=True) as store:
        successor = successor_of(finished_recoveries(store), name, is_lab=home.lab is not None)

    async def reading() -> StandbyKeys:
        async with signed_in(
            home, sign_in, reporter, only_reads=True, hsms=(name,), standbys_of=name
        ) as session:
            return await read_standby(session.cloud, session.where, name, successor)

    return run_in_loop(reading())


async def read_standby(
    cloud: Cloud, where: CloudIdentity, source_name: str, successor: str = ""
) -> StandbyKeys:
    """Read the key versions that are in use on the standby.

    A new version counts before anything uses it: SQL and storage switch to it by themselves.

    Parameters:
        successor: the HSM that has replaced this one, by the runs of the home.

    Raises:
        InputError: the HSM no longer serves or has no standby, or its standby is already in use.
        AzureError: the standby's keys can't be read, and its tag shows no need for a refresh.
    """
    source = NamedHsm(source_name, where.hsm_suffix)
    hsms = await cloud.hsms.all()
    listed = standbys_for(source.name, hsms)
    waiting = [
        (hsm, standby.refreshed_at, refreshed_ms)
        for hsm in listed
        if (standby := standby_of(hsm)) and standby.state == StandbyState.READY
        if (refreshed_ms := instant_ms(standby.refreshed_at)) is not None
    ]
    if not waiting:
        why = "it has no standby that you can read"
        hint = "If it has one, get Reader on it. To build one: drengine explain mhsm-standby-build"
        if successor:
            hint = command("It was replaced: drengine ready --standby {}", successor)
        if listed:
            why = f"its standby {listed[0].name} is in use"
            hint = (
                f"{listed[0].name} is the HSM that counts now. Build a standby for that one, and"
                " name it in the schedule: drengine explain mhsm-standby-build"
            )
        raise InputError(f"{source.name}: {why}, so none can be refreshed", hint=hint)
    hsm, refreshed_at, refreshed_ms = waiting[0]
    if find_named(hsms, source.name) is None:
        why = "it is in no subscription that you can read"
        raise _not_serving(source.name, why, hsm.name, successor)
    users = await find_users(cloud, where, source.name)
    raise_if_passing(users)
    uris = [one.protector.uri for one in users.instances]
    uris += [stopped.protector_uri for stopped in users.stopped]
    uris += [uri for one in users.consumers for uri in (one.key_uri, one.used_uri)]
    used = used_keys(source, uris)
    if successor and not used:
        raise _not_serving(source.name, "nothing uses its keys", hsm.name, successor)
    # Each key also without a version, which stands for its newest one.
    used |= {(key, "") for key, _ in used}
    listed_keys = await each(cloud.hsm(source.uri).versions, sorted({key for key, _ in used}))
    versions = [key_entry(one) for some in listed_keys for one in some]
    found = await compare_keys(cloud, hsm, needed_versions(used, versions), refreshed_ms)
    if found.error and not found.lacks:
        # Not exit code 10: a refresh doesn't help, and cron would start one every few minutes.
        raise AzureError(
            f"it is not known whether {hsm.name} has the keys in use: {found.error.message}",
            hint=found.error.hint or READ_ADVICE,
            status=found.error.status,
        )
    unread = found.error.message if found.error else ""
    return StandbyKeys(hsm.name, refreshed_at, found.lacks, users.unread, unread)


def _not_serving(source: str, why: str, standby: str, successor: str) -> InputError:
    text = f"{source}: {why}, so its standby {standby} is no longer refreshed"
    if not successor:
        return InputError(text, hint=command("If it is lost: drengine recover --hsm {}", source))
    return InputError(
        f"{text}; {successor} has replaced it",
        hint=command("Use that name in the schedule: drengine ready --standby {}", successor),
    )
