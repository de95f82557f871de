"""Reads the file that describes an estate: YAML, or JSON as a part of it.

Every refusal names file, line and column of the member that it is about. What a lab cannot
build is refused here, before anything is started.

Rules:
- members are those of `drengine.lab.spec`, besides `scale`, `settings` and `faults`;
- names of an HSM have `--` and of a storage account `-`, which real ones cannot have;
- each instance names a key of the estate; names of one kind differ, in any case.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import MISSING, dataclass, field, fields
from pathlib import Path
from typing import Any, Final

import yaml

from drengine.errors import InputFileError, UsageError
from drengine.lab import faults, governance, spec
from drengine.lab.arm.regions import NOT_EXTENDED_TO
from drengine.lab.arm.resource import NAME
from drengine.lab.azure_regions import NAMED_REGIONS, region_key
from drengine.lab.blob.access import SKUS
from drengine.lab.disasters import KINDS
from drengine.lab.hsm.keystore import CURVES, OCT_SIZES, RSA_SIZES
from drengine.lab.settings import misfit as settings_misfit
from drengine.text import BACKSLASH_HINT, decode_text, json_as_yaml, plain_blanks

MAX_BYTES: Final = 8 * 1024 * 1024
MAX_DEPTH: Final = 12
CUSTODIANS: Final = range(3, 11)
REQUIRED: Final = range(2, 11)
_PLAIN: Final = re.compile(r"[A-Za-z0-9][-A-Za-z0-9]{0,62}")
_ACCOUNT: Final = re.compile(r"(?=.*-)[a-z0-9][a-z0-9-]{1,61}[a-z0-9]")
_SKU: Final = re.compile("|".join(SKUS))
# Azure's rule for databases of a managed instance: any script, quotes and emoji, too
_DATABASE: Final = re.compile(r"(?!.*[. ]$)[^<>*%&:\\/?\x00-\x1f\x7f]{1,128}")
_HINT: Final = "'drengine explain lab' lists what an estate file may say."
_BUILT_IN: Final = Path(__file__).with_name("estates")
_ANY: Final = re.compile(r".+")
_CONSUMERS: Final = ("disk_encryption_sets", "storage_accounts")
_SIZES: Final = {"RSA-HSM": RSA_SIZES, "oct-HSM": OCT_SIZES}
# libyaml is a hundred times faster, where it is there
_Loader: Final = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

Where = tuple[str | int, ...]


@dataclass(frozen=True, slots=True)
class EstateFile:
    """What a file asks for."""

    spec: spec.EstateSpec
    settings: Mapping[str, Any]
    faults: tuple[Mapping[str, Any], ...]


class _Wrong(Exception):
    """Something in the document is wrong."""

    def __init__(self, where: Where, text: str) -> None:
        super().__init__(text)
        self.where = where
        self.text = text


@dataclass(slots=True)
class _Tree:
    """A document, and the position of each part."""

    value: Any
    places: dict[Where, tuple[int, int]] = field(default_factory=dict)


def find(name: str) -> Path:
    """Return the file that `--estate` means: the file of that name, else a built-in estate.

    Raises:
        UsageError: there is neither.
    """
    built_in = {file.stem: file for file in sorted(_BUILT_IN.glob("*.yaml"))}
    if Path(name).exists() and not Path(name).is_dir():
        return Path(name)
    if name in built_in:
        return built_in[name]
    near = "".join(f"; did you mean {one}?" for one in difflib.get_close_matches(name, built_in, 1))
    raise UsageError(
        f"--estate: '{name}' is neither a file nor a built-in estate{near}",
        hint=f"The built-in estates are: {', '.join(built_in)}.",
    )


def read(file: Path) -> EstateFile:
    """Return what an estate file asks for; refuse one from which no lab can be built."""
    tree = _load(file)
    try:
        return _checked(tree.value)
    except _Wrong as wrong:
        line, column = _place(tree, wrong.where)
        shown = "".join(f"[{one}]" if isinstance(one, int) else f".{one}" for one in wrong.where)
        path = f"{shown.removeprefix('.')}: " if shown else ""
        raise InputFileError(
            f"reading the estate file {file}:{line}:{column}: {path}{wrong.text}", hint=_HINT
        ) from None


def _place(tree: _Tree, where: Where) -> tuple[int, int]:
    """Return the position of a part, or of the nearest part around it."""
    for end in range(len(where), -1, -1):
        found = tree.places.get(where[:end])
        if found is not None:
            return found
    return 1, 1


def _load(file: Path) -> _Tree:
    try:
        with file.open("rb") as stream:
            raw = stream.read(MAX_BYTES + 1)
        if len(raw) > MAX_BYTES:
            raise InputFileError(
                f"reading the estate file {file}: it has more than 8 MiB.", hint=_HINT
            )
        text = json_as_yaml(plain_blanks(decode_text(raw)))
        _survey(text)
        node = yaml.compose(text, Loader=_Loader)
        tree = _Tree(None)
        if node is not None:
            _note(tree, node, ())
            tree.value = yaml.load(text, Loader=_Loader)  # noqa: S506 - a safe loader
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        at = f":{mark.line + 1}:{mark.column + 1}" if mark else ""
        hint = BACKSLASH_HINT if re.search("escape|hexa?decimal", error.problem or "") else _HINT
        raise InputFileError(
            f"reading the estate file {file}{at}: {error.problem or error.context}.", hint=hint
        ) from None
    except (OSError, ValueError, yaml.YAMLError, RecursionError) as error:
        raise InputFileError(f"reading the estate file {file}: {error}.", hint=_HINT) from None
    return tree


def _survey(text: str) -> None:
    """Refuse what must not be composed: the composer recurses, and aliases multiply."""
    depth = 0
    for event in yaml.parse(text, Loader=_Loader):
        depth += isinstance(event, yaml.CollectionStartEvent)
        depth -= isinstance(event, yaml.CollectionEndEvent)
        line = event.start_mark.line + 1 if event.start_mark else 0
        if depth > MAX_DEPTH:
            raise ValueError(f"line {line} is nested more than {MAX_DEPTH} deep")
        if isinstance(event, yaml.AliasEvent):
            raise ValueError(f"line {line} has an alias, which an estate file does not take")


def _note(tree: _Tree, node: yaml.Node, where: Where) -> None:
    """Note the position of a node and of everything in it."""
    tree.places.setdefault(where, (node.start_mark.line + 1, node.start_mark.column + 1))
    if isinstance(node, yaml.MappingNode):
        for name, part in node.value:
            at = (*where, str(name.value))
            if at in tree.places:
                line = name.start_mark.line + 1
                raise ValueError(f"the member {name.value!r} is repeated in line {line}")
            tree.places[at] = (name.start_mark.line + 1, name.start_mark.column + 1)
            _note(tree, part, at)
    elif isinstance(node, yaml.SequenceNode):
        for number, part in enumerate(node.value):
            _note(tree, part, (*where, number))


def _checked(document: Any) -> EstateFile:
    members = {one.name for one in fields(spec.EstateSpec)}
    found = _object(document, (), members | {"scale", "settings", "faults"})
    settings = _object(found.pop("settings", {}), ("settings",), None)
    for name, value in settings.items():
        _refuse(("settings", name), settings_misfit(name, value))
    rules = tuple(_fault(one, at) for one, at in _items(found.pop("faults", []), ("faults",)))
    _whole(found.get("hsms", 1), ("hsms",), 1, spec.MOST_HSMS)
    if "scale" in found:
        _check_scale(found)
    else:
        _check_parts(found)
    _check_names(found)
    _check_subscriptions(found.get("subscriptions", []))
    _check_dns_zone_accounts(found.get("dns_zone_accounts", []))
    _check_governance(found)
    try:
        estate = spec.from_document(found)
    except (TypeError, ValueError) as error:
        raise _Wrong(("scale",) if "scale" in found else (), f"{error}.") from None
    _check_whole(estate)
    for where, text in governance.mistakes(estate):
        _refuse(where, text)
    return EstateFile(estate, settings, rules)


def _refuse(where: Where, text: str) -> None:
    if text:
        raise _Wrong(where, text)


def _object(value: Any, where: Where, members: Iterable[str] | None) -> dict[str, Any]:
    """Return an object whose members are known; any member where `members` is None."""
    if not isinstance(value, dict):
        raise _Wrong(where, f"expected an object, found {value!r}.")
    for name in value:
        if members is not None and name not in members:
            near = difflib.get_close_matches(str(name), list(members), 1)
            advice = f"did you mean {near[0]}?" if near else f"there are {', '.join(members)}."
            raise _Wrong((*where, str(name)), f"there is no such member; {advice}")
    return dict(value)


def _items(value: Any, where: Where) -> list[tuple[Any, Where]]:
    if not isinstance(value, list):
        raise _Wrong(where, f"expected a list, found {value!r}.")
    return [(one, (*where, number)) for number, one in enumerate(value)]


def _fault(value: Any, where: Where) -> Mapping[str, Any]:
    rule = _object(value, where, None)
    if rule.get("name") in KINDS:
        return _object(value, where, ("name", "target"))
    try:
        faults.rule_from(rule)
    except (TypeError, ValueError) as error:
        raise _Wrong(where, f"{error}.") from None
    return rule


def _whole(value: Any, where: Where, least: int, most: int) -> None:
    if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= most:
        raise _Wrong(where, f"expected a number from {least} to {most}, found {value!r}.")


def _text(value: Any, where: Where, form: re.Pattern[str] = _PLAIN, what: str = "") -> None:
    if not isinstance(value, str) or not form.fullmatch(value):
        form_text = what or "letters, digits and hyphens"
        raise _Wrong(where, f"expected {form_text}, found {value!r}.")


def _check_scale(found: dict[str, Any]) -> None:
    sizes = {
        "keys": (1, spec.MOST_KEYS),
        "instances": (1, spec.MOST_INSTANCES),
        "databases": (1, spec.MOST_DATABASES),
        "versions": (1, spec.MOST_VERSIONS),
        **dict.fromkeys((*_CONSUMERS, "sql_servers"), (0, spec.MOST_CONSUMERS)),
    }
    for name, value in _object(found["scale"], ("scale",), sizes).items():
        _whole(value, ("scale", name), *sizes[name])
    for name in ("keys", "groups", "standalone", "sql_servers", *_CONSUMERS):
        if name in found:
            raise _Wrong((name,), "an estate of a scale has no parts of its own.")


def _check_parts(found: dict[str, Any]) -> None:
    for one, at in _items(found.get("keys", []), ("keys",)):
        _check_key(one, at)
    for one, at in _items(found.get("vaults", []), ("vaults",)):
        vault = _named(one, at, spec.VaultSpec)
        _text(vault["name"], (*at, "name"), NAME, "3 to 24 letters, digits and hyphens")
        _text(vault["location"], (*at, "location"))
        _flag(vault.get("purge_protection", True), (*at, "purge_protection"))
        for key, key_at in _items(vault.get("keys", []), (*at, "keys")):
            _check_key(key, key_at)
    for part in ("standalone", "sql_servers"):
        for one, at in _items(found.get(part, []), (part,)):
            _check_instance(one, at, can_stop=part == "standalone")
    for part in _CONSUMERS:
        for one, at in _items(found.get(part, []), (part,)):
            _check_consumer(one, at, is_account=part == "storage_accounts")
    for one, at in _items(found.get("groups", []), ("groups",)):
        _check_group(one, at)


def _check_group(one: Any, at: Where) -> None:
    group = _named(one, at, spec.GroupSpec)
    for name in ("name", "secondary_name", "secondary_location"):
        _text(group[name], (*at, name))
    if group.get("secondary_resource_group", "") != "":
        _text(group["secondary_resource_group"], (*at, "secondary_resource_group"))
    _check_instance(group["primary"], (*at, "primary"))


def _check_subscriptions(value: Any) -> None:
    items = _items(value, ("subscriptions",))
    if len(items) > spec.MOST_SUBSCRIPTIONS:
        raise _Wrong(("subscriptions",), f"a lab takes {spec.MOST_SUBSCRIPTIONS} at most.")
    for one, at in items:
        subscription = _named(one, at, spec.SubscriptionSpec)
        _text(subscription["name"], (*at, "name"))
        _flag(subscription.get("readable", True), (*at, "readable"))
        if subscription.get("kind", "") not in ("", *spec.SUBSCRIPTION_KINDS):
            kinds = ", ".join(spec.SUBSCRIPTION_KINDS)
            raise _Wrong((*at, "kind"), f"expected one of {kinds}; found {subscription['kind']!r}.")
        if subscription["name"].lower() == spec.MAIN:
            raise _Wrong((*at, "name"), f"{spec.MAIN!r} is the subscription of the source HSM.")


def _check_dns_zone_accounts(value: Any) -> None:
    for account, at in _items(value, ("dns_zone_accounts",)):
        _check_consumer(account, at, is_account=True, kind=spec.DnsZoneAccountSpec)


def _check_governance(found: dict[str, Any]) -> None:
    if found.get("log_workspace", "") != "":
        _text(found["log_workspace"], ("log_workspace",))
    for name, value in _object(found.get("tags", {}), ("tags",), None).items():
        for text in (name, value):
            _text(text, ("tags", str(name)), _ANY, "text")
    for one, at in _items(found.get("entra_groups", []), ("entra_groups",)):
        group = _named(one, at, spec.EntraGroupSpec)
        for text, where in [
            (group["name"], (*at, "name")),
            *_items(group["members"], (*at, "members")),
        ]:
            _text(text, where)
    for part, kind in (("roles", spec.RoleSpec), ("locks", spec.LockSpec)):
        for one, at in _items(found.get(part, []), (part,)):
            for name, text in _named(one, at, kind).items():
                _text(text, (*at, name), _ANY, "text")


def _check_placement(estate: spec.EstateSpec) -> None:
    """Check that everything is in a subscription that the estate has."""
    known = _different("subscriptions", [one.name for one in estate.subscriptions])
    known |= {spec.MAIN, spec.STANDBY}
    named: list[tuple[Where, Any]] = [
        ((name,), getattr(estate, name))
        for name in ("storage_subscription", "standby_subscription")
    ]
    if estate.connectivity_subscription != "":
        named.append((("connectivity_subscription",), estate.connectivity_subscription))
    if estate.dns_subscription != "":
        if estate.connectivity_subscription == "":
            raise _Wrong(("dns_subscription",), "this needs a 'connectivity_subscription'.")
        named.append((("dns_subscription",), estate.dns_subscription))
    for part in ("standalone", "sql_servers", "dns_zone_accounts", *_CONSUMERS):
        found = enumerate(getattr(estate, part))
        named += [((part, n, "subscription"), one.subscription) for n, one in found]
    for n, group in enumerate(estate.groups):
        named.append((("groups", n, "primary", "subscription"), group.primary.subscription))
        named.append((("groups", n, "secondary_subscription"), group.secondary_subscription))
    for where, name in named:
        if not isinstance(name, str) or name.lower() not in known:
            text = f"the estate has no subscription {name!r}; add it to 'subscriptions'."
            raise _Wrong(where, text)


def _named(value: Any, where: Where, kind: Any) -> dict[str, Any]:
    """Return an object that has all members that a part of this kind needs."""
    found = _object(value, where, [one.name for one in fields(kind)])
    for one in fields(kind):
        if one.default is MISSING and one.name not in found:
            raise _Wrong(where, f"the member {one.name!r} is missing.")
    return found


def _check_key(value: Any, where: Where) -> None:
    key = _named(value, where, spec.KeySpec)
    _text(key["name"], (*where, "name"))
    kty = key.get("kty", "RSA-HSM")
    if kty not in {"RSA-HSM", "EC-HSM", "oct-HSM"}:
        raise _Wrong((*where, "kty"), f"expected RSA-HSM, EC-HSM or oct-HSM, found {kty!r}.")
    sizes = _SIZES.get(kty)
    if sizes is not None and key.get("size", 2048) not in sizes:
        shown = ", ".join(map(str, sizes))
        raise _Wrong((*where, "size"), f"expected one of {shown} for {kty}.")
    if kty == "EC-HSM" and key.get("crv") not in CURVES:
        raise _Wrong((*where, "crv"), f"expected one of {', '.join(CURVES)} for EC-HSM.")
    _whole(key.get("versions", 1), (*where, "versions"), 1, spec.MOST_VERSIONS)


def _check_instance(value: Any, where: Where, *, can_stop: bool = False) -> None:
    instance = _named(value, where, spec.InstanceSpec)
    for name in ("name", "location"):
        _text(instance[name], (*where, name))
    if instance["key"] != "":
        _text(instance["key"], (*where, "key"))
    _flag(instance.get("stopped", False), (*where, "stopped"))
    if instance.get("stopped") and not can_stop:
        raise _Wrong((*where, "stopped"), "only an instance under standalone can be stopped.")
    names = set()
    for name, at in _items(instance["databases"], (*where, "databases")):
        _text(name, at, _DATABASE, "the name of a database")
        if name.lower() in names:
            raise _Wrong(at, f"there is a database {name!r} already.")
        names.add(name.lower())


def _check_consumer(
    value: Any, where: Where, *, is_account: bool, kind: type = spec.ConsumerSpec
) -> None:
    for name, text in _named(value, where, kind).items():
        if name == "name" and is_account:
            _account_name(text, (*where, name))
        elif name != "resource_group" or text != "":
            _text(text, (*where, name))


def _check_names(found: dict[str, Any]) -> None:
    checks: Mapping[str, Callable[[Any, Where], None]] = {
        "source_hsm": _hsm_name,
        "storage_account": _account_name,
        "second_storage_account": lambda value, at: (
            None if value == "" else _account_name(value, at)
        ),
        "storage_sku": lambda value, at: _text(value, at, _SKU, " or ".join(SKUS)),
        "private_storage": _flag,
        "custodians": lambda value, at: _whole(value, at, CUSTODIANS[0], CUSTODIANS[-1]),
        "required": lambda value, at: _whole(value, at, REQUIRED[0], REQUIRED[-1]),
        "distinct_materials": lambda value, at: _whole(value, at, 0, spec.MOST_KEYS),
        "purge_protection": _flag,
    }
    plain = ("resource_group", "location", "container", "identity")
    for name, value in found.items():
        if name in checks:
            checks[name](value, (name,))
        elif name in plain:
            _text(value, (name,))


def _account_name(value: Any, where: Where) -> None:
    _text(value, where, _ACCOUNT, "3 to 63 small letters and digits with a hyphen among them")


def _flag(value: Any, where: Where) -> None:
    if not isinstance(value, bool):
        raise _Wrong(where, f"expected true or false, found {value!r}.")


def _hsm_name(value: Any, where: Where) -> None:
    _text(value, where, NAME, "3 to 24 letters, digits and hyphens")
    if "--" not in value:
        raise _Wrong(where, f"expected a name with '--', which real HSMs cannot have: {value!r}.")


def _check_whole(estate: spec.EstateSpec) -> None:
    """Check what no part can say alone."""
    if estate.required > estate.custodians:
        raise _Wrong(("required",), f"more than the {estate.custodians} custodians there are.")
    keys = _different("keys", [one.name for one in estate.keys])
    if len(keys) > spec.MOST_KEYS:
        raise _Wrong(("keys",), f"an HSM holds {spec.MOST_KEYS} keys at most.")
    vaults = _different("vaults", [one.name for one in estate.vaults])
    for number, vault in enumerate(estate.vaults):
        if vault.copy_of and vault.copy_of.lower() not in vaults:
            at = ("vaults", number, "copy_of")
            raise _Wrong(at, f"the estate has no vault {vault.copy_of!r}.")
    _check_second_region(estate)
    _check_consumers(estate, keys)
    _check_placement(estate)
    instances: list[tuple[Where, spec.InstanceSpec]] = [
        (("groups", n, "primary"), one.primary) for n, one in enumerate(estate.groups)
    ]
    instances += [(("standalone", n), one) for n, one in enumerate(estate.standalone)]
    count = len(instances) + len(estate.groups)
    if count > spec.MOST_INSTANCES:
        raise _Wrong((), f"a lab takes {spec.MOST_INSTANCES} instances at most, not {count}.")
    count = sum(len(one.databases) for _, one in instances)
    if count > spec.MOST_DATABASES:
        raise _Wrong((), f"a lab takes {spec.MOST_DATABASES} databases at most, not {count}.")
    instances += [(("sql_servers", n), one) for n, one in enumerate(estate.sql_servers)]
    _different("entra_groups", [one.name for one in estate.entra_groups])
    _different("groups", [one.name for one in estate.groups])
    _different("groups", [one.secondary_name for one in estate.groups], "secondary_name")
    _different("sql_servers", [one.name for one in estate.sql_servers])
    seen = {f"{one.secondary_subscription}/{one.secondary_name}".lower() for one in estate.groups}
    for where, one in instances:
        place = f"{one.subscription}/{one.name}".lower()
        if place in seen:
            raise _Wrong((*where, "name"), f"there is an instance {one.name!r} already.")
        seen.add(place)
        held = {
            key.name.lower()
            for vault in estate.vaults
            if vault.name.lower() == one.vault.lower()
            for key in vault.keys
        }
        if one.key and one.key.lower() not in (held if one.vault else keys):
            place = f"vault {one.vault!r}" if one.vault else "estate"
            raise _Wrong((*where, "key"), f"the {place} has no key {one.key!r}.")


def _check_second_region(estate: spec.EstateSpec) -> None:
    if estate.second_region == "":
        return
    where = ("second_region",)
    _text(estate.second_region, where)
    region = region_key(estate.second_region)
    if region == region_key(estate.location):
        raise _Wrong(where, f"{region} is the HSM's own region.")
    if region not in NAMED_REGIONS or region in NOT_EXTENDED_TO:
        raise _Wrong(where, f"a Managed HSM can't be extended to {region}.")


def _check_consumers(estate: spec.EstateSpec, keys: set[str]) -> None:
    accounts = [estate.storage_account, estate.second_storage_account]
    accounts += [account.name for account in estate.storage_accounts]
    for number, account in enumerate(estate.dns_zone_accounts):
        if account.name in accounts:
            at = ("dns_zone_accounts", number, "name")
            raise _Wrong(at, f"there is a storage account {account.name!r} already.")
        accounts.append(account.name)
    for part in _CONSUMERS:
        found: tuple[spec.ConsumerSpec, ...] = getattr(estate, part)
        names = _different(part, [one.name for one in found])
        for taken in (estate.storage_account, estate.second_storage_account):
            if part == "storage_accounts" and taken in names:
                raise _Wrong((part,), f"{taken!r} has the backups.")
        for number, one in enumerate(found):
            if one.key.lower() not in keys:
                raise _Wrong((part, number, "key"), f"the estate has no key {one.key!r}.")


def _different(part: str, names: list[str], member: str = "name") -> set[str]:
    seen: set[str] = set()
    for number, name in enumerate(names):
        if name.lower() in seen:
            raise _Wrong((part, number, member), f"the name {name!r} is repeated.")
        seen.add(name.lower())
    return seen
