"""Where recorded traffic of Azure is: beside the checkout. tests/README.md names its sources."""

from pathlib import Path
from typing import Final

import pytest

_CHECKOUT: Final = Path(__file__).resolve().parents[2]
FOLDER: Final = _CHECKOUT.parent / "shared" / "azure"
KEY_VAULT_RECORDINGS: Final = FOLDER / "recordings" / "keyvault"
SQL_RECORDINGS: Final = FOLDER / "recordings" / "sql"
VECTORS: Final = FOLDER / "vectors"
RESPONSES: Final = FOLDER / "responses"

SKIP_REASON: Final = "the recordings of Azure (../shared/azure) are absent"
needs_recordings: Final = pytest.mark.skipif(not FOLDER.exists(), reason=SKIP_REASON)
"""Skips only if the whole folder is absent, so that a file which is missing in it fails a test."""
