"""List the harms of an outage, and decide which of them `--ignore` accepts. Pure.

An id accepts what it named when it was first applied, and only while that lasts. So it covers
neither another cause, nor a further consumer, nor the same loss after a repair.
"""

from collections.abc import Collection, Mapping

from drengine.present.outages import OutageKind, TenantOutage, name_of
from drengine.present.reading import TenantReading
from drengine.protect.incidents import Harm, list_copy_harms
from drengine.protect.scan.findings import identify_cause, identify_inaccessible, identify_outage


def list_harms(tenant: TenantReading, outage: TenantOutage) -> dict[Harm, set[str]]:
    """Return each harm of an outage, with the ids of the findings that would accept it."""
    if outage.copies:
        return {harm: {identify_outage(outage)} for harm in list_copy_harms(outage.copies)}
    if outage.kind is not OutageKind.NO_KEY:
        finding = identify_outage(outage)
        return {Harm(consumer.id.lower(), finding): {finding} for consumer in outage.consumers}
    stores = [store for store in tenant.stores if name_of(store) == outage.store]
    harms = {}
    for consumer in outage.consumers:
        name, chain = consumer.id.lower(), outage.chains.get(consumer.id)
        findings = {identify_inaccessible(consumer)}
        for cause in chain.causes if chain else ():
            finding = identify_cause(stores[0], cause)
            findings.add(finding)
            if not cause.is_past:  # a database's past reason can outlast the repair
                harms[Harm(name, finding)] = {finding}
        for database in ("", *outage.verdicts[consumer.id].inaccessible):
            harms[Harm(name, database=database)] = findings
    return harms


def update_acceptances(
    before: Mapping[str, Collection[Harm]],
    ignored: Collection[str],
    harms: Mapping[Harm, Collection[str]],
    reported: Collection[Harm],
    unproved: Collection[str],
) -> dict[str, tuple[Harm, ...]]:
    """Return each id of `--ignore` that has been applied, with the harms that it accepts now.

    Parameters:
        harms: as from `list_harms`, for all outages.
        reported: only these can be accepted, or a lost state file would swallow an alarm.
        unproved: the consumers whose harms may be missing because a read has failed.
    """
    acceptances = {}
    for finding in ignored:
        named = {harm for harm, findings in harms.items() if finding in findings}
        if finding in before:
            accepted = {row for row in before[finding] if row in harms or row.consumer in unproved}
        elif named & {*reported}:
            accepted = {harm for harm in named if harm in reported}
            # A cause that wasn't reported yet leaves its consumer's other harms open, too.
            waiting = {harm.consumer for harm in named - accepted if harm.cause}
            accepted = {harm for harm in accepted if harm.consumer not in waiting}
            if not accepted:
                continue
        elif named or any(harm.consumer in unproved for harm in reported):
            continue
        else:
            accepted = set()
        # Databases go down as a result of the accepted cause.
        explained = {harm.consumer for harm in accepted if harm.cause}
        accepted |= {harm for harm in named if harm.consumer in explained}
        acceptances[finding] = tuple(sorted(accepted))
    return acceptances
