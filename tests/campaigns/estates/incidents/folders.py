"""Fill the operator's folder, as somebody else did long before the loss."""

import shutil
from pathlib import Path

from cryptography import x509

from campaigns.estates.incidents.azure import Azure
from campaigns.estates.incidents.story import Story
from drengine.lab.hsm.domain import new_domain, wrap_domain

RIGHT_DOMAIN = "security-domain.json"
"""Nothing in this name says to which HSM the file belongs."""


def fill_folder(story: Story, azure: Azure, folder: Path) -> None:
    if "wrong-domain" in story:
        _add_wrong_domain(azure, folder)
    elif "untidy-folder" in story:
        add_right_domain(azure, folder)
        _add_wrong_domain(azure, folder)
        beginning = (folder / RIGHT_DOMAIN).read_bytes()[:4000]
        (folder / f"{azure.spec.source_hsm}-SD (1).json").write_bytes(beginning)
        (folder / "inventory.json").touch()
        (folder / "parameters.json").write_text('{"location": "eastus"}', encoding="utf-16")
    elif "no-kit" in story:
        shutil.copy(azure.lab["security_domain"]["file"], folder)


def add_right_domain(azure: Azure, folder: Path) -> None:
    shutil.copy(azure.lab["security_domain"]["file"], folder / RIGHT_DOMAIN)


def name_wrong_domain(azure: Azure) -> str:
    return f"{azure.neighbor_hsm}-SD.json"


def _add_wrong_domain(azure: Azure, folder: Path) -> None:
    """Write the domain of another HSM. It has the same custodians, so their keys open it."""
    files = map(Path, azure.lab["security_domain"]["certificates"])
    certificates = [x509.load_pem_x509_certificate(file.read_bytes()) for file in files]
    domain = wrap_domain(new_domain(), certificates, azure.spec.required)
    (folder / name_wrong_domain(azure)).write_text(domain)
