"""A `drengine.lock` that an earlier version wrote still verifies. Never rewrite a sample."""

from pathlib import Path

from drengine.kit.config_file import load_config
from drengine.kit.format.chain import verify_chain
from drengine.kit.lock import read_lock

WORDS_OF_VERSION_2 = (
    "kayak engine fossil agent orchid quartz valley kettle bronze tractor canoe scarf"
)


def test_a_lock_of_the_first_format_gives_the_chain_and_the_kits_id():
    lock = read_lock(Path(__file__).parent / "locks/v1.lock")
    verified = verify_chain(lock.versions, words=WORDS_OF_VERSION_2)
    newest = verified.chain[-1]
    assert (lock.problem, verified.unused, verified.outdated) == ("", {}, "")
    assert (newest.number, newest.kit_id, newest.protects_runbooks) == (3, lock.kit_id, True)
    assert newest.content.people.find_person("ines").roles == ("security-officer",)


def test_the_sql_servers_of_an_earlier_configuration_equal_those_that_were_signed():
    config = load_config(Path(__file__).parent / "locks/sql-servers.yaml").config
    lock = read_lock(Path(__file__).parent / "locks/sql-servers.lock")
    signed = verify_chain(lock.versions, words=config.fingerprint).chain[-1].content.config
    assert config.named_servers == signed.named_servers
    assert {server["instance"]: sorted(server["keys"]) for server in signed.named_servers} == {
        "SQL01\\PROD": ["backup-key", "tde-key/1a4d3b9b393c4678831ccc60def75379"],
        "SQL02": ["tde-key"],
    }
