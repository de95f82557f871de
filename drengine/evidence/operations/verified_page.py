"""Write the page that shows a verified package's sign-offs, which its signed record can't show."""

from collections.abc import Sequence
from contextlib import suppress
from itertools import chain, count
from os.path import lexists
from pathlib import Path

from drengine.common.errors import DrError
from drengine.common.files import write_new
from drengine.common.system import CARRIED_MODE
from drengine.evidence.bundle.package import SignedPackage
from drengine.evidence.report.render import render_page
from drengine.host.home import Home


def write_verified_page(
    home: Home, path: Path, signed: SignedPackage, signature: Sequence[str], result: Sequence[str]
) -> Path | None:
    """Write the page beside the package, or else in the state directory; None if neither works.

    Parameters:
        signature, result: the verifier's lines before and after the sign-offs.
    """
    path = path if path.is_file() else path.resolve()  # never inside a package's folder
    page = render_page(
        "verified.html.j2",
        name=path.name,
        signed=signed,
        signature=signature,
        result=result,
        now_ms=home.clock().now_ms(),
    )
    for folder in (path.parent, home.folder / "verified"):
        with suppress(OSError, DrError):
            return _write_once(folder, path.name.removesuffix(".zip"), page.encode())
    return None


def _write_once(folder: Path, stem: str, page: bytes) -> Path:
    """Return the file that has this page already, or write it under the first free name."""
    endings = chain([""], (f"-{number}" for number in count(2)))
    files = (folder / f"{stem}.verified{ending}.html" for ending in endings)
    file = next(file for file in files if not lexists(file) or _has(file, page))
    if not file.exists():
        write_new(file, page, "the verified page", mode=CARRIED_MODE, make_folder=True)
    return file


def _has(file: Path, page: bytes) -> bool:
    return file.is_file() and file.stat().st_size == len(page) and file.read_bytes() == page
