r"""Azure Resource Graph, for three queries. First: which resources have a text in their properties?

    resources
    | where type !startswith 'microsoft.keyvault/'
    | extend p = tostring(properties)
    | where p contains 'HOST'
    | extend keyUri = extract(@'(?i)https://HOST[^"\s]*', 0, p)
    | project id, type, location, subscriptionId, keyUri
    | order by id asc

Second: which HSMs are there, or have a tag?

    resources
    | where type == 'microsoft.keyvault/managedhsms'
    | where isnotempty(tags['TAG'])
    | project id, subscriptionId
    | order by id asc

The third finds storage accounts, managed instances or their databases, private DNS zones or private
endpoints, by `where type == 'TYPE'` and, optionally, `where name == 'NAME'` or
`where tostring(properties) contains 'TEXT'`.

The client chooses the host, the tag and the columns after `project`; other queries are refused.
The text search covers only resources that can name keys. Resources that the caller can't read
are left out silently, and everything is shown as it was `graph_lag` ago.
"""

import base64
import binascii
import json
import re
from collections.abc import Iterator
from typing import Any, Final

from drengine.lab import service_documents
from drengine.lab.arm import network_api, rights, scope, vaults
from drengine.lab.arm import resource as hsms
from drengine.lab.consumers import accounts, disk_sets
from drengine.lab.hsm.network import RESOURCE
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import LabCall, arm_routes, type_of
from drengine.lab.sql import arm_documents
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx

MAX_ROWS: Final = 1000
_TEXT_SEARCH_QUERY: Final = re.compile(
    r"resources\s*\|\s*where type !startswith 'microsoft\.keyvault/'"
    r"\s*\|\s*extend p ?= ?tostring\(properties\)\s*\|\s*where p contains '(?P<host>[^']+)'"
    r"(?P<only_keys>\s*\|\s*where p contains '/keys/' or p contains 'keyname')?"
    r"""\s*\|\s*extend keyUri ?= ?extract\(@'[^']*', ?0, ?p\)"""
    r"\s*\|\s*project (?P<columns>[\w, \n]+?)\s*\|\s*order by id asc\s*",
    re.IGNORECASE,
)


_HSM_QUERY: Final = re.compile(
    r"resources\s*\|\s*where type == 'microsoft\.keyvault/managedhsms'\s*"
    r"(?:\|\s*where isnotempty\(tags\['(?P<tag>[^']+)'\]\)\s*)?"
    r"\|\s*project (?P<columns>[\w, \n]+?)\s*\|\s*order by id asc\s*",
    re.IGNORECASE,
)


_TYPE_QUERY: Final = re.compile(
    r"resources\s*\|\s*where type =[=~] '(?P<type>microsoft\.storage/storageaccounts"
    r"|microsoft\.sql/managedinstances(?:/databases)?"
    r"|microsoft\.keyvault/vaults|microsoft\.network/private(?:dnszones|endpoints))'\s*"
    r"(?:\|\s*where name (?P<operator>=[=~]) '(?P<name>[^']+)'\s*)?"
    r"(?:\|\s*where tostring\(properties\) contains '(?P<text>[^']+)'\s*)?"
    r"\|\s*project (?P<columns>[\w, \n]+?)\s*\|\s*order by id asc\s*",
    re.IGNORECASE,
)


def _consumer_resources(tx: Tx) -> Iterator[dict[str, Any]]:
    """Yield the bodies of all resources that can name a key."""
    yield from disk_sets.all_sets(tx)
    yield from accounts.all_accounts(tx)
    yield from service_documents.all_services(tx)
    for kind in (sql.INSTANCES, sql.SERVERS):
        for key, doc in tx.find(kind):
            yield arm_documents.instance_body(tx, key, doc)


def _resources_of_type(tx: Tx, kind: str) -> list[dict[str, Any]]:
    if kind.startswith("microsoft.storage/"):
        return list(accounts.all_accounts(tx))
    if kind == "microsoft.sql/managedinstances":
        return [arm_documents.instance_body(tx, key, doc) for key, doc in tx.find(sql.INSTANCES)]
    if kind.startswith("microsoft.sql/"):
        return [
            arm_documents.database_body(instance, database)
            for key, instance in tx.find(sql.INSTANCES)
            for _, database in sql.databases(tx, key)
        ]
    if kind.startswith("microsoft.keyvault/"):
        return vaults.all_vaults(tx, "")
    resources = [stored for _, stored in tx.find(RESOURCE) if stored["type"].lower() == kind]
    return [network_api.render(tx, resource) for resource in resources]


def _select_rows(tx: Tx, query: str) -> tuple[list[dict[str, Any]], list[str]]:
    """Return the rows of the whole tenant that a query matches, and the names of its columns.

    Raise a 400 if the query is none of the three that the lab supports.
    """
    if match := _HSM_QUERY.fullmatch(query):
        rows = [_graph_row(hsm["resource"]) for _, hsm in tx.find(hsms.HSM)]
        if match["tag"]:
            rows = [row for row in rows if (row["tags"] or {}).get(match["tag"])]
    elif match := _TYPE_QUERY.fullmatch(query):
        rows = [_graph_row(resource) for resource in _resources_of_type(tx, match["type"].lower())]
        if match["name"]:
            normalize = str.lower if match["operator"] == "=~" else str
            rows = [row for row in rows if normalize(row["name"]) == normalize(match["name"])]
        if text := match["text"]:
            rows = [row for row in rows if text.lower() in json.dumps(row["properties"]).lower()]
    elif match := _TEXT_SEARCH_QUERY.fullmatch(query):
        rows = [
            _add_search_columns(_graph_row(resource), match["host"])
            for resource in _consumer_resources(tx)
        ]
        rows = [row for row in rows if row["keyUri"] is not None]
        if match["only_keys"]:
            rows = [row for row in rows if re.search("(?i)/keys/|keyname", row["p"])]
    else:
        raise _bad_request("The lab answers three queries only; see 'drengine explain lab'.")
    return rows, [name.strip() for name in match["columns"].split(",")]


def _run_query(call: LabCall) -> Response:
    """Handle a Resource Graph query: one page of the matching rows that the caller may read.

    The rows show the resources as they were `graph_lag` ago. An unsupported query, an unknown
    column or invalid paging is a 400. It is a 403 if the request names subscriptions and the caller
    can see none of them.
    """
    body = call.request.json_object()
    query = str(body.get("query") or "").strip()
    call.lab.reached.add("graph_lag")
    with call.tx.in_the_past():
        rows, columns = _select_rows(call.tx, query)
    readable_subscriptions = {
        subscription["id"].lower() for subscription in scope.visible_subscriptions(call)
    }
    if body.get("subscriptions"):
        readable_subscriptions &= {
            str(subscription_id).lower() for subscription_id in body["subscriptions"]
        }
        if not readable_subscriptions:
            raise LabFault(403, "AccessDenied", "Access is denied to the requested resource.")
    permissions = rights.permissions_of(call)
    visible_rows = [
        row
        for row in rows
        if permissions.allows(f"{row['type']}/read", row["id"])
        and row["subscriptionId"].lower() in readable_subscriptions
    ]
    visible_rows.sort(key=lambda row: row["id"].lower())
    unknown_columns = [name for name in columns if visible_rows and name not in visible_rows[0]]
    if unknown_columns:
        raise _bad_request(f"Failed to resolve scalar expression named '{unknown_columns[0]}'.")
    start, page_size = _parse_paging(body.get("options") or {})
    page = [
        {name: row[name] for name in columns} for row in visible_rows[start : start + page_size]
    ]
    response_body: dict[str, Any] = {
        "totalRecords": len(visible_rows),
        "count": len(page),
        "data": page,
        "facets": [],
        "resultTruncated": "false",
    }
    if start + page_size < len(visible_rows):
        response_body["$skipToken"] = skip_token(start + page_size)
    return json_response(200, response_body)


def _graph_row(resource: dict[str, Any]) -> dict[str, Any]:
    """Return a resource with the columns of the graph."""
    _, _, subscription, _, group, *_ = resource["id"].split("/")
    return {
        **dict.fromkeys(("kind", "sku", "identity", "tags")),
        **resource,
        "type": type_of(resource["id"]).lower(),
        "resourceGroup": group.lower(),
        "subscriptionId": subscription,
    }


def _add_search_columns(row: dict[str, Any], host: str) -> dict[str, Any]:
    """Return a row with its properties as JSON text (`p`) and the first URL of `host` (`keyUri`).

    `keyUri` is None if the properties don't contain `host`, and empty if they contain it, but not
    in an https URL.
    """
    text = json.dumps(row["properties"], separators=(",", ":"))
    match = re.search(rf'https://{re.escape(host)}[^"\s]*', text, re.IGNORECASE)
    if host.lower() not in text.lower():
        uri = None
    elif match:
        uri = match[0]
    else:
        uri = ""
    return {**row, "p": text, "keyUri": uri}


def skip_token(row: int) -> str:
    """Return the token of the page that begins with this row."""
    return base64.b64encode(f"row {row}".encode()).decode()


def _parse_paging(options: dict[str, Any]) -> tuple[int, int]:
    """Return the index of the requested page's first row, and the page size.

    Raise a 400 if `$top` or `$skipToken` is invalid.
    """
    page_size = options.get("$top") or MAX_ROWS
    token = options.get("$skipToken")
    if not isinstance(page_size, int) or not 1 <= page_size <= MAX_ROWS:
        raise _bad_request(f"$top must be a number from 1 to {MAX_ROWS}.")
    if not token:
        return 0, page_size
    try:
        return int(base64.b64decode(str(token), validate=True).removeprefix(b"row ")), page_size
    except binascii.Error, ValueError:
        raise _bad_request("The $skipToken is not valid.") from None


def _bad_request(text: str) -> LabFault:
    return LabFault(400, "BadRequest", text)


ROUTES: Final = arm_routes(("POST", r"/providers/Microsoft\.ResourceGraph/resources", _run_query))
