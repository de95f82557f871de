"""A Key Vault vault as its run sees it: a reading that a test sets, and the requests it gets."""

from types import SimpleNamespace
from typing import Any

from drengine.actions.vault_repair.plan_vault_repairs import plan_repairs
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reading import AccessReading
from drengine.estate.azure_resources import Permission
from drengine.estate.recovery.purpose import DIAGNOSES_VAULT, REPAIRS_VAULT
from drengine.runbook.types.runbook import Step, StepKind
from support.fake_reads import context


class FakeVault:
    """The gate has shown the repairs of `approved`. No request changes `reading`.

    Attributes:
        allowed: the operator's actions, in Resource Manager and on keys.
    """

    def __init__(self, *, approved: AccessReading, now: AccessReading | None = None) -> None:
        self.reading = now or approved
        self.repairs = plan_repairs(approved, diagnose(approved))
        self.allowed = ("*",)
        self.sent: list[tuple[Any, ...]] = []

    async def read_chains(self, *_: object) -> AccessReading:
        return self.reading

    async def trace(self, *_: str) -> Any:
        return self.reading.vault

    async def permissions(self, _: str) -> list[Permission]:
        return [Permission(self.allowed)]

    data_permissions = permissions

    async def groups(self) -> list[str]:
        return []

    def keys(self, _: str) -> FakeVault:
        return self

    async def recover_vault(self, deleted: Any, _: str) -> None:
        self.sent.append(("undelete", deleted.id))

    async def add_policy(self, vault_id: str, principal: str, _: tuple[str, ...]) -> None:
        self.sent.append(("policy", vault_id, principal))

    async def put_key_role(self, scope: str, principal: str) -> None:
        self.sent.append(("role", scope, principal))

    async def recover_key(self, name: str) -> None:
        self.sent.append(("recover", name))

    async def put_key_operations(self, name: str, version: str, operations: list[str]) -> None:
        self.sent.append(("operations", name, version, operations))

    async def change_key(self, kid: str, attributes: dict[str, Any]) -> None:
        self.sent.append(("change", kid, attributes))

    async def databases(self, _: str) -> list[Any]:
        return []

    async def start_revalidate(self, server: str) -> None:
        self.sent.append(("revalidate", server))

    def given(self, **more: Any) -> Any:
        cloud = SimpleNamespace(vaults=self, subscription=self, identity=self, consumers=self)
        consumers = [access.resource.to_json() for access in self.reading.consumers]
        return context(
            cloud,
            inputs={"target_vault": "kv"},
            plan={"key_vault": {"consumers": consumers}},
            steps=(Step("step", StepKind.ACTION, action=REPAIRS_VAULT),),
            by_action={
                DIAGNOSES_VAULT: SimpleNamespace(outputs={"repairs": self.repairs, "state": {}})
            },
            **more,
        )
