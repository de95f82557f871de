"""Only an owner's signature lets sealed shares pass through the kit."""

import pytest
from support import kits

from drengine.common.errors import RunbookError
from drengine.kit.config_file import load_config
from drengine.kit.options import KitOptions
from drengine.protect.init.draft import with_options
from drengine.protect.init.request import InitRequest


def test_the_kind_is_signed_only_if_init_was_given_one():
    chosen = with_options(kits.CONFIG, InitRequest(KitOptions(), ceremony="connected"))
    assert chosen.signed_part()["ceremony"] == "connected"
    assert "ceremony" not in kits.CONFIG.signed_part()


def test_an_unsigned_edit_is_ignored(tmp_path):
    site = kits.Site(tmp_path)
    with site.open(config=site.write_config(ceremony="Connected")) as kit:
        assert (kit.edits, kit.config.ceremony) == ({"ceremony": "connected"}, "")


def test_an_unknown_kind_is_refused(tmp_path):
    with pytest.raises(RunbookError, match="offline or connected"):
        load_config(kits.Site(tmp_path).write_config(ceremony="online"))
