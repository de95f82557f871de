"""Turn a seed into the ingredients of a story."""

import tomllib
from collections.abc import Collection
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path
from random import Random
from typing import NamedTuple

from drengine.lab.rough_kinds import Rough, choose_kinds


class Ingredient(NamedTuple):
    """One thing that a story may have.

    Attributes:
        needs: what comes with it; without that, it is switched off, too.
        losses: the only losses with which it occurs; empty for all.
        not_with: it doesn't occur if one of these was drawn.
        replaces: these have no meaning beside it, and are left out.
    """

    chapter: str
    chance: float
    text: str
    needs: tuple[str, ...] = ()
    losses: tuple[str, ...] = ()
    not_with: tuple[str, ...] = ()
    replaces: tuple[str, ...] = ()


CONSUMERS = "consumers"
AZURE = "Azure"
PEOPLE = "people"
BEFORE = "days before"
FILES = "files"
NOTICED = "noticed"
NIGHT = "the night"
MEANWHILE = "meanwhile"
AFTER = "days after"

_BASICS = {
    "instance": Ingredient(CONSUMERS, 0.45, "a managed instance"),
    "failover-group": Ingredient(CONSUMERS, 0.3, "a failover group"),
    "disks": Ingredient(CONSUMERS, 0.45, "disks"),
    "storage-account": Ingredient(CONSUMERS, 0.35, "a storage account"),
    "sql-server": Ingredient(CONSUMERS, 0.35, "a SQL Database server"),
    "subscriptions": Ingredient(AZURE, 0.5, "several subscriptions"),
    "private": Ingredient(AZURE, 0.3, "private endpoints"),
    "second-region": Ingredient(AZURE, 0.25, "a second region"),
    "standby": Ingredient(AZURE, 0.2, "a standby"),
    "locks": Ingredient(AZURE, 0.35, "locks and an audit log"),
    "policies": Ingredient(AZURE, 0.3, "deny policies"),
    "bystanders": Ingredient(AZURE, 0.3, "other teams' resources"),
    "connected": Ingredient(PEOPLE, 0.5, "shares pass through the kit"),
    "approving-operator": Ingredient(PEOPLE, 0.2, "the operator tries to approve, too"),
    "key-rotated": Ingredient(BEFORE, 0.25, "a key is rotated"),
    "consumer-added": Ingredient(BEFORE, 0.2, "an instance is added", ("instance",)),
    "consumer-stopped": Ingredient(BEFORE, 0.15, "an instance is stopped"),
    "consumer-removed": Ingredient(BEFORE, 0.15, "disks are removed"),
    "people-changed": Ingredient(BEFORE, 0.2, "the approver is replaced"),
    "check-missed": Ingredient(BEFORE, 0.25, "the last check is missed"),
    "noticed-late": Ingredient(NOTICED, 0.4, "after the auto-heal window"),
    "deputy": Ingredient(NIGHT, 0.06, "a deputy without a key operates"),
    "empty-machine": Ingredient(NIGHT, 0.06, "an empty machine"),
    "old-card": Ingredient(NIGHT, 0.06, "an old card", ("empty-machine",)),
    "kit-down": Ingredient(NIGHT, 0.06, "the kit is down"),
    "rejected-gate": Ingredient(NIGHT, 0.06, "a gate is rejected"),
    "ctrl-c": Ingredient(NIGHT, 0.06, "Ctrl-C"),
    "kill": Ingredient(NIGHT, 0.06, "a kill"),
    "missing-permission": Ingredient(NIGHT, 0.06, "a missing permission"),
    "forced-failover": Ingredient(NIGHT, 0.03, "a forced failover", ("failover-group",)),
    "daily-check": Ingredient(AFTER, 0.5, "the daily check"),
    "second-loss": Ingredient(AFTER, 0.15, "the HSM is deleted again"),
    "new-outage": Ingredient(AFTER, 0.15, "a key is disabled while the follow-up is open"),
}
_HSM_GONE = ("purged", "region-lost")
_HSM_LOST = ("deleted", *_HSM_GONE)
_NEED_A_KIT = ("deputy", "empty-machine", "kit-down", "rejected-gate", "new-outage")
_WITHOUT_LAST_CHECK = ("no-kit", "kit-down", "check-missed")
WORLD = {
    "no-kit": Ingredient(
        PEOPLE,
        0.3,
        "the team has never run init",
        not_with=_NEED_A_KIT,
        replaces=(
            *("connected", "approving-operator", "people-changed"),
            *("check-missed", "daily-check", "second-loss"),
        ),
    ),
    "blob-kit": Ingredient(
        PEOPLE, 0.35, "the kit is a blob container", not_with=("kit-down", "no-kit")
    ),
    "documented-roles": Ingredient(PEOPLE, 0.3, "the operator and the job have only their roles"),
    "key-deleted": Ingredient(BEFORE, 0.25, "a key without consumers is deleted"),
    "roles-changed": Ingredient(BEFORE, 0.25, "an administrator leaves, and a role is added"),
    "pipeline": Ingredient(MEANWHILE, 0.35, "a pipeline replaces the HSM", losses=("purged",)),
    "colleague": Ingredient(
        MEANWHILE,
        0.6,
        "a colleague begins Microsoft's procedure",
        losses=_HSM_GONE,
        not_with=("pipeline", "second-region", "private"),
    ),
    "region-returns": Ingredient(MEANWHILE, 0.5, "the region returns", losses=("region-lost",)),
    "cancel": Ingredient(MEANWHILE, 0.2, "the operator cancels the run"),
    "other-machine": Ingredient(
        MEANWHILE,
        0.3,
        "another machine continues",
        losses=_HSM_LOST,
        not_with=("deputy", "empty-machine", "kit-down", "no-kit"),
    ),
    "failback": Ingredient(
        AFTER, 0.5, "a failback", losses=_HSM_GONE, not_with=("pipeline", "no-kit")
    ),
    "narrow-roles": Ingredient(
        PEOPLE, 0.2, "the operator may read only the backups' container", ("documented-roles",)
    ),
    "healed-outage": Ingredient(BEFORE, 0.3, "a key is disabled briefly, and the outage heals"),
    "wrong-domain": Ingredient(
        FILES,
        0.35,
        "at first, the only security domain is another HSM's",
        ("no-kit",),
        losses=_HSM_GONE,
        not_with=(*_NEED_A_KIT, "standby", "region-returns"),
        replaces=("blob-kit", "colleague", "other-machine", "failback"),
    ),
    "untidy-folder": Ingredient(
        FILES,
        0.6,
        "the folder also has another HSM's domain, and damaged files",
        losses=_HSM_GONE,
        not_with=("wrong-domain",),
    ),
    "untidy-container": Ingredient(
        FILES, 0.4, "the newest backups are incomplete or another HSM's", losses=_HSM_GONE
    ),
    "second-attempt": Ingredient(
        MEANWHILE,
        0.35,
        "the rebuild is cancelled after the upload",
        losses=_HSM_GONE,
        not_with=("cancel", "standby", "wrong-domain"),
    ),
    "going-back": Ingredient(
        AFTER,
        0.6,
        "the region returns, and the team goes back",
        losses=("region-lost",),
        not_with=("region-returns", "no-kit"),
        replaces=("failback",),
    ),
    "key-created": Ingredient(AFTER, 0.6, "an application creates a key", losses=_HSM_LOST),
    "key-vanished": Ingredient(
        BEFORE,
        0.35,
        "a new key is backed up, vanishes, and is reported",
        losses=_HSM_LOST,
        not_with=_WITHOUT_LAST_CHECK,
    ),
    "intrusion": Ingredient(
        BEFORE,
        0.5,
        "a key is created after an intrusion, whose time the operator states",
        losses=("deleted", "purged"),
        not_with=(*_WITHOUT_LAST_CHECK, "colleague"),
    ),
    "second-incident": Ingredient(
        AFTER, 0.4, "a key is disabled after all tasks were closed", not_with=("no-kit",)
    ),
    "other-folder": Ingredient(
        PEOPLE,
        0.4,
        "the operator works outside the kit's folder",
        not_with=("no-kit", "untidy-folder"),
    ),
    "plan-and-run": Ingredient(
        PEOPLE,
        0.25,
        "the operator chooses the runbook, and begins with plan and run",
        losses=("deleted", "purged", "key-disabled", "access-revoked"),
        not_with=("no-kit", "deputy", "pipeline", "colleague"),
    ),
    "script": Ingredient(
        PEOPLE,
        0.25,
        "a script makes the first plan, and the operator runs it",
        not_with=("no-kit", "deputy", "plan-and-run"),
    ),
}
"""These are drawn after the basics, in this order, and change none of their draws."""
INGREDIENTS = _BASICS | WORLD
_SEEDS_OF_TESTS = (0, 9, 16, 62, 257, 731006)
"""Their stories have only the basics, because tests expect how they end."""
LOSSES = {
    "deleted": "the HSM is deleted",
    "purged": "the HSM is purged",
    "region-lost": "the HSM's region is lost",
    "key-disabled": "a key is disabled",
    "access-revoked": "the consumers' roles on the HSM are removed",
}


def list_ingredients(chapter: str) -> list[str]:
    return [name for name, ingredient in INGREDIENTS.items() if ingredient.chapter == chapter]


MISHAPS = list_ingredients(NIGHT)


@dataclass(frozen=True, slots=True)
class Story:
    """What happens in one incident. `"kill" in story` asks for an ingredient.

    Attributes:
        is_trip: the region returns, and the team fails back as `recover` offers.
        stored_kinds: the kinds of its rough lab, separated by commas; if empty, the seed chooses.
    """

    seed: int
    loss: str
    ingredients: frozenset[str]
    is_rough: bool = False
    is_trip: bool = False
    stored_kinds: str = ""

    def __contains__(self, name: str) -> bool:
        assert name in INGREDIENTS, name
        return name in self.ingredients

    def chance(self, question: str) -> Random:
        """Return the dice for one detail, so that other ingredients don't change it.

        Stored stories roll these, too. So give a new detail a new question, and keep the choices
        of the existing ones.
        """
        return Random(f"{self.seed}/{question}")

    def maybe_rough(self) -> Story:
        """Return the story as its campaign plays it: half of the seeds have a rough lab."""
        return replace(self, is_rough=self.chance("rough").random() < 0.5)

    @property
    def rough_kinds(self) -> tuple[Rough, ...]:
        """In which ways the story's lab is rough."""
        return choose_kinds(self.seed, self.stored_kinds) if self.is_rough else ()

    def describe_lab(self) -> list[str]:
        """Return a line with the kinds of a rough lab; none for the ordinary one."""
        return [f"  rough lab: {', '.join(self.rough_kinds)}"] if self.is_rough else []

    def lines(self) -> list[str]:
        """Tell the story, with the name by which each ingredient is switched off."""

        def tell(chapter: str, otherwise: str) -> str:
            names = (name for name in list_ingredients(chapter) if name in self)
            told = ", ".join(f"{INGREDIENTS[name].text} [{name}]" for name in names)
            return f"{chapter + ':':13}{told or otherwise}"

        return [
            tell(CONSUMERS, "none"),
            tell(AZURE, "one subscription, one region, public"),
            tell(PEOPLE, "shares are carried as files"),
            tell(BEFORE, "nothing changes"),
            tell(FILES, "tidy"),
            f"{'loss:':13}{LOSSES[self.loss]}",
            tell(NOTICED, "at once"),
            tell(NIGHT, "no mishap"),
            tell(MEANWHILE, "nothing"),
            tell(AFTER, "nothing"),
        ]


def story_of(seed: int, without: Collection[str] = ()) -> Story:
    """Return the story of a seed. Any 50 seeds in a row have each loss with each mishap."""
    names = {
        name
        for name, ingredient in _BASICS.items()
        if Random(f"{seed}/{name}").random() < ingredient.chance
    }
    number, loss_index = divmod(seed, len(LOSSES))
    loss = list(LOSSES)[loss_index]
    names.update(MISHAPS[number % (len(MISHAPS) + 1) :][:1])
    names.update([need for name in names for need in INGREDIENTS[name].needs])
    kinds = list_ingredients(CONSUMERS)
    if names.isdisjoint(kinds):
        names.add(Random(f"{seed}/consumer").choice(kinds))
    if seed not in _SEEDS_OF_TESTS:
        names = _draw_world(seed, loss, names)
    return _switch_off(Story(seed, loss, frozenset(names)), without)


def list_trips() -> dict[int, Story]:
    """Return a lost region's whole trip for each kind of HSM, with and without a kit."""
    choices = product(("private", ""), ("second-region", ""), ("", "no-kit"))
    return {
        seed: Story(seed, "region-lost", frozenset({"failover-group", *names} - {""}), is_trip=True)
        for seed, names in enumerate(choices, 1)
    }


def read_stored_stories(without: Collection[str] = ()) -> dict[int, Story]:
    """Return the stories of `stored.toml`, by their seeds."""
    entries = tomllib.loads(Path(__file__).with_name("stored.toml").read_text())
    stories = (
        Story(
            int(seed),
            entry["loss"],
            frozenset(entry["ingredients"]),
            is_rough="rough" in entry,
            stored_kinds=",".join(entry.get("rough", ())),
        )
        for seed, entry in entries.items()
    )
    return {story.seed: _switch_off(story, without) for story in stories}


def _switch_off(story: Story, without: Collection[str]) -> Story:
    """Remove these ingredients, those that need them, and those that another one replaces."""
    names = set(story.ingredients.difference(without))
    names.difference_update([other for name in names for other in INGREDIENTS[name].replaces])
    kept = frozenset(name for name in names if names.issuperset(INGREDIENTS[name].needs))
    return replace(story, ingredients=kept)


def _draw_world(seed: int, loss: str, basics: Collection[str]) -> set[str]:
    """Return the basics, and the ingredients of `WORLD` that are drawn and fit them."""
    names = set(basics)
    for name, ingredient in WORLD.items():
        fits = loss in (ingredient.losses or LOSSES) and names.isdisjoint(ingredient.not_with)
        if fits and Random(f"{seed}/world/{name}").random() < ingredient.chance:
            names.update((name, *ingredient.needs))
    return names
