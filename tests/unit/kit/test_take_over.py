"""A trust folder adds to a kit's people, and undoes nothing that owners have decided."""

import pytest
from support.kits import first_content, public_key, with_person

from drengine.engine.trust.enroll import KeyToEnrol, add_or_remove_address, enrol
from drengine.kit.format.members import change_roles, remove
from drengine.protect.init.draft import with_trust

PEOPLE = with_person(first_content(), "ada", "operator", "database-owner").people


def entry(name, key="", **more):
    return KeyToEnrol(name, "p256", public_key(key or name).public, **more)


def test_people_sealers_addresses_and_dates_are_taken_over_once(tmp_path):
    sam = entry("sam", roles=("owner", "database-owner"), until="2030-01-01T00:00:00Z")
    enrol(tmp_path, sam, entry("engine", sealer=True))
    add_or_remove_address(tmp_path, "https://dr.example.org")
    warnings = []
    people = with_trust(PEOPLE, tmp_path, warnings.append)
    assert people.find_person("sam").roles == ("database-owner",)
    assert "sam=owner" in warnings[0]
    assert people.find_person("sam").keys[0].not_after_ms == 1_893_456_000_000
    assert public_key("engine") in people.sealers
    assert people.register.addresses == ("https://dr.example.org",)
    assert with_trust(people, tmp_path, warnings.append) == people


@pytest.mark.parametrize(
    ("people", "entries"),
    [
        (remove(PEOPLE, "ada", 5), [entry("ada", roles=("x",)), entry("ada", sealer=True)]),
        (remove(PEOPLE, "ada", 5), [entry("ADA", "new")]),
        (remove(PEOPLE, "ada", 5), [entry("alias", "ada")]),
        (
            change_roles(PEOPLE, "ada", 5, drop=["database-owner"]),
            [entry("ada", roles=("database-owner",))],
        ),
        (PEOPLE, [entry("olga", "new")]),
    ],
    ids=["removed", "removed, new key", "renamed", "dropped role", "second key of an owner"],
)
def test_a_folder_gives_nothing_back_and_says_so(tmp_path, people, entries):
    enrol(tmp_path, *entries)
    warnings = []
    assert with_trust(people, tmp_path, warnings.append) == people
    assert warnings
