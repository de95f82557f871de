"""An unsigned edit of drengine.yaml can't name a secret, or change where one is sent."""

from dataclasses import fields, replace

import pytest
from support.kits import CONFIG, GROUP, Site, first_content
from support.notices import NoticesTo

from drengine.host.sign_in import SignIn
from drengine.kit.format.config import Config, effective_edits, names_secret, without_secrets
from drengine.kit.open import KitUse, open_kit
from drengine.kit.options import KitOptions

OTHER = "https://other.blob.core.windows.net/hsm"
IDENTITY = f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/backups"
PLAIN_MAIL = {"mail": ["ada@example.org"], "from": "dr@example.org", "server": "localhost:25"}
MAIL = {**PLAIN_MAIL, "user": "dr", "password": "env:SMTP"}
HOOK = {"webhook": "https://example.org/dr", "secret": "env:HOOK"}
SIGNED = replace(CONFIG, storage_sas="env:SAS", notify=[MAIL, HOOK], heartbeat="env:BEAT")


@pytest.mark.parametrize(
    "edits",
    [
        {"notify": [{**MAIL, "password": "file:job.key"}]},
        {"notify": [{**MAIL, "server": "localhost:2525"}]},
        {"notify": [{**HOOK, "webhook": "https://example.org/other"}]},
        {"notify": [{**HOOK, "previous_secret": "env:SAS"}]},
        {"notify": [{"apprise": "env:SMTP"}]},
        {"heartbeat": "env:HOOK"},
        {"storage_sas": "file:job.key"},
        {"storage_sas": "prompt:Passphrase"},
        {"container_url": OTHER},
        {"container_url": OTHER, "storage_identity": IDENTITY},
    ],
)
def test_another_secret_or_another_recipient_needs_a_signature(edits):
    objectives = {"objectives": {"rto": "1h"}}
    assert effective_edits(SIGNED, edits | objectives) == objectives


@pytest.mark.parametrize(
    "edits",
    [
        {"notify": [MAIL, HOOK, PLAIN_MAIL]},
        {"notify": [{**MAIL, "mail": ["sam@example.org"], "reminders": 1}]},
        {"notify": [], "heartbeat": ""},
        {"container_url": OTHER, "storage_sas": "mint:user-delegation"},
        {"container_url": OTHER, "storage_sas": "", "storage_identity": IDENTITY},
    ],
)
def test_an_edit_that_sends_no_secret_anywhere_new_counts_at_once(edits):
    assert effective_edits(SIGNED, edits) == edits


def test_the_identity_stays_if_the_sas_that_replaces_it_is_ignored():
    signed = replace(CONFIG, storage_identity=IDENTITY)
    assert effective_edits(signed, {"storage_identity": "", "storage_sas": "env:SAS"}) == {}


@pytest.mark.parametrize("key", [field.name for field in fields(Config)])
def test_no_key_can_name_a_secret(key):
    shapes = {str: "file:job.key", dict: {"name": ["file:job.key"]}, list: [{"x": "file:job.key"}]}
    edit = {key: shapes[type(getattr(CONFIG, key))]}
    assert names_secret(edit)
    assert effective_edits(CONFIG, edit) == {}


def test_a_file_without_a_signed_version_keeps_only_what_needs_no_secret():
    config = without_secrets(replace(SIGNED, notify=[MAIL, PLAIN_MAIL, HOOK]))
    assert config == replace(CONFIG, notify=[PLAIN_MAIL])


def test_the_signed_values_are_used_and_the_warning_says_how_to_sign(tmp_path):
    site, warnings = Site(tmp_path, first_content(config=SIGNED)), []
    options = KitOptions(site.write_config(container_url=OTHER, heartbeat="file:job.key"))
    with open_kit(site.home(), options, SignIn(), KitUse.READ, NoticesTo(warnings.append)) as kit:
        assert (kit.config.container_url, kit.config.heartbeat) == (
            CONFIG.container_url,
            "env:BEAT",
        )
    (warning,) = (text for text in warnings if "Ignored" in text)
    assert "container_url, heartbeat" in warning
    assert warning.endswith("An owner signs it with: drengine init")
