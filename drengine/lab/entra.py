"""The lab's directory service: discovery documents, and tokens for its principals."""

import hashlib
import hmac
import re
import time
import uuid
from collections.abc import Collection
from typing import Final
from urllib.parse import parse_qsl

from drengine.lab.http_messages import LabFault, Request, Response, json_response
from drengine.lab.service import LabCall, Route
from drengine.lab.store import Tx
from drengine.lab.tokens import mint_token

LOGIN_HOST: Final = "login.microsoftonline.com"
APP_KIND: Final = "entra.app"
GROUP_KIND: Final = "entra.group"
_DELETED_KIND: Final = "entra.deleted"


def register_app(tx: Tx, app_id: str, object_id: str, secret: str) -> None:
    """Register a service principal; only the hash of its secret is stored."""
    tx.put(APP_KIND, app_id.lower(), {"object_id": object_id, "secret": _hash_secret(secret)})


def groups_of(tx: Tx, object_id: str) -> list[str]:
    """Return the ids of the groups that a principal is a member of."""
    return [key for key, group in tx.find(GROUP_KIND) if object_id.lower() in group["members"]]


def with_groups(tx: Tx, object_id: str) -> set[str]:
    """Return the ids whose role assignments apply to a principal: its own and its groups'."""
    return {object_id.lower(), *groups_of(tx, object_id)}


def leave_groups(tx: Tx, object_ids: Collection[str]) -> None:
    """Remove principals from all groups."""
    for key, group in list(tx.find(GROUP_KIND)):
        members = [member for member in group["members"] if member not in object_ids]
        tx.put(GROUP_KIND, key, {**group, "members": members})


def is_deleted(tx: Tx, object_id: str) -> bool:
    """Return whether a principal was deleted. Every other object id counts as existing."""
    return tx.get(_DELETED_KIND, object_id.lower()) is not None


def _delete_principal(call: LabCall) -> Response:
    """Delete a user, group or service principal. As in Azure, its role assignments stay."""
    _require_caller(call)
    call.tx.put(_DELETED_KIND, call.match["id"].lower(), {})
    call.effect, call.target = "entra.delete", call.match["id"]
    return Response(204)


def _hash_secret(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def _render_fault(fault: LabFault, request: Request) -> Response:
    """Render a fault as an OAuth error response of Microsoft Entra ID."""
    trace = str(uuid.uuid4())
    body = {
        "error": fault.code,
        "error_description": f"{fault.message} Trace ID: {trace}",
        "error_codes": [int(number) for number in re.findall("^AADSTS([0-9]+):", fault.message)],
        "timestamp": time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime()),
        "trace_id": trace,
        "correlation_id": request.headers.get("client-request-id", trace),
    }
    return json_response(fault.status, body, fault.headers)


def _get_discovery(call: LabCall) -> Response:
    """Respond to MSAL's instance discovery with the lab tenant's endpoint and host aliases."""
    endpoint = f"https://{LOGIN_HOST}/{call.lab.tenant}/v2.0/.well-known/openid-configuration"
    aliases = [LOGIN_HOST, "login.windows.net", "login.microsoft.com", "sts.windows.net"]
    metadata = {
        "preferred_network": LOGIN_HOST,
        "preferred_cache": "login.windows.net",
        "aliases": aliases,
    }
    document = {"tenant_discovery_endpoint": endpoint, "api-version": "1.1", "metadata": [metadata]}
    return json_response(200, document)


def _get_openid_configuration(call: LabCall) -> Response:
    tenant = call.lab.tenant
    base = f"https://{LOGIN_HOST}/{tenant}"
    return json_response(
        200,
        {
            "token_endpoint": f"{base}/oauth2/v2.0/token",
            "token_endpoint_auth_methods_supported": ["client_secret_post", "client_secret_basic"],
            "jwks_uri": f"{base}/discovery/v2.0/keys",
            "response_modes_supported": ["query", "fragment", "form_post"],
            "subject_types_supported": ["pairwise"],
            "id_token_signing_alg_values_supported": ["RS256"],
            "response_types_supported": ["code", "id_token", "code id_token", "id_token token"],
            "scopes_supported": ["openid", "profile", "email", "offline_access"],
            "issuer": f"https://{LOGIN_HOST}/{tenant}/v2.0",
            "authorization_endpoint": f"{base}/oauth2/v2.0/authorize",
            "device_authorization_endpoint": f"{base}/oauth2/v2.0/devicecode",
            "end_session_endpoint": f"{base}/oauth2/v2.0/logout",
            "tenant_region_scope": "EU",
            "cloud_instance_name": "microsoftonline.com",
            "cloud_graph_host_name": "graph.windows.net",
            "msgraph_host": "graph.microsoft.com",
        },
    )


def _issue_token(call: LabCall) -> Response:
    """Handle a client-credentials request for a bearer token.

    An unknown tenant, grant type, application or scope is a 400, and a wrong secret a 401.
    """
    form = dict(parse_qsl(call.request.body.decode("utf-8", "replace")))
    if call.match["tenant"].lower() != call.lab.tenant:
        raise LabFault(
            400, "invalid_request", f"AADSTS90002: Tenant '{call.match['tenant']}' not found."
        )
    if form.get("grant_type") != "client_credentials":
        raise LabFault(
            400, "unsupported_grant_type", "AADSTS70003: The lab knows client_credentials only."
        )
    app_id = form.get("client_id", "").lower()
    missing = LabFault(
        400,
        "unauthorized_client",
        f"AADSTS700016: Application with identifier '{app_id}' was not found.",
    )
    app = call.tx.require(APP_KIND, app_id, missing)
    if not hmac.compare_digest(app["secret"], _hash_secret(form.get("client_secret", ""))):
        raise LabFault(401, "invalid_client", "AADSTS7000215: Invalid client secret provided.")
    audience = _parse_audience(form.get("scope", ""))
    lifetime = call.lab.settings.token_lifetime
    token = mint_token(
        tenant=call.lab.tenant,
        object_id=app["object_id"],
        app_id=app_id,
        audience=audience,
        kind="operator",
        lifetime_seconds=lifetime,
        groups=groups_of(call.tx, app["object_id"]),
    )
    call.effect, call.target = "entra.token", audience
    body = {
        "token_type": "Bearer",
        "expires_in": lifetime,
        "ext_expires_in": lifetime,
        "access_token": token,
    }
    return json_response(200, body, {"cache-control": "no-store, no-cache"})


def _parse_audience(scope: str) -> str:
    """Return the resource of the first `.default` scope; raise a 400 if there is none."""
    default_scopes = [name for name in scope.split() if name.endswith("/.default")]
    if not default_scopes:
        raise LabFault(400, "invalid_scope", "AADSTS70011: The provided scope is not valid.")
    # MSAL asks for "https://management.core.windows.net//.default" and expects the slash back
    return default_scopes[0].removesuffix("/.default")


def _list_nothing(_call: LabCall) -> Response:
    return json_response(200, {"value": []})


def _require_caller(call: LabCall) -> dict[str, str]:
    """Return the caller as a directory object; raise a 401 without a valid token.

    The real service responds to `/me` only for users.
    """
    caller = call.request.principal
    if caller is None:
        raise LabFault(401, "InvalidAuthenticationToken", "Access token is empty.")
    return {"id": caller.object_id, "appId": caller.app_id, "displayName": "drengine lab operator"}


def _list_service_principals(call: LabCall) -> Response:
    """Respond with a list that has only the caller; raise a 401 without a valid token."""
    return json_response(200, {"value": [_require_caller(call)]})


_OPENID: Final = "(/v2\\.0)?/\\.well-known/openid-configuration"
_TENANT: Final = "/(?P<tenant>[^/]+)"
_GRAPH: Final = "graph\\.microsoft\\.com"
_PRINCIPAL: Final = "/[^/]+/(users|groups|servicePrincipals)/(?P<id>[0-9a-fA-F-]{36})"
ROUTES: Final = tuple(
    Route(host, method, path, handler, "none", _render_fault)
    for host, method, path, handler in (
        (LOGIN_HOST, "GET", "/common/discovery/instance", _get_discovery),
        (LOGIN_HOST, "GET", _TENANT + _OPENID, _get_openid_configuration),
        (LOGIN_HOST, "POST", _TENANT + "/oauth2/v2\\.0/token", _issue_token),
        (_GRAPH, "GET", "/[^/]+/me", lambda call: json_response(200, _require_caller(call))),
        (_GRAPH, "GET", "/[^/]+/servicePrincipals", _list_service_principals),
        (_GRAPH, "DELETE", _PRINCIPAL, _delete_principal),
        (_GRAPH, "GET", "/.*", _list_nothing),
        (_GRAPH, "POST", "/.*", _list_nothing),
    )
)
