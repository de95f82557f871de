"""Keys and trust folders, without the command line."""

import pytest

from drengine.common.errors import InputError
from drengine.engine.trust.enroll import KeyToEnrol
from drengine.engine.trust.keys import make_key, public_pem
from drengine.host.home import Home
from drengine.host.reporter import Reporter
from drengine.host.signing_keys import existing_key, read_public_key, remove_key, trust_key


class Notices(Reporter):
    def __init__(self) -> None:
        self.lines: list[str] = []

    def notice(self, text: str) -> None:
        self.lines.append(text)


@pytest.fixture
def public(tmp_path):
    path = tmp_path / "ada.pub.pem"
    path.write_text(public_pem(make_key()))
    return path


def test_a_key_is_trusted_with_its_roles_and_removed_by_a_prefix_of_its_id(tmp_path, public):
    folder, key, notices = tmp_path / "trust", read_public_key(public), Notices()
    roles = ("security-officer", "security-oficer")
    trusted = trust_key(folder, KeyToEnrol("ada", key.kind, key.text, roles), notices)
    assert (trusted.key, set(trusted.roles), trusted.approver) == (key, set(roles), "ada")
    (warning,) = notices.lines
    assert "'security-oficer'" in warning
    assert remove_key(Home(tmp_path / "home"), folder, "ada", key.keyid[:16]) == key.keyid
    assert existing_key(folder, "ada") is None


def test_an_ordinary_key_is_not_accepted_as_a_passkey(public):
    with pytest.raises(InputError, match="not a passkey"):
        read_public_key(public, must_be_passkey=True)
