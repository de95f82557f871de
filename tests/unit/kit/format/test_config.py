"""Reading and rewriting drengine.yaml."""

from dataclasses import replace

import pytest
from support.kits import CONFIG, Site

from drengine.common.errors import RunbookError
from drengine.kit.config_file import load_config, save_config
from drengine.kit.open import KitUse
from drengine.kit.options import KitOptions
from drengine.kit.publish import update_file

WORDS, OTHER_WORDS = (" ".join([word] * 12) for word in ("acorn", "zebra"))
TEXT = (
    f"kit: ../kit\nfingerprint: {WORDS}\nhsm: {CONFIG.hsm}\ncontainer_url: {CONFIG.container_url}\n"
)
SECRET = "c2VjcmV0c2VjcmV0"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "drengine.yaml"


@pytest.mark.parametrize(
    ("more", "line"),
    [
        ("standy: spare", 5),
        ("objectives:\n  rpo: 1d\n  rto: 4", 7),
        ("objectives: [4h]", 5),
        ("consumers:\n  signing: nobody", 6),
        (f"storage_sas: {SECRET}", 5),
        (f"\n# sv=2021&sig={SECRET}", 6),
        (f"notify:\n  - webhook: https://example.org/dr\n    secret: whsec_{SECRET}", 6),
    ],
)
def test_a_mistake_is_refused_with_line_and_remedy_and_without_the_secret(path, more, line):
    path.write_text(TEXT + more)
    with pytest.raises(RunbookError) as caught:
        load_config(path)
    assert (caught.value.line, bool(caught.value.hint)) == (line, True)
    assert SECRET not in caught.value.message


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows_is_read_and_rewritten_with_its_comments(path, encoding):
    text = TEXT.replace("hsm:", "\n# production\nhsm:").replace("\n", " \r\n")
    path.write_bytes(text.encode(encoding))
    changed = replace(load_config(path).config, fingerprint=OTHER_WORDS, standby="spare")
    assert (save_config(path, changed), save_config(path, changed)) == (True, False)
    assert load_config(path).config == changed
    assert b"# production" in path.read_bytes()


def test_every_kind_of_value_is_read_as_it_was_written(path):
    config = replace(
        CONFIG,
        kit="/mnt/dr #2: ü",
        fingerprint=WORDS,
        storage_sas="mint:user-delegation",
        objectives={"rto": "4h"},
        consumers={"our: service": "11111111-1111-1111-1111-111111111111"},
        runbooks={"mhsm-full-recovery": "~/ours.yaml"},
        check={"check_restore": False, "expires": ["a secret=2027-03-01"]},
        notify=[{"webhook": "https://example.org/dr", "secret": "env:HOOK"}],
    )
    save_config(path, config)
    assert load_config(path).config == config
    save_config(path, emptied := replace(config, objectives={}, notify=[], storage_sas=""))
    assert load_config(path).config == emptied


def test_a_path_counts_from_the_file_and_a_tilde_is_expanded(path, monkeypatch):
    monkeypatch.setenv("HOME", "/srv/ada")
    path.write_text(TEXT)
    assert load_config(path).address == str(path.parents[1] / "kit")
    path.write_text(TEXT.replace("../", "~/"))
    assert load_config(path).address == "/srv/ada/kit"


def test_the_file_of_a_parent_folder_is_not_used(path, monkeypatch):
    path.write_text(TEXT)
    (below := path.parent / "below").mkdir()
    monkeypatch.chdir(below)
    assert KitOptions().config_path is None
    monkeypatch.chdir(path.parent)
    assert KitOptions().config_path.samefile(path)


def test_a_local_edit_counts_only_where_it_needs_no_signature(tmp_path):
    site = Site(tmp_path)
    config = site.write_config(standby="eves", objectives={"rpo": "1h"})
    with site.open(use=KitUse.READ, config=config) as kit:
        assert (kit.config.standby, kit.config.objectives) == ("", {"rpo": "1h"})


def test_an_outdated_file_undoes_no_signed_change_and_keeps_its_edits(tmp_path):
    site, url = Site(tmp_path), "https://other.blob.core.windows.net/hsm"
    config = site.write_config(standby="spare")
    site.change(lambda old: replace(old, config=replace(old.config, container_url=url)))
    with site.open(config=config) as kit:
        assert kit.config.container_url == url
        update_file(kit)
    saved = load_config(config).config
    assert (saved.container_url, saved.standby, saved.fingerprint) == (url, "spare", site.words)


def test_a_malformed_fingerprint_is_a_mistake_in_the_file_and_not_in_the_kit(path):
    path.write_text(TEXT.replace("acorn ", "", 1))
    with pytest.raises(RunbookError) as caught:
        load_config(path)
    assert caught.value.line == 2


PRINCIPAL = "5e5e5e5e-0000-4000-8000-000000000002"
SERVER = f"""\
  - instance: SQL01\\PROD
    kind: standalone
    credential: ekm
    key: [tde, backups]
    sign_in: 956f6b9d-1111-2222-3333-444455556666
    principal: {PRINCIPAL.upper()}
"""


def test_a_secret_in_the_place_of_a_principal_is_not_shown(path):
    path.write_text(f"{TEXT}sql_servers:\n{SERVER.replace(PRINCIPAL.upper(), 'abc8Q~fake')}")
    with pytest.raises(RunbookError, match="principal is not a GUID") as caught:
        load_config(path)
    assert "abc8Q" not in f"{caught.value} {caught.value.hint}"


def test_the_rows_of_a_sql_server_become_one_instance_with_its_principal(path):
    path.write_text(f"{TEXT}sql_servers:\n{SERVER}{SERVER.replace('ekm', 'other')}")
    (server,) = load_config(path).config.named_servers
    assert (server["instance"], server["principal"]) == ("SQL01\\PROD", PRINCIPAL)
    assert (server["credentials"], server["keys"]) == (["ekm", "other"], ["tde", "backups"])


@pytest.mark.parametrize(
    ("old", "new", "line", "why"),
    [
        ("standalone", "alone", 13, "kind is 'alone'"),
        ("sign_in", "client_id", 16, "unknown key"),
        ("    sign_in", "    # sign_in", 12, "does not go with the earlier row"),
        ("    principal", "    # principal", 12, "principal missing"),
        (PRINCIPAL.upper(), "sql-admins", 17, "principal"),
        ("00002", "00003", 17, "differ in principal"),
        (PRINCIPAL.upper(), "956F6B9D-1111-2222-3333-444455556666", 17, "is the client ID"),
        ("ekm", "{a: b}", 14, "credential is not text"),
    ],
)
def test_a_wrong_row_of_a_sql_server_is_refused_with_its_line(path, old, new, line, why):
    path.write_text(f"{TEXT}sql_servers:\n{SERVER}{SERVER.replace(old, new)}")
    with pytest.raises(RunbookError, match=why) as caught:
        load_config(path)
    assert caught.value.line == line
