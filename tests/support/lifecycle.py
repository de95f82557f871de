"""Give a storage account of a lab a lifecycle rule."""

from contextlib import contextmanager

from support.lab_identity import add_identity

ARM = "https://management.azure.com"
VERSION = "api-version=2023-05-01"


@contextmanager
def expiring_blobs(lab, account):
    """Inside the block, the rule `expire` deletes all of the account's blobs after 30 days."""
    accounts = f"/subscriptions/{lab.status['subscription']}/providers/Microsoft.Storage"
    _, _, listing = lab.call("GET", f"{ARM}{accounts}/storageAccounts?{VERSION}")
    (account_id,) = (entry["id"] for entry in listing["value"] if entry["name"] == account)
    definition = {
        "actions": {"baseBlob": {"delete": {"daysAfterModificationGreaterThan": 30}}},
        "filters": {"blobTypes": ["blockBlob"]},
    }
    rule = {"name": "expire", "type": "Lifecycle", "definition": definition}
    url = f"{ARM}{account_id}/managementPolicies/default?{VERSION}"
    # The operator of a landing zone may not write the policy; a storage administrator does.
    administrator = add_identity(lab.home, [("Storage Account Contributor", account_id)])
    token = lab.token(ARM, administrator)

    def put_rule(*, is_enabled):
        policy = {"properties": {"policy": {"rules": [rule | {"enabled": is_enabled}]}}}
        status, _, body = lab.call("PUT", url, policy, token=token)
        assert status == 200, body

    put_rule(is_enabled=True)
    try:
        yield
    finally:
        put_rule(is_enabled=False)
