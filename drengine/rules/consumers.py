"""Check whether consumers of a lost HSM's keys can use those of another one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.consumers import DISK_SET, FIRST_TAG, KINDS, OTHER, Switch, kind_of
from drengine.model.findings import Finding, Findings, block, counted, named, ok, warn
from drengine.rules.contract import DOCS, Rule, RuleContext, rule_of
from drengine.shell import command, subscription_option

NEW_ADDRESS: Final = "new-address"
_SOURCE: Final = f"{DOCS}security/fundamentals/encryption-customer-managed-keys-support"


def target_keys(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The target is another HSM, active, with purge protection and the keys of the consumers."""
    seen, rule = facts["consumer-keys"], "consumer-keys"
    target, missing = seen["target"], seen["missing"]
    if seen["is_source"]:
        text = f"{target} is the HSM that the consumers use: there is nothing to switch"
        return (block(rule, text, "Name the new HSM as target_hsm, then plan again."),)
    if seen["activation"] != "Active":
        state = seen["activation"] or "not there"
        advice = "Recover the HSM first (drengine recover), or correct its name and plan again."
        return (block(rule, f"{target} is {state}: nothing could use its keys", advice),)
    if not seen["purge_protection"]:
        advice = (
            f"az keyvault update-hsm --enable-purge-protection true --hsm-name {target}"
            + subscription_option(ctx.inputs.get("resource_group"))
        )
        return (
            block(rule, f"{target} has no purge protection, which all consumers ask for", advice),
        )
    lacking = {name for names in missing.values() for name in names}
    advice = "Others are switched. These stay without a key until a backup that has it is restored."
    found = tuple(
        warn(rule, f"{named(names)}: {key}", advice) for key, names in sorted(missing.items())
    )
    # A recovery has verified the keys, and must reach its end even if no consumer can use them.
    has_other_work = ctx.plan.get("groups") or ctx.inputs.get("own_target")
    if len(lacking) == seen["consumers"] > 0 and not has_other_work:
        text = f"{target} has no key that one of the {len(lacking)} consumers could use"
        return (block(rule, text, "Restore the backup into it, or correct its name."), *found)
    count = seen["consumers"]
    text = (
        f"{target} has the keys of {counted(count, 'consumer')}"
        if count
        else "no consumer needs a key"
    )
    return found or (ok(rule, text),)


def what_is_left(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Consumers that no run can switch, or perhaps not after a loss, are known beforehand."""
    seen, rule = facts["planned-consumers"], "consumers"
    found = [
        warn(rule, f"{named(names)}: {why}", "The run's end lists them, each with its command.")
        for why, names in _by(seen["people"], "why").items()
    ]
    found += [*after_loss(rule, _by(seen["switched"], "kind"), _IF_REFUSED)]
    found += [
        warn(rule, f"not everything could be searched: {one}", "Others may use the keys, too.")
        for one in seen["unread"]
    ]
    disks = [one["name"] for one in seen["switched"] if one["kind"] == KINDS[DISK_SET].title]
    if len(disks) > 1 and not any(one["first"] for one in seen["switched"]):
        text = f"none of {len(disks)} disk encryption sets is switched before the others"
        found.append(warn(rule, text, _NAME_FIRST))
    if not seen["switched"] and not ctx.plan.get("groups"):
        text = "nothing was found that a run can switch"
        found.append(warn(rule, text, "SQL Managed Instances are switched by sqlmi-repoint."))
    text = f"{counted(len(seen['switched']), 'consumer is', 'consumers are')} switched"
    return tuple(found) or (ok(rule, text),)


def new_address(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Some consumers take no key at a new address; under the old name, they need no change."""
    del facts
    source, target = str(ctx.inputs["source_hsm"]), str(ctx.inputs["target_hsm"])
    if source.lower() == target.lower():
        return ()
    titles = {kind.title for kind in KINDS.values() if kind.was_refused or kind.switch is Switch.NO}
    names = [f"{name} ({title})" for name, title in _known_consumers(ctx) if title in titles]
    if not names:
        return ()
    text = f"under the new name {target}, these will probably have no key: {named(names)}"
    advice = (
        "Such resources may need the old key to accept a new one. If the name"
        f" {source} is available, reject this run and rebuild the HSM under that name."
        f" To check the name: {command('az keyvault check-name --name {}', source)}"
    )
    return (warn(NEW_ADDRESS, text, advice),)


def _known_consumers(ctx: RuleContext) -> list[tuple[str, str]]:
    """Return the name and kind of each consumer: from the plan's search, else the inventory."""
    if searched := ctx.plan.get("consumers"):
        switched = [(row["name"], kind_of(row["type"]).title) for row in searched["switched"]]
        return [*switched, *((row["name"], row["kind"]) for row in searched["people"])]
    recorded = (ctx.plan.get("known") or {}).get("consumer_types") or ()
    return [(name, kind_of(resource_type).title) for name, resource_type in recorded]


_NAME_FIRST: Final = (
    "If domain controllers use one of them, plan again with --input first=NAME, or after you gave"
    f" it the tag {FIRST_TAG}=yes."
)


def after_loss(rule: str, kinds: Mapping[str, Sequence[str]], advice: str = "") -> list[Finding]:
    """Return what is known of the switch after a loss, for each kind where that is not a yes.

    Parameters:
        kinds: title of a kind -> names of its consumers.
        advice: by default what owners can do while the HSM lives.
    """
    known = {kind.title: kind for kind in (*KINDS.values(), OTHER)}
    return [
        warn(
            rule,
            f"{title}: whether they can be switched after a loss: {kind.switch} ({kind.why};"
            f" {kind.page}): {named(names)}",
            advice or _WHILE_ALIVE,
        )
        for title, names in sorted(kinds.items())
        if (kind := known[title]).switch is not Switch.YES
    ]


_IF_REFUSED: Final = (
    "Each is tried. A failure doesn't block the others, and is listed at the end of the run."
)
_WHILE_ALIVE: Final = (
    "While the old key works they can be given another one: try it with one that matters little, or"
    " keep the most important data under a key that survives the HSM."
)


def _by(rows: Sequence[Mapping[str, Any]], part: str) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for row in rows:
        found.setdefault(str(row[part]), []).append(str(row["name"]))
    return found


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "consumer-keys",
        "The target has the keys of the consumers",
        ("consumer-keys",),
        _SOURCE,
        target_keys,
        reads=("resource_group", "own_target", "sqlmi.groups"),
    ),
    rule_of(
        "consumers",
        "Which consumers can be switched",
        ("planned-consumers",),
        _SOURCE,
        what_is_left,
        reads=("sqlmi.groups",),
    ),
    rule_of(
        NEW_ADDRESS,
        "The consumers accept the address of the new HSM",
        (),
        _SOURCE,
        new_address,
        needs_inputs=Needs(("source_hsm", "target_hsm")),
        reads=("consumers.of", "inventory.inspect"),
    ),
)
