"""Play the teams that own parts of an estate: they run printed commands with the real `az`."""

import os
import subprocess
import uuid
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path

from drengine.lab import commands, entra
from drengine.lab.arm import rights, roles, scope
from drengine.lab.clock import LabHomeClock
from drengine.lab.store import Store

AZ = Path(__file__).resolve().parents[3] / "build" / "azure-cli" / "bin" / "az"
_OWNER = "Owner"
_SPEED = 20.0
"""`az` waits for long operations by the real time, so the lab's clock runs meanwhile."""
_LONGEST_SECONDS = 300


class Teams:
    """A principal with roles in some subscriptions, and no local role on an HSM."""

    def __init__(
        self, home: Path, subscriptions: Iterable[str], role_names: Sequence[str] = (_OWNER,)
    ) -> None:
        self._home = home
        self._clock = LabHomeClock(home / "clock.json")
        self._profile = home / "teams-az"
        self._client, self.principal, self._secret = (str(uuid.uuid4()) for _ in range(3))
        first = commands.env(home)["AZURE_SUBSCRIPTION_ID"]
        with (
            closing(Store(home / "lab.db", self._clock.now_ms)) as store,
            store.transaction() as tx,
        ):
            entra.register_app(tx, self._client, self.principal, self._secret)
            rights.limit_principal(tx, self.principal)
            for name in subscriptions:
                for role in role_names:
                    place = f"/subscriptions/{scope.subscription_id(first, name)}"
                    roles.assign(tx, role, self.principal, place)

    @property
    def sign_in(self) -> dict[str, str]:
        """The variables with which drengine signs in as this principal."""
        return {"AZURE_CLIENT_ID": self._client, "AZURE_CLIENT_SECRET": self._secret}

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command as it was printed."""
        own = {"AZURE_CONFIG_DIR": str(self._profile)}
        if not self._profile.exists():
            account = f"-u {self._client} -p {self._secret} --tenant $AZURE_TENANT_ID"
            login = self._run(f"az login --service-principal {account}", own)
            assert login.returncode == 0, login.stderr
        return self._run(command, own)

    def run_as_operator(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command as the lab's operator, who is the administrator of its HSMs."""
        return self._run(command, {})

    def _run(self, command: str, own: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
        path = {"PATH": f"{AZ.parent}{os.pathsep}{os.defpath}"}
        self._clock.set(speed=_SPEED)
        try:
            return subprocess.run(
                ["bash", "-e", "-c", command],
                env=commands.env(self._home) | path | dict(own),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=_LONGEST_SECONDS,
                check=False,
            )
        finally:
            self._clock.set(speed=0)
