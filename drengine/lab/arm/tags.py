"""Resource Manager's tags API, which `az tag update` calls. The lab only merges."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call

TAGS_PATH: Final = r"/providers/Microsoft\.Resources/tags/default"


def merge_requested_tags(call: Call, present: Mapping[str, str] | None) -> dict[str, str]:
    """Return a resource's tags merged with those of a request, as from `az tag update`.

    Any operation other than a merge is a 400.
    """
    body = call.request.json_object()
    if str(body.get("operation")).lower() != "merge":
        raise LabFault(400, "InvalidParameterValue", "The lab only merges tags.")
    return {**(present or {}), **((body.get("properties") or {}).get("tags") or {})}


def respond_with_tags(call: Call, tags: Mapping[str, str]) -> Response:
    """Return the response that shows all tags of a resource."""
    resource = {"id": call.request.path, "name": "default", "type": "Microsoft.Resources/tags"}
    return json_response(200, {**resource, "properties": {"tags": tags}})
