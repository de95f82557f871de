"""Resource Manager requests for an account's lifecycle management policy.

The lab stores a policy and doesn't run it. Delete Blob and Set Blob Tier have the same effects.
"""

from __future__ import annotations

from typing import Final

from drengine.lab.consumers import accounts
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call, arm_routes

_POLICIES: Final = "storage.management-policy"


def show_policy(call: Call) -> Response:
    """Return the account's policy. Without one, Azure responds with 404."""
    name = accounts.called(call)["name"]
    text = f"No ManagementPolicy found for account {name}"
    missing = LabFault(404, "ManagementPolicyNotFound", text)
    return json_response(200, call.tx.require(_POLICIES, name.lower(), missing))


def put_policy(call: Call) -> Response:
    """Replace all rules of the account."""
    account = accounts.called(call)
    policy = (call.request.json_object().get("properties") or {}).get("policy")
    if not (isinstance(policy, dict) and policy.get("rules")):
        raise LabFault(400, "InvalidManagementPolicyRule", "A policy needs at least one rule.")
    document = {
        "id": f"{account['id']}/managementPolicies/default",
        "name": "DefaultManagementPolicy",
        "type": f"{accounts.PROVIDER}/managementPolicies",
        "properties": {"policy": policy, "lastModifiedTime": accounts.iso(call.tx.now_ms)},
    }
    call.tx.put(_POLICIES, account["name"].lower(), document)
    call.effect, call.target = "storage.management-policy", account["name"]
    return json_response(200, document)


_POLICY: Final = accounts.ONE + "/managementPolicies/default"
ROUTES: Final = arm_routes(
    ("GET", _POLICY, show_policy),
    ("PUT", _POLICY, put_policy),
)
