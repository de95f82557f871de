"""A colleague who runs the first commands of Microsoft's procedure, and then stops.

The procedure: https://learn.microsoft.com/azure/key-vault/managed-hsm/disaster-recovery-guide
"""

import shlex
from pathlib import Path

from campaigns.estates.generate import HOME, PARTNER
from campaigns.estates.incidents.azure import Azure
from campaigns.estates.incidents.estate import REQUIRED_TAG
from campaigns.estates.incidents.story import Story
from campaigns.estates.incidents.terminals import Room
from drengine.lab import commands

NEW_NAME = "contoso--byhand"
_MINUTES = {"create": 20, "security-domain upload": 5, "update-hsm": 2}
"""How long Azure works on the commands that the colleague doesn't wait for."""


def begin_rebuild(story: Story, azure: Azure, room: Room, folder: Path, backup: str) -> str:
    """Run some of the commands; return the name of the new HSM.

    Parameters:
        backup: the folder of the lost HSM's newest backup.
    """
    dice = story.chance("colleague")
    is_name_free = story.loss == "purged"
    name = azure.spec.source_hsm if is_name_free and dice.random() < 0.5 else NEW_NAME
    steps = _list_commands(story, azure, folder, backup)
    if story.loss == "region-lost":
        steps = steps[:-2]  # the backup account takes no restore point while its region is down
    for verb, arguments in steps[: dice.choice((1, 2, 4, 5, 6, 7, 7))]:
        target = [] if verb.endswith("restore-blob") else ["--hsm-name", name]  # it runs offline
        command = shlex.join(["az", "keyvault", *verb.split(), *target, *arguments])
        ended = azure.teams.run_as_operator(command)
        room.note(f"colleague$ {command}   # ended with {ended.returncode}")
        assert ended.returncode == 0, ended.stderr
        azure.wait(minutes=_MINUTES.get(verb, 1))
    return name


def _list_commands(
    story: Story, azure: Azure, folder: Path, backup: str
) -> list[tuple[str, list[str]]]:
    spec, domain = azure.spec, azure.lab["security_domain"]
    certificate, blob = (str(folder / file) for file in ("exchange.cer", "restore-blob.json"))
    group = ["--resource-group", spec.resource_group, "--no-wait"]
    create = ["--location", PARTNER if story.loss == "region-lost" else HOME]
    create += ["--administrators", commands.status(azure.home)["object_id"]]
    create += ["--retention-days", "90"]
    if "policies" in story:
        create += ["--enable-purge-protection", "true", "--tags", f"{REQUIRED_TAG}=4711"]
    decrypt = ["--sd-exchange-key", certificate, "--sd-file", domain["file"]]
    decrypt += ["--sd-wrapping-keys", *domain["keys"][:2], "--sd-file-restore-blob", blob]
    storage = ["--storage-account-name", spec.storage_account]
    storage += ["--blob-container-name", spec.container, "--use-managed-identity", "true"]
    return [
        ("create", [*group, *create]),
        ("security-domain init-recovery", ["--sd-exchange-key", certificate]),
        ("security-domain restore-blob", decrypt),
        ("security-domain upload", ["--sd-file", blob, "--restore-blob", "--no-wait"]),
        ("update-hsm", [*group, "--mi-user-assigned", azure.lab["identity"]["id"]]),
        ("backup start", storage),
        ("restore start", [*storage, "--backup-folder", backup]),
    ]
