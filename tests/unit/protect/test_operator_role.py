"""The role that `init` writes lets an operator send every revalidation."""

from types import SimpleNamespace

from drengine.protect.init import roles

GROUP = "/subscriptions/00000000-0000-0000-0000-000000000001/resourceGroups/rg/providers"
INSTANCE = f"{GROUP}/Microsoft.Sql/managedInstances/mi"
SERVER = f"{GROUP}/Microsoft.Sql/servers/sql"


def test_the_operator_may_revalidate_an_instances_protector_and_a_databases_own_key(monkeypatch):
    specs = roles.action_specs(None, roles.OPERATOR_RUNBOOKS)
    monkeypatch.setattr(roles, "action_specs", lambda *_: specs)
    config = SimpleNamespace(hsm=f"{GROUP}/Microsoft.KeyVault/managedHSMs/h", storage_identity="")
    kit = SimpleNamespace(content=SimpleNamespace(config=config))

    needs = roles.operator_needs(
        kit, {"instances": [{"id": INSTANCE}], "consumers": [{"id": SERVER}]}
    )

    assert "Microsoft.Sql/managedInstances/encryptionProtector/revalidate/action" in needs[INSTANCE]
    assert "Microsoft.Sql/servers/databases/encryptionProtector/revalidate/action" in needs[SERVER]
