from support import domain_writer

from drengine.ceremony.crypto.jwe import derive_content_key


def test_a_content_key_is_the_first_block_for_its_tag():
    master = bytes(range(32))
    assert derive_content_key(master, "hsm_backup") == domain_writer.content_key(
        master, "hsm_backup"
    )
    assert derive_content_key(master, "hsm_backup") != derive_content_key(master, "other")
