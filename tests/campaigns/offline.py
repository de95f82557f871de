"""Install from the offline folder as the manual says, and hold a ceremony, without a network."""

import argparse
import hashlib
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from benchmarks.ceremony_bench import by_contributions, write_ceremony

from drengine.common.installation import manual_pages

ISOLATED = (
    *("unshare", "--map-root-user", "--net"),
    *("sh", "-c", 'PATH="$PATH:/sbin" ip link set lo up && exec "$@"', "sh"),
)
PLANTED = "planted.py"


def documented_commands(page: str) -> list[str]:
    """Return a page's Linux commands for the offline installation."""
    text = manual_pages()[page].read_text()
    return re.findall(r"^\$ (.*drengine-(?:offline|venv).*)$", text, re.MULTILINE)


def plant(wheel: Path, name: str) -> Path:
    """Write a valid wheel with one more file, under this name."""
    changed = wheel.with_name(name)
    changed.write_bytes(wheel.read_bytes())
    with zipfile.ZipFile(changed, "a") as archive:
        archive.writestr(PLANTED, "")
    return changed


class Laptop:
    """A home with a copy of the folder, one Python, and none of this machine's pip settings."""

    def __init__(self, home: Path, folder: Path, python: str) -> None:
        self.home, self.venv = home, home / "drengine-venv"
        self.folder = shutil.copytree(folder, home / "drengine-offline")
        asked = [python, "-c", "import sys; print(sys.executable, end='')"]
        (home / "bin").mkdir()
        (home / "bin" / "python3").symlink_to(
            Path(subprocess.check_output(asked, text=True)).resolve()
        )
        self.environment = {
            "HOME": str(home),
            "PATH": f"{home / 'bin'}:{os.defpath}",
            "PIP_CONFIG_FILE": os.devnull,
            "LANG": "C.UTF-8",
            "COLUMNS": "200",
        }

    def run(self, command: str, exit_code: int = 0) -> str:
        done = subprocess.run(
            ["sh", "-c", command],
            cwd=self.home,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == exit_code, f"{command}: exit {done.returncode}\n{done.stdout}"
        return done.stdout


def install(laptop: Laptop) -> None:
    """Install with a changed wheel, which must fail, and then with added files."""
    checksum, create, pip, _ = documented_commands("installation")
    listing = (laptop.folder / "requirements.txt").read_bytes()
    assert laptop.run(checksum).split()[0] == hashlib.sha256(listing).hexdigest()
    for module in ("venv", "pip"):
        (laptop.home / f"{module}.py").write_text("raise SystemExit('loaded from this folder')")
    laptop.run(create)

    (wheel,) = laptop.folder.glob("wheels/segno-*")
    original = wheel.read_bytes()
    plant(wheel, wheel.name)
    assert "DO NOT MATCH THE HASHES" in laptop.run(pip, exit_code=1)
    assert not list(laptop.venv.rglob("drengine*"))
    print("  A changed wheel is refused, and nothing is installed.")

    wheel.write_bytes(original)
    plant(wheel, "segno-999-py3-none-any.whl")
    plant(wheel, "unlisted-1-py3-none-any.whl")
    # pip prefers a wheel with a build number, and reads hashes from the links of a page.
    preferred = plant(wheel, wheel.name.replace("-py3", "-1-py3"))
    page, digest = wheel.with_name("index.html"), hashlib.sha256(preferred.read_bytes()).hexdigest()
    page.write_text(f'<a href="{preferred.name}#sha256={digest}">segno</a>')
    assert "DO NOT MATCH THE HASHES" in laptop.run(pip, exit_code=1)
    preferred.unlink()
    page.unlink()
    laptop.run(pip)
    assert not list(laptop.venv.rglob(PLANTED))
    print("  Added wheels are refused or ignored.")

    laptop.run("drengine-venv/bin/python -I -m pip check")
    laptop.run("drengine-venv/bin/python -I -c 'import pkcs11._pkcs11, segno'")
    print("  drengine is installed, with the packages for smart cards and QR codes.")


def hold_ceremony(laptop: Laptop) -> None:
    """Open, contribute, combine and verify with the installed command."""
    command = [laptop.venv / "bin" / "drengine", "ceremony"]
    by_contributions(command, laptop.home, write_ceremony(laptop.home), laptop.environment)
    laptop.run(
        ". ~/drengine-venv/bin/activate"
        " && drengine ceremony verify session/transcript.json --blob apart.json"
    )
    print("  A ceremony is combined, and its transcript and blob verify.")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("pythons", nargs="*", default=[sys.executable])
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if not given.isolated:
        if not shutil.which("unshare") or subprocess.call([*ISOLATED, "true"]):
            sys.exit("This needs unshare, ip, and permission to create a user namespace.")
        again = [sys.executable, "-um", "campaigns.offline", "--isolated", *sys.argv[1:]]
        return subprocess.call([*ISOLATED, *again])
    assert [name for _, name in socket.if_nameindex()] == ["lo"]
    for python in given.pythons:
        with tempfile.TemporaryDirectory() as temporary:
            laptop = Laptop(Path(temporary, "José Núñez"), given.folder, python)
            print(f"{laptop.run('python3 -V').strip()}, with loopback only:")
            install(laptop)
            hold_ceremony(laptop)
    return 0


if __name__ == "__main__":
    sys.exit(main())
