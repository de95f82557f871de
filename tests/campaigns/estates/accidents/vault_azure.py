"""The lab of an accident in vaults: who has access to them, and the disasters."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from campaigns.estates import vault_truth
from campaigns.estates.accidents.access import EVERY_NETWORK
from campaigns.estates.accidents.azure import ROLE_MINUTES, AccidentAzure
from campaigns.estates.accidents.story import OF_ENDPOINTS, Accident
from campaigns.estates.accidents.vault_story import VAULT_LINKS, vault_estate_of
from campaigns.estates.incidents.judge import consumers
from campaigns.estates.truth import User
from campaigns.estates.vault_truth import Grant, Vault
from campaigns.walks.state import ConsumerState, read_state
from drengine.lab import commands
from drengine.lab.arm import roles as azure_roles
from drengine.lab.arm import vaults
from drengine.lab.hsm import vault_access
from drengine.lab.rough_kinds import Rough
from drengine.lab.settings import Settings
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx

APPLICATION = "0f0f0f0f-0000-4000-8000-000000000003"
"""It keeps its secrets in the vaults, and uses no key."""
_WITHOUT_LOG = frozenset({Rough.REFUSED_LOG, Rough.SILENT_LOG})
_WITHHOLDING = _WITHOUT_LOG | {Rough.REFUSED_VALIDATION}
_OFFICER = "Key Vault Crypto Officer"
_ENCRYPTION_USER = "Key Vault Crypto Service Encryption User"


class VaultAzure(AccidentAzure):
    """Every consumer has its key in a vault, except for the instance of a kit's HSM."""

    def __init__(self, accident: Accident, home: Path, stack: ExitStack) -> None:
        super().__init__(
            accident,
            home,
            stack,
            spec=vault_estate_of(accident),
            azure_role_delay=60 * ROLE_MINUTES if accident.has_slow_roles else 0,
            sql_is_trusted_service=not accident.has_private_vaults,
        )
        self._names[APPLICATION] = "another application"
        self._vault = vault_of(self._victim)
        users = self.truth().users
        with self._changing() as tx:
            for vault in vault_truth.read_vaults(tx).values():
                self._grant_access(tx, vault, users)

    def _choose_victim(self) -> User:
        users = self.list_vault_users()
        if OF_ENDPOINTS.intersection(self._accident.disasters):
            with self._changing() as tx:
                instances = {instance["name"] for _, instance in tx.find(sql.INSTANCES)}
            users = [user for user in users if user.name in instances]
        return self._story.chance("victim").choice(self._keep_victims(users))

    def list_vault_users(self) -> list[User]:
        names = {vault.name for vault in self.spec.vaults}
        return [user for user in consumers(self.truth()) if vault_of(user) in names]

    def hides_loss_from_reader(self, user: User) -> bool:
        """Resource Manager may omit an AES key, which SQL Database takes: it can't show it gone."""
        return "key-deleted" in self._accident.disasters and user.name in ("shop", "tenant1")

    def _grant_access(self, tx: Tx, vault: Vault, users: tuple[User, ...]) -> None:
        """Let people in, and give each consumer only its keys, so that a wider grant shows."""
        policies = vault["properties"]["accessPolicies"]
        keys = {
            user.principal: {key for store, key, _ in user.keys if store == vault["name"]}
            for user in users
        }
        policies[:] = [policy for policy in policies if keys.get(policy["objectId"], True)]
        # In the other model, the narrowest grant covers every key.
        can_narrow = "vault-model-switched" not in self._accident.disasters
        for store_key, role in list(tx.find(vault_access.ASSIGNMENT)):
            if can_narrow and role["principal"] in keys and role["scope"] == vault["id"]:
                tx.delete(vault_access.ASSIGNMENT, store_key)
                for key in keys[role["principal"]]:
                    scope = f"{vault['id']}/keys/{key}"
                    azure_roles.assign(tx, _ENCRYPTION_USER, role["principal"], scope)

        def add_policy(principal: str, **permissions: list[str]) -> None:
            policy = {"tenantId": self.lab["tenant"], "objectId": principal}
            policies.append({**policy, "permissions": permissions})

        # The other teams keep their access, whatever happens to the vault.
        group = vault["id"].partition("/providers/")[0]
        azure_roles.assign(tx, _OFFICER, self.lab["object_id"], group)
        azure_roles.assign(tx, "Reader", APPLICATION, vault["id"])
        add_policy(APPLICATION, secrets=["get", "list"], certificates=["get"])
        if self._accident.uses_roles:
            add_policy(self.lab["object_id"], keys=["all"])
        if self._accident.is_only_administrator:
            add_policy(self.teams.principal, secrets=["list"])
        elif self._accident.uses_roles:
            azure_roles.assign(tx, _OFFICER, self.teams.principal, vault["id"])
        else:
            add_policy(self.teams.principal, keys=["get", "list", "update", "recover"])
        tx.put(vault_access.VAULT, vault["id"].lower(), {"resource": vault})

    def strike(self) -> None:
        """Cause the disasters. They hit one consumer or its vault, or one in each vault."""
        victims = [self._victim, self._choose_second_victim()]
        address = "" if self._is_outside else Settings().client_address
        for kind, victim in zip(self._accident.disasters, victims, strict=False):
            vault, key, _ = min(victim.needs)
            by_link = {
                "role": f"{vault}:{victim.name}",
                "identity": victim.name,
                "key": f"{vault}:{key}",
                "network": f"{vault}:{address if kind == 'firewall-closed' else ''}",
            }
            target = vault if kind.startswith("vault-") else by_link[VAULT_LINKS[kind]]
            commands.disaster(self.home, kind, target)
            if kind == "access-revoked" and self._accident.hits_all:
                for user in self.list_vault_users():
                    commands.disaster(self.home, kind, f"{vault}:{user.name}")

    def _choose_second_victim(self) -> User:
        others = [user for user in self.list_vault_users() if vault_of(user) != self._vault]
        link = VAULT_LINKS[self._accident.disasters[-1]]
        if link in ("identity", "network") or not others:
            return self._victim
        return self._story.chance("second victim").choice([self._victim, others[0]])

    def list_broken_vaults(self) -> list[str]:
        """Return the vaults that the errors of the applications name."""
        broken = self.read_broken_links()
        return sorted({vault_of(user) for user in self.list_vault_users() if user.name in broken})

    def list_inaccessible(self) -> list[ConsumerState]:
        """Return the consumers that Azure shows as down, unless they only await reseeding.

        Those that only a refused Resource Graph would list are left out.
        """
        with self._changing() as tx:
            consumers = read_state(tx, self.lab["object_id"]).consumers
        visible = (row for row in consumers if row.name not in self.hidden)
        return [row for row in visible if row.is_inaccessible and row.needs_key]

    def list_untested_secondaries(self) -> list[ConsumerState]:
        """Return the lost secondaries of which Reader can't prove that they only await reseeding.

        Only the activity log shows that auto-heal has ended. And they keep SQL's network error
        until they are reseeded, so only a key validation shows a repaired endpoint. If their vault
        was deleted, too, the activity log explains that error.
        """
        with self._changing() as tx:
            consumers = read_state(tx, self.lab["object_id"]).consumers
        lost = [row for row in consumers if row.awaits_reseeding and not row.lacks_key]
        if not _WITHOUT_LOG.isdisjoint(self._story.rough_kinds):
            return lost
        disasters = self._accident.disasters
        if OF_ENDPOINTS.isdisjoint(disasters) or "vault-deleted" in disasters:
            return []
        return [row for row in lost if self._vault in row.stores]

    def withholds_proof_of_reseeding(self) -> bool:
        """Whether a rough lab refuses key validations, or hides when auto-heal has ended."""
        return not _WITHHOLDING.isdisjoint(self._story.rough_kinds)

    def read_grants(self) -> dict[str, set[Grant]]:
        """Return each principal's roles and policies, by its name if it has one."""
        self._names |= {user.principal: user.name for user in self.truth().users}
        grants: dict[str, set[Grant]] = {}
        with self._changing() as tx:
            for grant in vault_truth.list_grants(tx):
                name = self._names.get(grant.principal, grant.principal)
                grants.setdefault(name, set()).add(grant)
        return grants

    def can_operator_read(self, name: str) -> bool:
        with self._changing() as tx:
            vault = vault_truth.read_vaults(tx)[name]
            permissions = vault_truth.read_permissions(tx, vault, self.teams.principal, "")
        return "list" in permissions and not self._is_outside

    def read_access(self) -> set[str]:
        access = super().read_access() - {EVERY_NETWORK}  # that is about the HSM
        with self._changing() as tx:
            for vault in vault_truth.read_vaults(tx).values():
                access.update(self._describe_access(tx, vault))
        return access

    def _describe_access(self, tx: Tx, vault: Vault) -> Iterator[str]:
        name, properties = vault["name"], vault["properties"]
        keys = [key.name for spec in self.spec.vaults for key in spec.keys]
        for principal, who in self._names.items():
            for key in keys:
                permissions = vault_truth.read_permissions(tx, vault, principal, key)
                # No role reads a key without listing its versions.
                permissions = {"get" if one == "list" else one for one in permissions}
                yield from (f"{who} may {one} {name}/{key}" for one in permissions)
        rules = properties.get("networkAcls") or {}
        if rules.get("defaultAction") != "Deny":
            yield EVERY_NETWORK
        if rules.get("bypass") == "AzureServices":
            yield f"the firewall of {name} admits trusted services"
        yield from (f"the firewall of {name} admits {one}" for one in rules.get("ipRules", ()))

    def _swap_rules(self, rules: list[dict[str, str]]) -> list[dict[str, str]]:
        with self._changing() as tx:
            vault = vault_truth.read_vaults(tx)[self._vault]
            firewall = vault["properties"].get("networkAcls")
            if firewall and not vault_truth.is_deleted(tx, self._vault):
                firewall["ipRules"], rules = rules, firewall["ipRules"]
                tx.put(vault_access.VAULT, vault["id"].lower(), {"resource": vault})
        return rules

    def has_lost_endpoints(self) -> bool:
        """Whether the network team's pipeline has something to deploy again."""
        with self._changing() as tx:
            if any(tx.find(vaults.DELETED)):
                return False
            return any(tx.get(kind, key) is None for kind, key, _ in self._network)


def vault_of(user: User) -> str:
    """Return the vault or HSM whose key a consumer needs."""
    return min(user.needs, default=("",))[0]
