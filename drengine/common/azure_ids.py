"""Build, parse and compare the ids and names of Azure's resources and regions."""

import re
from collections.abc import Iterable
from itertools import pairwise

GUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.ASCII | re.IGNORECASE)
HSM_NAME = re.compile(r"(?=.{3,24}\Z)[A-Za-z](?:-?[A-Za-z0-9])+")
"""3 to 24 letters, digits and single hyphens; starts with a letter, doesn't end with a hyphen."""

LAB_HSM_NAME = re.compile(r"[A-Za-z][A-Za-z0-9-]{1,22}[A-Za-z0-9]")
"""The lab also accepts names with two hyphens in a row, which cannot exist in Azure."""


def principal_id(text: str) -> str:
    """Return a principal's id in lower case and with hyphens, which some responses omit."""
    groups = re.fullmatch(r"(\w{8})(\w{4})(\w{4})(\w{4})(\w{12})", text)
    return ("-".join(groups.groups()) if groups else text).lower()


def is_same_id(first: str, second: str) -> bool:
    """Whether two Azure ids are equal, ignoring case: GUIDs come in either case."""
    return first.lower() == second.lower()


def unless_zeros(guid: object) -> str:
    """Return a GUID as text; empty if it is absent or all zeros, which Azure writes for "none"."""
    text = str(guid or "")
    return text if text.strip("0-") else ""


def is_among(resource_id: object, names: Iterable[object] | None) -> bool:
    """Return whether `names` has a resource's name or id, in any letter case."""
    named = {str(name).strip().lower() for name in names or ()}
    lower_id = str(resource_id).lower()
    return lower_id in named or lower_id.rpartition("/")[2] in named


def comparable_uri(uri: str) -> str:
    """Return a key's URI in one spelling, for comparisons: Azure may add `:443` or a slash."""
    return uri.lower().replace(":443/", "/", 1).rstrip("/")


def is_same_uri(first: str, second: str) -> bool:
    """Whether two URIs name the same key, in any spelling."""
    return comparable_uri(first) == comparable_uri(second)


def name_for_hsm(name: str, old_hsm: str, new_hsm: str, *, longest: int) -> str:
    """Return a resource's name with the new HSM's name in place of the old one's.

    Terraform and Bicep modules derive names in this way, and replace a resource that has another
    name. The name is unchanged if it doesn't contain the old HSM's name, or would get too long.
    """
    if not old_hsm or old_hsm.lower() == new_hsm.lower():
        return name
    renamed = re.sub(re.escape(old_hsm), lambda _: new_hsm, name, count=1, flags=re.IGNORECASE)
    return renamed if len(renamed) <= longest else name


def part_of_id(resource_id: str, kind: str) -> str:
    """Return the segment after `kind` in a resource id; empty if there is none."""
    parts = resource_id.strip("/").split("/")
    for segment, following in pairwise(parts):
        if segment.lower() == kind.lower():
            return following
    return ""


def group_id(subscription: str, group: str) -> str:
    """Return the id of a resource group.

    Parameters:
        group: a name in `subscription`, or the full id of a group in another subscription.
    """
    if group.startswith("/"):
        return group.rstrip("/")
    return f"/subscriptions/{subscription}/resourceGroups/{group}"


def group_of(resource_id: str) -> str:
    """Return the id of the resource group that a resource is in."""
    return "/".join(resource_id.split("/")[:5])


def subscription_of(resource_id: str) -> str:
    """Return the id of the subscription that a resource is in: `/subscriptions/GUID`."""
    return "/".join(resource_id.split("/")[:3])


def region_key(name: str) -> str:
    """Return a region the way request paths name it: `West Europe` is `westeurope`."""
    return "".join(name.split()).lower()
