"""The key register says what an inventory knows of each key."""

import csv
from base64 import urlsafe_b64encode

import pytest

from drengine.evidence.report.key_register import NOT_RECORDED, key_register, register_csv

HSM = "https://hsm.managedhsm.azure.net"
DAY = 86_400


def key(name, version="v1", **more):
    known = {"name": name, "version": version, "kty": "oct-HSM", "enabled": True, "created": DAY}
    return known | more


def inventory(*keys, **more):
    return {"hsm": {"name": "hsm", "uri": f"{HSM}/"}, "keys": keys, "gaps": [], **more}


def test_a_rotated_key_has_its_first_date_and_the_values_of_its_newest_version():
    modulus = urlsafe_b64encode(b"\xff" * 384).decode()
    newest = key("tde", "a", kty="RSA-HSM", n=modulus, created=9 * DAY, exp=40 * DAY)
    aes, tde = key_register(inventory(newest, key("tde", "b"), key("aes")), {})
    assert (tde.size, tde.versions, tde.version) == ("3072", "2", "a")
    assert [tde.created, tde.last_rotation] == ["1970-01-02", "1970-01-10"]
    assert (tde.expires, aes.size, aes.last_rotation) == ("1970-02-10", NOT_RECORDED, "never")


def test_each_key_lists_only_its_own_consumers():
    linked = [{"uri": f"{HSM}/keys/b/1"}, {"uri": "https://other.vault.azure.net/keys/d/1"}]
    instance = {"name": "mi", "protector": {"uri": f"{HSM}/keys/A/1"}, "keys": linked}
    roles = [{"scope": "/keys/c", "role": "user", "principal": "AB"}]
    found = inventory(*map(key, "abcd"), instances=[instance], roles=roles)
    assert [row.consumers for row in key_register(found, {"signer": "ab"})] == [
        "SQL managed instance mi",
        "SQL managed instance mi (linked)",
        "application signer (has a role)",
        "none found",
    ]


def test_after_an_incomplete_search_no_key_looks_unused():
    (row,) = key_register(inventory(key("a"), gaps=["a subscription"]), {})
    assert "incomplete" in row.consumers


@pytest.mark.parametrize("cell", ["'007", "'1e5", "'2026-03", "'mar-1", "'TRUE", "'-a1", "tde-1"])
def test_a_name_stays_text_in_a_spreadsheet(cell):
    written = register_csv(key_register(inventory(key(cell.lstrip("'"))), {}))
    (row,) = csv.DictReader(written.decode("utf-8-sig").splitlines())
    assert row["key"] == cell


@pytest.mark.parametrize("delimiter", [",", ";", "\t"])
@pytest.mark.parametrize("name", ["a;=2+2;", 'a;"=2+2', "a; @b", "a\t+2", "a\n-2"])
def test_no_part_of_a_name_is_a_formula_whatever_a_spreadsheet_splits_at(name, delimiter):
    roles = [{"scope": "/keys/a", "role": "user", "principal": "ab"}]
    written = register_csv(key_register(inventory(key("a"), roles=roles), {name: "ab"}))
    rows = csv.reader(written.decode("utf-8-sig").splitlines(), delimiter=delimiter)
    first_characters = {cell.strip()[:1] for row in rows for cell in row}
    assert first_characters.isdisjoint("=+@-")
