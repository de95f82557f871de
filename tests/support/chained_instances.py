"""Managed instances in memory, each with an intact chain to one key, until a test breaks it."""

from collections import Counter
from types import SimpleNamespace

from drengine.estate.azure_resources import (
    HsmTrace,
    Instance,
    Protector,
    RoleAssignment,
    hsm_entry,
    key_entry,
)
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER
from support.fake_reads import target
from support.key_estate import OLD, kid, version

PROTECTOR = kid(f"tde/{OLD}")
FORBIDDEN = KeyValidation.of_error("AuthorizationFailed")
UNREACHABLE = KeyValidation.of_error("AkvKeyDNS")


def role_of(principal):
    return RoleAssignment(principal, "/keys/tde", CRYPTO_SERVICE_USER, principal)


class ChainedInstances:
    """The instances `/s/mi0` and so on. `errors` and `requests` are by the name of a read."""

    def __init__(self, count=1, validation=FORBIDDEN):
        self.hsm = target(activation_status="Active", created_at="2026-01-01T00:00:00Z")
        self.key = version(f"tde/{OLD}", key_ops=("wrapKey", "unwrapKey"))
        self.instances = {
            f"/s/mi{n}": Instance(f"/s/mi{n}", f"mi{n}", "rg", "r", "Ready", "", "", (f"p{n}",))
            for n in range(count)
        }
        self.roles = [role_of(f"p{n}") for n in range(count)]
        self.validation, self.inaccessible = validation, {}
        self.errors, self.requests = {}, Counter()
        self.inventory = {
            "hsm": hsm_entry(self.hsm),
            "keys": [key_entry(self.key)],
            "roles": [role.to_json() for role in self.roles],
            "instances": [
                {**instance.to_json(), "protector": {"uri": PROTECTOR}}
                for instance in self.instances.values()
            ],
        }
        data = self._port(
            versions=lambda _: [self.key],
            version=lambda *_: self.key,
            role_assignments=lambda *_: self.roles,
        )
        self.cloud = SimpleNamespace(
            hsms=self._port(trace=lambda *_: HsmTrace(live=self.hsm)),
            hsm=lambda _: data,
            sql=self._port(
                get=self.instances.get,
                protector=lambda _: Protector("name", "AzureKeyVault", PROTECTOR, "", False),
                inaccessible=lambda instance: self.inaccessible.get(instance, []),
                validate_key=lambda *_: self.validation,
            ),
        )

    def _port(self, **reads):
        def counting(name):
            async def read(*arguments):
                self.requests[name] += 1
                if name in self.errors:
                    raise self.errors[name]
                return reads[name](*arguments)

            return read

        return SimpleNamespace(**{name: counting(name) for name in reads})
