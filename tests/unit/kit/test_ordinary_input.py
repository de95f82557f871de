"""Files, paths and shares as people have them: nothing is misread in silence."""

import errno
import os
import stat
from dataclasses import replace

import pytest
from support import domain_writer
from support.kits import CONFIG, Site, first_content, with_person

from drengine.ceremony.documents.domain import describe_domain
from drengine.common import files
from drengine.common.errors import InputError, RunbookError
from drengine.host.home import Home
from drengine.host.notifications.addresses import read_addresses
from drengine.host.reporter import Reporter
from drengine.host.runbooks.validate import validate
from drengine.kit.config_file import (
    load_config,
    require_unambiguous,
    save_config,
    warn_of_misreading,
)
from drengine.kit.join import read_custodian_domain
from drengine.kit.storage import kit_address
from drengine.runbook.yaml import parse_yaml
from drengine.runs.plans.inputs_file import read_inputs

WORDS = " ".join(["acorn"] * 12)
REQUIRED = f"fingerprint: {WORDS}\nhsm: {CONFIG.hsm}\ncontainer_url: {CONFIG.container_url}\n"


class Notices(Reporter):
    def __init__(self):
        self.texts = []

    def notice(self, text):
        self.texts.append(text)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def write_config(folder):
    def write(more="", kit="kit"):
        (folder / "drengine.yaml").write_text(f"kit: {kit}\n{REQUIRED}{more}\n")
        return folder / "drengine.yaml"

    return write


def warnings_of(path):
    file, notices = load_config(path), Notices()
    warn_of_misreading(file, file.address, notices)
    return notices.texts


@pytest.mark.parametrize(
    "value",
    [
        "+41 44 555 0100 #4711",
        "Teams channel #dr-oncall",
        "ask in #oncall or call Ada",
        "Ada Lovelace, chat #oncall",
        "the network people #net-ops\r",
        "#dr-oncall",
        r'"K:\team"',
        r'"K:\\dr\team"',
        r'"..\team\new"',
        r'"file:C:\temp"',
        r'"\\nas\team"',
    ],
)
def test_a_value_that_loses_a_part_is_ambiguous(value):
    assert list(parse_yaml(f"a: 1\nb: {value}\n", "f.yaml").ambiguous) == [("b",)]


@pytest.mark.parametrize(
    "value",
    [
        "+41 44 555 0100 # 4711",
        "+41 44 555 0100  #4711",
        "+41 44 555 0100 #after hours",
        "Restore the keys #TODO",
        "Restore the keys #re-check in May",
        "spare #old-name",
        "env:TEAMS #4711",
        "'Teams channel #dr-oncall'",
        "#not set yet",
        r"K:\team",
        r"'K:\team'",
        r'"K:\\team\\M\u00fcller"',
        r'"two\nlines"',
    ],
)
def test_ordinary_comments_and_escapes_are_not_ambiguous(value):
    assert not parse_yaml(f"b: {value}\n", "f.yaml").ambiguous


def test_a_cut_contact_is_refused_for_signing_and_otherwise_read_with_a_warning(write_config):
    path = write_config("objectives:\n  rto: 4h #4712\ncontacts:\n  network: +41 44 555 0100 #4711")
    with pytest.raises(RunbookError, match=r"drengine.yaml:8:12: '#4711' starts a YAML comment"):
        require_unambiguous(path)
    assert load_config(path).config.contacts == {"network": "+41 44 555 0100"}
    (warning,) = warnings_of(path)
    assert "'#4711'" in warning


def test_a_file_that_drengine_writes_is_never_ambiguous(folder):
    texts = ("0100 #4711", "Teams channel #dr-oncall", r"K:\team", "K:\team\new", "#dr-oncall")
    contacts = {f"team #{number}": text for number, text in enumerate(texts)}
    config = replace(CONFIG, kit="/mnt/dr #2", fingerprint=WORDS, contacts=contacts)
    save_config(folder / "drengine.yaml", config)
    file = load_config(folder / "drengine.yaml")
    assert (file.config, file.ambiguities) == (config, ())


def test_inputs_and_addresses_of_an_incident_are_read_with_a_warning(folder):
    (folder / "inputs.yaml").write_text("reason: ticket #4711")
    notices = Notices()
    assert read_inputs(folder / "inputs.yaml", {}, warn=notices) == {"reason": "ticket"}
    assert "inputs.yaml:1:9: '#4711'" in notices.texts.pop()
    (folder / "to.yaml").write_text("- apprise: file:hook #2")
    assert read_addresses(folder / "to.yaml", notices) == [{"apprise": "file:hook"}]
    assert "to.yaml:1:12: '#2'" in notices.texts.pop()


def write_extension(path, second_step):
    path.write_text(
        "apiVersion: drengine/v1\nkind: Runbook\nname: ours\nextends: mhsm-full-recovery\nsteps:\n"
        "  - {id: first, after: declare, action: command, with: {run: [echo]}}\n"
        f"  - id: second\n    action: command\n    with: {{run: [echo]}}\n    {second_step}\n"
    )
    return [error.message for error in validate(Home(path.parent / "home"), str(path))[1]]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("after:", "10:5: `after` of step 'second' is empty"),
        ("before: ''", "10:5: `before` of step 'second' is empty"),
        ("title: Tell the team # by phone", ""),
        ("title: Post in #dr-oncall", "10:12: '#dr-oncall' starts a YAML comment"),
    ],
)
def test_validate_names_an_empty_place_and_a_cut_title(folder, line, message):
    errors = write_extension(folder / "ours.yaml", line)
    assert [message in error for error in errors] == ([True] if message else [])


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        (r"\\files\dr\kit", "Mount the share"),
        (r"\filesdrkit", "Mount the share"),
        (r"K:\kit", "Mount the share"),
        ("K:/kit", "Mount the share"),
        ("K:kit", "Mount the share"),
        ("dr.blob.core.windows.net/kit", "Write https://dr.blob.core.windows.net/kit$"),
        ("https:/dr.blob.core.windows.net/kit", "Write https://dr.blob.core.windows.net/kit$"),
        ("dr.blob.core.windows.net/kit?sig=x", "Write https://dr.blob.core.windows.net/kit$"),
    ],
)
def test_a_windows_path_or_a_blob_address_without_https_is_no_folder(typed, hint):
    with pytest.raises(InputError) as caught:
        kit_address(typed)
    assert f"{caught.value.hint}$".startswith(hint)


@pytest.mark.parametrize("typed", ["/mnt/k/kit", "/mnt/dr.blob.core.windows.net/kit", "/a/b:c"])
def test_a_mount_point_is_a_folder(typed):
    assert kit_address(typed) == typed


def test_a_kit_that_is_already_in_such_a_folder_opens_with_a_warning(folder, write_config):
    local = folder / r"\\files\dr\kit"
    (local / "versions").mkdir(parents=True)
    assert kit_address(r"\\files\dr\kit") == kit_address(str(local)) == str(local)
    (warning,) = warnings_of(write_config(kit=f"'{local}'"))
    assert "is read as a local folder" in warning


def test_a_file_may_name_the_share_as_windows_does_if_the_mount_is_given(write_config):
    path, notices = write_config(kit=r"K:\kit"), Notices()
    require_unambiguous(path)
    warn_of_misreading(load_config(path), "/mnt/k/kit", notices)
    assert (notices.texts, len(warnings_of(path))) == ([], 1)


@pytest.mark.parametrize(
    "value", ["env:TEAMS", "[env:TEAMS]", "\n  - apprise: env:TEAMS", "to.yaml", "[to.yaml]"]
)
def test_notify_takes_what_the_option_of_init_takes(folder, write_config, value):
    (folder / "to.yaml").write_text("- apprise: env:TEAMS")
    path = write_config(f"notify: {value}")
    config = load_config(path).config
    assert config.notify == [{"apprise": "env:TEAMS"}]
    save_config(path, replace(config, standby="spare"))
    assert f"notify: {value}" in path.read_text()


def test_a_url_under_notify_is_refused_without_being_shown(write_config):
    with pytest.raises(RunbookError, match=r":5:10: notify: a chat's URL is a secret") as caught:
        load_config(write_config("notify: [https://example.org/hook]"))
    assert "example.org" not in caught.value.message


def test_a_missing_file_of_addresses_stops_signing_but_no_recovery(write_config):
    path = write_config("notify: gone.yaml")
    with pytest.raises(InputError, match=r"gone\.yaml"):
        require_unambiguous(path)
    assert "gone.yaml" in warnings_of(path)[0]


@pytest.mark.parametrize("number", [errno.EINVAL, errno.ENOTSUP])
def test_a_share_that_refuses_to_sync_a_folder_holds_a_kit(folder, monkeypatch, number):
    def fsync(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(number, os.strerror(number))

    monkeypatch.setattr(files.os, "fsync", fsync)
    site = Site(folder)
    site.change(lambda content: with_person(content, "ada", "owner"))
    with site.open("ada", words=site.words) as kit:
        assert (kit.version.number, kit.problem) == (2, None)


def test_the_original_domain_file_is_accepted_after_init_read_a_resaved_one(folder):
    original = domain_writer.write_domain(
        [domain_writer.person(number) for number in (1, 2, 3)], 2
    ).data
    (folder / "sd.json").write_bytes(original)
    resaved = f"\ufeff{original.decode().strip()}\n".replace("\n", "\r\n").encode("utf-16-le")
    described = describe_domain(resaved)
    with Site(folder, first_content(domain=described)).open() as kit:
        assert read_custodian_domain(kit, folder / "sd.json").sha256 == described["sha256"]
