"""The built-in Azure Policies for HSMs that a lab can have, with the effect Deny.

A create is refused, and a check beforehand reports it. Changes are not checked. A resource group
can be exempted from an assignment.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import GROUP, Call, arm_routes, resource

_EXEMPTION: Final = "arm.policy-exemption"


def _denying(call: Call, body: dict[str, Any]) -> list[str]:
    """Return the ids of the assignments that deny an HSM.

    Source: ManagedHsm_FirewallEnabled_Audit and ManagedHsm_Recoverable_Audit in Azure/azure-policy.
    """
    settings, own = call.lab.settings, body.get("properties") or {}
    action = str((own.get("networkAcls") or {}).get("defaultAction", ""))
    is_kept = own.get("enableSoftDelete") is True and own.get("enablePurgeProtection") is True
    tag, tags = settings.policy_requires_tag.lower(), body.get("tags")
    has_tag = isinstance(tags, dict) and tag in map(str.lower, tags)
    found = {
        "require-tag": bool(tag) and not has_tag,
        "hsm-private": settings.policy_denies_open_hsms and action.lower() != "deny",
        "hsm-purge-protection": settings.policy_denies_purgeable_hsms and not is_kept,
    }
    subscription = call.request.path.split("/")[2]
    place = f"/subscriptions/{subscription}/providers/Microsoft.Authorization/policyAssignments"
    denying = [f"{place}/{name}" for name, denies in found.items() if denies]
    group = "/".join(call.request.path.lower().split("/")[:5])
    exemptions = call.tx.find(_EXEMPTION, f"{group}/")
    waived = {exemption["policyAssignmentId"].lower() for _, exemption in exemptions}
    return [assignment for assignment in denying if assignment.lower() not in waived]


def require_allowed(call: Call, body: dict[str, Any]) -> None:
    """Check that no policy forbids an HSM."""
    _refuse(call, _denying(call, body))


def require_tag(call: Call, body: dict[str, Any]) -> None:
    """Check that a resource other than an HSM has the required tag."""
    _refuse(call, [one for one in _denying(call, body) if one.endswith("/require-tag")])


def _refuse(call: Call, denying: list[str]) -> None:
    if denying:
        name = call.request.path.rpartition("/")[2]
        raise LabFault(
            403,
            "RequestDisallowedByPolicy",
            f"Resource '{name}' was disallowed by policy. Policy identifiers: "
            f"'{', '.join(denying)}'.",
        )


def _check(call: Call) -> Response:
    details = call.request.json_object().get("resourceDetails") or {}
    found = [
        {
            "policyInfo": {"policyAssignmentId": assignment},
            "evaluationResult": "NonCompliant",
            "effectDetails": {"policyEffect": "Deny"},
        }
        for assignment in _denying(call, details.get("resourceContent") or {})
    ]
    content = {"policyEvaluations": found}
    return json_response(200, {"fieldRestrictions": [], "contentEvaluationResult": content})


def _exempt(call: Call) -> Response:
    path, properties = call.request.path, call.request.json_object().get("properties") or {}
    if not isinstance(properties.get("policyAssignmentId"), str):
        raise LabFault(400, "InvalidRequestContent", "The exemption has no policyAssignmentId.")
    call.tx.put(_EXEMPTION, path.lower(), properties)
    return json_response(201, resource(path, properties=properties))


ROUTES: Final = arm_routes(
    ("POST", GROUP + r"/providers/Microsoft\.PolicyInsights/checkPolicyRestrictions", _check),
    ("PUT", GROUP + r"/providers/Microsoft\.Authorization/policyExemptions/[^/]+", _exempt),
)
