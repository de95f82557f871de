"""Add entries to a list that are valid JSON, but lack what a tidy resource has."""

from typing import Any

from campaigns.failed_reads.reads import Request

Entry = dict[str, Any]

NAME = "odd"
"""Begins the name of each added entry."""

_LEFT_OUT = {"managedhsms": "hsmUri", "instancefailovergroups": "managedInstancePairs"}
_IDENTIFYING = ("id", "name", "type", "subscriptionId")


def make_odd_entries(request: Request, example: Entry, subscription: str) -> list[Entry]:
    """Return entries of another team for a list.

    Parameters:
        example: an entry of such a list, from any subscription; empty if none was seen.
        subscription: where the entries are, if the request doesn't say.
    """
    bare = _identify(request, example, subscription, "bare")
    members = {name: value for name, value in example.items() if name not in _IDENTIFYING}
    entries = [
        bare,
        {**dict.fromkeys(members), **_identify(request, example, subscription, "null")},
        {**_with_null_members(members), **_identify(request, example, subscription, "inner")},
    ]
    if left_out := _LEFT_OUT.get(request.path.rpartition("/")[2].lower()):
        properties = dict(example.get("properties", {}))
        properties.pop(left_out, None)
        identity = _identify(request, example, subscription, "partial")
        entries.append({**members, "tags": {}, "properties": properties, **identity})
    return entries


def _identify(request: Request, example: Entry, subscription: str, shape: str) -> Entry:
    name = f"{NAME}--{shape}"
    group = f"/subscriptions/{request.subscription or subscription}/resourceGroups/{NAME}"
    if request.listed_types:
        resource_type = example.get("type") or request.listed_types[0]
        return {
            "id": f"{group}/providers/{resource_type}/{name}",
            "name": name,
            "type": resource_type,
        }
    return {"id": f"{request.path}/{name}", "name": name}


def _with_null_members(members: Entry) -> Entry:
    return {
        name: dict.fromkeys(value) if isinstance(value, dict) and name != "tags" else value
        for name, value in members.items()
    }
