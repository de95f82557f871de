"""The requests that administer an HSM: role definitions, role assignments and settings."""

import re
from collections.abc import Sequence
from typing import Any, Final

from drengine.lab.hsm import roles, state
from drengine.lab.http_messages import LabFault, Response
from drengine.lab.service import LabCall, hsm_routes

_PRINCIPAL_FILTER: Final = re.compile(r"(?i)principalId\s+eq\s+'?([0-9a-f-]{36})'?")
_GUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_UNKNOWN_ROLE: Final = "Unkown role definition"  # the service writes it so

SETTING: Final = "AllowKeyManagementOperationsThroughARM"
"""The only setting that the service has. Its value is a boolean, written as a string."""
SETTING_VALUES: Final = ("true", "false")


def _requested_scope(call: LabCall) -> str:
    """Return the scope in a request's path: `/`, `/keys` or `/keys/{name}`."""
    return "/" + (call.match["scope"] or "").strip("/")


def _definition_body(
    name: str,
    role: str,
    permissions: list[dict[str, Any]],
    kind: str = "AKVBuiltInRole",
    description: str = "",
    scopes: Sequence[str] = ("/",),
) -> dict[str, Any]:
    """Return the JSON of a role definition; `name` is its GUID and `role` its display name."""
    return {
        "id": roles.DEFINITION_PREFIX + name,
        "name": name,
        "properties": {
            "assignableScopes": scopes,
            "description": description,
            "permissions": permissions,
            "roleName": role,
            "type": kind,
        },
        "type": "Microsoft.Authorization/roleDefinitions",
    }


def _built_in_role_body(name: str) -> dict[str, Any]:
    role, actions = roles.BUILT_IN[name]
    granted = {"dataActions": [roles.ACTION_PREFIX + action for action in actions]}
    return _definition_body(name, role, [_permission_body(granted)])


def _permission_body(granted: dict[str, Any]) -> dict[str, Any]:
    """Return a permission with all four lists of actions; a missing list becomes empty."""
    kinds = ("actions", "dataActions", "notActions", "notDataActions")
    return {kind: granted.get(kind) or [] for kind in kinds}


def _custom_role_body(definition: dict[str, Any]) -> dict[str, Any]:
    return _definition_body(
        definition["name"],
        definition["roleName"],
        definition["permissions"],
        kind="CustomRole",
        description=definition["description"],
        scopes=definition["assignableScopes"],
    )


def _assignment_body(document: dict[str, Any]) -> dict[str, Any]:
    return {
        "id": f"/providers/Microsoft.Authorization/roleAssignments/{document['name']}",
        "name": document["name"],
        "properties": {
            "principalId": document["principal"],
            "roleDefinitionId": roles.DEFINITION_PREFIX + document["definition"],
            "scope": document["scope"],
        },
        "type": "Microsoft.Authorization/roleAssignments",
    }


def _list_definitions(call: LabCall) -> Response:
    """List the built-in roles and the HSM's custom roles, if the caller may read them."""
    hsm = state.authorize_on_active_hsm(
        call, "/roleDefinitions/read/action", scope=_requested_scope(call)
    )
    custom = [
        _custom_role_body(definition)
        for _, definition in call.tx.find(roles.DEFINITION, f"{hsm['name']}/")
    ]
    return state.respond(call, 200, {"value": [*map(_built_in_role_body, roles.BUILT_IN), *custom]})


def _get_definition(call: LabCall) -> Response:
    """Respond with a built-in or custom role, if the caller may read it; 404 if it is unknown."""
    hsm = state.authorize_on_active_hsm(
        call, "/roleDefinitions/read/action", scope=_requested_scope(call)
    )
    name = call.match["name"].lower()
    if name in roles.BUILT_IN:
        return state.respond(call, 200, _built_in_role_body(name))
    return state.respond(call, 200, _custom_role_body(_custom_or_404(call, hsm["name"], name)))


def _custom_or_404(call: LabCall, hsm: str, name: str) -> dict[str, Any]:
    missing = LabFault(404, "RoleDefinitionNotFound", "Requested role definition not found.")
    return call.tx.require(roles.DEFINITION, f"{hsm}/{name}", missing)


def _put_definition(call: LabCall) -> Response:
    """Create or replace a custom role, if the caller may; 400 for a built-in role."""
    hsm = state.authorize_on_active_hsm(
        call, "/roleDefinitions/write/action", scope=_requested_scope(call)
    )
    name = call.match["name"].lower()
    if name in roles.BUILT_IN:
        raise LabFault(400, "BadParameter", "A built-in role cannot be changed.")
    requested = call.request.json_object().get("properties") or {}
    document = {
        "name": name,
        "roleName": requested.get("roleName") or name,
        "description": requested.get("description") or "",
        "assignableScopes": requested.get("assignableScopes") or ["/"],
        "permissions": [
            _permission_body(permission) for permission in requested.get("permissions") or ()
        ],
    }
    call.tx.put(roles.DEFINITION, f"{hsm['name']}/{name}", document)
    call.effect, call.target = "hsm.roledefinition.put", f"{hsm['name']}/{name}"
    return state.respond(call, 201, _custom_role_body(document))


def _delete_definition(call: LabCall) -> Response:
    """Delete a custom role, if the caller may; 404 for a built-in or unknown role."""
    hsm = state.authorize_on_active_hsm(
        call, "/roleDefinitions/delete/action", scope=_requested_scope(call)
    )
    name = call.match["name"].lower()
    definition = _custom_or_404(call, hsm["name"], name)
    call.tx.delete(roles.DEFINITION, f"{hsm['name']}/{name}")
    call.effect, call.target = "hsm.roledefinition.delete", f"{hsm['name']}/{name}"
    return state.respond(call, 200, _custom_role_body(definition))


def _list_assignments(call: LabCall) -> Response:
    """List the role assignments at a scope and above it, if the caller may read them.

    A `$filter` on `principalId` limits the list to one principal.
    """
    scope = _requested_scope(call)
    hsm = state.authorize_on_active_hsm(call, "/roleAssignments/read/action", scope=scope)
    principal_filter = _PRINCIPAL_FILTER.search(call.request.query.get("$filter", ""))
    # As documented, a list at `/` or `/keys` has the assignments at both, but none of single keys.
    listed_scopes = roles.scopes_above("/keys" if scope == "/" else scope)
    bodies = [
        _assignment_body(assignment)
        for _, assignment in roles.assignments(call.tx, hsm["name"])
        if assignment["scope"].lower() in listed_scopes
        and (principal_filter is None or assignment["principal"] == principal_filter[1].lower())
    ]
    return state.respond(call, 200, {"value": bodies})


def _get_assignment(call: LabCall) -> Response:
    hsm = state.authorize_on_active_hsm(
        call, "/roleAssignments/read/action", scope=_requested_scope(call)
    )
    return state.respond(call, 200, _assignment_body(_assignment_or_404(call, hsm["name"])))


def _assignment_or_404(call: LabCall, hsm: str) -> dict[str, Any]:
    missing = LabFault(404, "RoleAssignmentNotFound", "Requested role assignment not found.")
    return call.tx.require(roles.ASSIGNMENT, f"{hsm}/{call.match['name'].lower()}", missing)


def _put_assignment(call: LabCall) -> Response:
    """Create a role assignment, if the HSM is active and the caller has the permission.

    Raise a 400 for an unknown role or an invalid principal id, and a 409 if an assignment has the
    same name, or the same principal, role and scope.
    """
    scope = _requested_scope(call)
    hsm = state.authorize_on_active_hsm(call, "/roleAssignments/write/action", scope=scope)
    properties = call.request.json_object().get("properties") or {}
    definition = _requested_definition(call, hsm["name"], properties.get("roleDefinitionId"))
    principal = str(properties.get("principalId") or "").lower()
    if not _GUID.fullmatch(principal):
        raise LabFault(400, "BadParameter", "principalId must be an object id.")
    name = call.match["name"].lower()
    for _, assignment in roles.assignments(call.tx, hsm["name"]):
        grant = (assignment["principal"], assignment["definition"], assignment["scope"].lower())
        if assignment["name"] == name or grant == (principal, definition, scope.lower()):
            raise LabFault(409, "RoleAssignmentExists", "The role assignment already exists.")
    document = roles.assign(
        call.tx, hsm["name"], principal_id=principal, definition=definition, scope=scope, name=name
    )
    call.effect, call.target = "hsm.role.assign", f"{hsm['name']}{scope} {name}"
    return state.respond(call, 201, _assignment_body(document))


def _requested_definition(call: LabCall, hsm: str, requested_id: object) -> str:
    """Return the GUID in a `roleDefinitionId`; raise a 400 if the HSM has no such role."""
    definition_id = str(requested_id or "")
    name = definition_id.rsplit("/", 1)[-1].lower()
    is_defined = (
        name in roles.BUILT_IN or call.tx.get(roles.DEFINITION, f"{hsm}/{name}") is not None
    )
    # Managed HSM refuses an id that begins with a slash, although other services use that form.
    if definition_id.startswith("/") or not is_defined:
        raise LabFault(400, "BadParameter", _UNKNOWN_ROLE)
    return name


def _delete_assignment(call: LabCall) -> Response:
    """Delete a role assignment by its name, if the caller may; 404 if there is none."""
    scope = _requested_scope(call)
    hsm = state.authorize_on_active_hsm(call, "/roleAssignments/delete/action", scope=scope)
    assignment = _assignment_or_404(call, hsm["name"])
    call.tx.delete(roles.ASSIGNMENT, f"{hsm['name']}/{assignment['name']}")
    call.effect, call.target = "hsm.role.delete", f"{hsm['name']}{scope} {assignment['name']}"
    return state.respond(call, 200, _assignment_body(assignment))


def _setting_body(value: str) -> dict[str, str]:
    return {"name": SETTING, "type": "boolean", "value": value}


def _list_settings(call: LabCall) -> Response:
    hsm = state.authorize_on_active_hsm(call, "/settings/read/action")
    return state.respond(call, 200, {"settings": [_setting_body(hsm["setting"])]})


def _require_known_setting(call: LabCall) -> None:
    if call.match["name"].lower() != SETTING.lower():
        raise LabFault(404, "SettingNotFound", f"The setting {call.match['name']} does not exist.")


def _get_setting(call: LabCall) -> Response:
    hsm = state.authorize_on_active_hsm(call, "/settings/read/action")
    _require_known_setting(call)
    return state.respond(call, 200, _setting_body(hsm["setting"]))


def _update_setting(call: LabCall) -> Response:
    """Set the HSM's only setting, if the caller may; 404 for another name, 400 for a bad value."""
    hsm = state.authorize_on_active_hsm(call, "/settings/write/action")
    _require_known_setting(call)
    value = str(call.request.json_object().get("value")).lower()
    if value not in SETTING_VALUES:
        raise LabFault(400, "BadParameter", "value must be true or false.")
    hsm["setting"] = value
    state.store(call.tx, hsm)
    call.effect, call.target = "hsm.setting", f"{hsm['name']}/{SETTING}"
    return state.respond(call, 200, _setting_body(value))


_AUTHORIZATION: Final = "(?P<scope>/keys(/[0-9a-z-]+)?)?/providers/Microsoft\\.Authorization"
_DEFINITIONS: Final = _AUTHORIZATION + "/roleDefinitions"
_ASSIGNMENTS: Final = _AUTHORIZATION + "/roleAssignments"
_ROLE_NAME: Final = "/(?P<name>[0-9a-z-]+)"
_SETTING_PATH: Final = "/settings/(?P<name>[A-Za-z]+)"
ROUTES: Final = hsm_routes(
    ("GET", _DEFINITIONS, _list_definitions),
    ("GET", _DEFINITIONS + _ROLE_NAME, _get_definition),
    ("PUT", _DEFINITIONS + _ROLE_NAME, _put_definition),
    ("DELETE", _DEFINITIONS + _ROLE_NAME, _delete_definition),
    ("GET", _ASSIGNMENTS, _list_assignments),
    ("GET", _ASSIGNMENTS + _ROLE_NAME, _get_assignment),
    ("PUT", _ASSIGNMENTS + _ROLE_NAME, _put_assignment),
    ("DELETE", _ASSIGNMENTS + _ROLE_NAME, _delete_assignment),
    ("GET", "/settings", _list_settings),
    ("GET", _SETTING_PATH, _get_setting),
    ("PATCH", _SETTING_PATH, _update_setting),
)
