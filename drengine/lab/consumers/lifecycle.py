"""Resource Manager requests for an account's lifecycle management policy.

The lab stores a policy and doesn't run it. Delete Blob and Set Blob Tier have the same effects.
"""

from __future__ import annotations

from typing import Final

from drengine.lab.consumers import accounts
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call, arm_routes

_LIFECYCLE_POLICIES: Final = "storage.management-policy"


def _get_lifecycle_policy(call: Call) -> Response:
    """Return the account's lifecycle management policy, or a 404 without one, as Azure does."""
    name = accounts.called(call)["name"]
    text = f"No ManagementPolicy found for account {name}"
    missing = LabFault(404, "ManagementPolicyNotFound", text)
    return json_response(200, call.tx.require(_LIFECYCLE_POLICIES, name.lower(), missing))


def _put_lifecycle_policy(call: Call) -> Response:
    """Replace all rules of the account's lifecycle management policy.

    The lab stores the policy but doesn't run it. Delete Blob and Set Blob Tier have the same
    effects.
    """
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
    call.tx.put(_LIFECYCLE_POLICIES, account["name"].lower(), document)
    call.effect, call.target = "storage.management-policy", account["name"]
    return json_response(200, document)


_LIFECYCLE_POLICY_PATH: Final = accounts.ONE + "/managementPolicies/default"
ROUTES: Final = arm_routes(
    ("GET", _LIFECYCLE_POLICY_PATH, _get_lifecycle_policy),
    ("PUT", _LIFECYCLE_POLICY_PATH, _put_lifecycle_policy),
)
