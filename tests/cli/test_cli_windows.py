"""What works on Windows, as far as Linux can show it, and keys on drives without permissions."""

import os
import subprocess
import sys
import tarfile
from importlib import import_module
from pathlib import Path

import pytest

from drengine.cli import terminal
from drengine.common import system
from drengine.common.errors import KitUnavailable, UsageError
from drengine.common.system.windows import others_in
from drengine.kit.storage import Folder

ROOT = Path(__file__).resolve().parents[2]
ME = "S-1-5-21-1-2-3-1001"

# Libraries choose by sys.platform, so only drengine's own imports see what Windows has.
WITHOUT_POSIX = r"""
import builtins, importlib, os, re, sys, types
from pathlib import Path

MODULES = {"fcntl", "grp", "pty", "pwd", "readline", "resource", "syslog", "termios", "tty"}
NAMES = re.compile(
    r"O_(CLOEXEC|DIRECTORY|NONBLOCK|NOFOLLOW)|gete?[ug]id|fork|pread|uname|sysconf"
    r"|SIG(HUP|KILL|PIPE|ALRM|STOP)|CLOCK_.*|clock_gettime.*|AF_UNIX"
)
real = builtins.__import__

def as_on_windows(name, scope=None, *rest, **more):
    module = real(name, scope, *rest, **more)
    if (scope or {}).get("__name__", "").startswith("drengine"):
        assert name not in MODULES, f"{scope['__name__']} imports {name}"
        if name in ("os", "signal", "socket", "time"):
            kept = {k: v for k, v in vars(module).items() if not NAMES.fullmatch(k)}
            return types.SimpleNamespace(**kept)
    return module

builtins.__import__ = as_on_windows
from drengine.common import system
system.IS_WINDOWS, system.CARRIED_MODE, system.user_id = True, 0o644, lambda: "user"
from drengine.cli.main import ON_WINDOWS, run

for name, only in ON_WINDOWS.items():
    for words in [[name, one] for one in only] or [[name]]:
        assert run([*words, "--help"]) == 0, words
for late in "cli.check.scan_screen cli.check.scan_jobs cli.crash cli.evidence.package_screen cli.decisions.approve_waiting host.signing_keys azure.auth azure.kit_container".split():
    importlib.import_module(f"drengine.{late}")
for line in ("explain H04", "ceremony contribute --help", "verify bundle --trust trust"):
    assert run(line.split()) == 0, line

# A sign-off is passed on, so only the key may get an ACL of its own.
private = []
system.windows = types.SimpleNamespace(
    create_private=lambda path: private.append(path) or os.open(path, os.O_CREAT | os.O_WRONLY),
    try_lock=lambda _: True, lacks_acls=lambda _: False,
    user_sid=lambda: "user", acl_of=lambda _: "", others_in=lambda *_: [],
)
os.environ["PASS"] = "a long passphrase"
for line in (
    "key init manager.key --passphrase env:PASS",
    "evidence review bundle --as manager --role management --finding Accepted --key manager.key"
    " --passphrase env:PASS",
    "key trust trust manager --public manager.pub.pem",
    "verify bundle --trust trust",
):
    assert run(line.split()) == 0, line
from drengine.evidence.bundle.package_archive import STATEMENT, write_archive
write_archive(Path("a.zip"), {STATEMENT: Path("bundle/manifest.json")})
assert len(private) == 1, private
"""


@pytest.fixture
def python_beside_bundle(home, tmp_path):
    del home
    with tarfile.open(ROOT / "tests/replay/bundles/2026-12-22.tar.xz") as packed:
        packed.extractall(tmp_path, filter="data")

    def python(*words, **variables):
        env = {**os.environ, "PYTHONPATH": str(ROOT), **variables}
        line = [sys.executable, *words]
        return subprocess.run(line, cwd=tmp_path, env=env, capture_output=True, check=False)

    return python


@pytest.mark.slow
def test_the_commands_for_windows_import_nothing_that_only_posix_has(python_beside_bundle):
    done = python_beside_bundle("-c", WITHOUT_POSIX)
    assert done.returncode == 0, done.stderr.decode()


def test_without_openssl_the_verifier_fails_and_names_it(python_beside_bundle, tmp_path):
    done = python_beside_bundle(ROOT / "templates/verify.py", "bundle", "trust", PATH=str(tmp_path))
    assert (done.returncode, b"install openssl" in done.stdout) == (9, True)


@pytest.fixture(scope="module")
def flag_copied():
    """Import the modules that copy `IS_WINDOWS`, or they keep a test's value for all later tests."""
    for path in (ROOT / "drengine").rglob("*.py"):
        if "IS_WINDOWS" in path.read_text(encoding="utf-8"):
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            import_module(module.removesuffix(".__init__"))


@pytest.mark.usefixtures("flag_copied")
@pytest.mark.parametrize("name", ["run", "lab", "approval import", "evidence seal"])
def test_other_commands_say_that_they_need_linux(command, monkeypatch, name):
    monkeypatch.setattr(system, "IS_WINDOWS", True)
    ended = command(*name.split(), "-o", "json")
    assert (ended.code, f"{name}' needs Linux" in ended.document["message"]) == (2, True)
    assert command("key", "init", "--help").code == command("key", "--help").code == 0


@pytest.mark.parametrize(
    ("sddl", "others"),
    [
        (f"O:{ME}D:P(A;;FA;;;{ME})", []),
        (f"O:BAD:AI(A;ID;FA;;;SY)(A;ID;FA;;;BA)(A;ID;FA;;;{ME})(D;;FA;;;WD)", []),
        (f"O:{ME}D:AI(A;ID;0x1200a9;;;BU)(A;ID;0x1301bf;;;AU)", ["Authenticated Users", "Users"]),
        (f"O:{ME}1D:P(A;;FA;;;OW)", [f"{ME}1"]),
        (f'O:{ME}D:(XA;;FR;;;WD;(@User.Title=="PM"))', ["Everyone"]),
        (f"O:{ME}D:NO_ACCESS_CONTROL", ["Everyone"]),
        (f"O:{ME}", ["Everyone"]),
    ],
)
def test_an_acl_is_private_with_only_the_user_and_administrators(sddl, others):
    assert others_in(sddl, ME) == others


@pytest.mark.parametrize("name", [r"..\x", "C:x", "x:stream"])
def test_a_name_from_a_kit_stays_in_its_folder_on_windows(tmp_path, monkeypatch, name):
    (tmp_path / name).write_bytes(b"x")
    monkeypatch.setattr(system, "IS_WINDOWS", True)
    assert Folder(tmp_path).read(name) is None
    with pytest.raises(KitUnavailable):
        Folder(tmp_path).create(name, b"x")


@pytest.mark.parametrize(("kind", "is_used"), [("vfat", True), ("exfat", True), ("ext4", False)])
def test_a_readable_key_is_used_with_a_note_only_on_fat(
    command, tmp_path, monkeypatch, kind, is_used
):
    device, key, secret = tmp_path.stat().st_dev, tmp_path / "ada.key", tmp_path / "secret"
    mount = f"36 35 {os.major(device)}:{os.minor(device)} / /media/a rw - {kind} /dev/sdb1 rw\n"
    (tmp_path / "mounts").write_text(mount)
    monkeypatch.setattr(system, "MOUNTS", tmp_path / "mounts")
    monkeypatch.setenv("PASS", "a long passphrase")
    secret.write_text("a long passphrase")
    assert command("key", "init", key, "--passphrase", "env:PASS").code == 0
    for file in (key, secret):
        file.chmod(0o755)
    join = ("join", "--name", "ada", "--key", key, "--out", tmp_path / "ada.json", "--passphrase")
    assert command(*join, f"file:{secret}").code == 3  # nothing protects this one
    ended = command(*join, "env:PASS")
    assert (ended.code == 0, "Only its passphrase" in ended.err) == (is_used, is_used)


def test_ctrl_v_at_a_hidden_prompt_is_not_tried_as_a_pin(monkeypatch):
    monkeypatch.setattr(terminal, "IS_WINDOWS", True)
    assert terminal.refuse_ctrl_v("1234") == "1234"
    with pytest.raises(UsageError):
        terminal.refuse_ctrl_v("\x16")


def test_a_path_that_starts_with_a_tilde_is_in_the_profile(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(system, "IS_WINDOWS", True)
    assert system.with_home_expanded(["~\\a.key", "~5 min"]) == [str(tmp_path / "a.key"), "~5 min"]
