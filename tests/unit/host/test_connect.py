"""Input files are kept next to the journal; a private key never is."""

import pytest

from drengine.common.errors import InputFileError
from drengine.host.connect import store_input_file

KEY = "-----BEGIN PRIVATE KEY-----\nabc\n-----END PRIVATE KEY-----\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_file_with_a_private_key_is_not_kept(tmp_path, encoding):
    file = tmp_path / "custodians.pem"
    file.write_bytes(KEY.encode(encoding))
    with pytest.raises(InputFileError, match="holds a private key"):
        store_input_file(None, str(file))
