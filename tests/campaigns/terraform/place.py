"""A lab with two clients: drengine and OpenTofu. Both get only the lab's environment."""

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from drengine.lab import commands
from drengine.lab.client import LoopbackClient

ARM = "https://management.azure.com"
_SECONDS = 900


class Failed(Exception):
    """A command or request didn't do what the campaign needs."""


class Place:
    """A running lab, and the folder `code` with a Terraform configuration.

    Parameters:
        tools: a conda prefix with OpenTofu and the azurerm provider.
    """

    def __init__(self, folder: Path, tools: Path, lab: dict[str, Any]) -> None:
        self.folder, self.tools, self.lab = folder, tools, lab
        self.code = folder / "code"
        found = commands.env(folder / "lab")
        signs_in = ("TENANT_ID", "SUBSCRIPTION_ID", "CLIENT_ID", "CLIENT_SECRET")
        programs = (folder / "bin", Path(sys.executable).parent, found.get("PATH", "/usr/bin"))
        self.environment = {
            **found,
            **{f"ARM_{name}": found[f"AZURE_{name}"] for name in signs_in},
            "PATH": ":".join(map(str, programs)),
            "HOME": str(folder),
            "DRENGINE_HOME": str(folder / "home"),
            "SAS": lab["storage"]["sas"],
            "CHECKPOINT_DISABLE": "1",
            "TF_INPUT": "0",
            "NO_COLOR": "1",
        }

    def run(self, *arguments: object, accepts: tuple[int, ...] = (0,)) -> str:
        """Run a command in `code`, log what it prints, and return its standard output."""
        words = [str(one) for one in arguments]
        done = subprocess.run(
            words,
            cwd=self.code,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_SECONDS,
            check=False,
        )
        with (self.folder / "commands.log").open("a") as log:
            log.write(f"$ {' '.join(words)}\n{done.stdout}{done.stderr}\n")
        if done.returncode not in accepts:
            said = (done.stdout + done.stderr)[-3000:]
            raise Failed(f"{' '.join(words[:3])} ended with {done.returncode}:\n{said}")
        return done.stdout

    def tofu(self, name: str, *arguments: object) -> str:
        """Run a command of OpenTofu."""
        return self.run(self.tools / "bin/tofu", name, "-no-color", *arguments)

    def rest(self, method: str, path: str, body: object = None) -> Any:
        """Send a request to the lab's Resource Manager."""
        given = self.environment
        form = {
            "grant_type": "client_credentials",
            "client_id": given["AZURE_CLIENT_ID"],
            "client_secret": given["AZURE_CLIENT_SECRET"],
            "scope": f"{ARM}/.default",
        }
        port = int(self.lab["proxy"].rpartition(":")[2])
        with closing(LoopbackClient(port, Path(self.lab["ca"]))) as client:
            token = client.request(
                "POST",
                f"https://login.microsoftonline.com/{self.lab['tenant']}/oauth2/v2.0/token",
                headers={"content-type": "application/x-www-form-urlencoded"},
                body=urlencode(form).encode(),
            )
            headers = {
                "authorization": f"Bearer {json.loads(token.body)['access_token']}",
                "content-type": "application/json",
            }
            data = b"" if body is None else json.dumps(body).encode()
            response = client.request(method, ARM + path, headers=headers, body=data)
        if response.status >= 400:
            raise Failed(f"{method} {path}: {response.status} {response.body.decode()}")
        return json.loads(response.body or b"null")
