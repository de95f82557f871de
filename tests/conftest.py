"""What holds for every test: nothing leaves this machine, and no verdict hangs on its speed.

An audit hook (see tests/support/network_guard) watches this process and every Python process that the
tests start. It refuses connections and look-ups beyond loopback, and one of them fails the
whole session, even where the code under test swallowed the error.

`make test` leaves out files marked `expensive`, and tests marked `slow` or `tools`; `.ci/run` also
leaves out those marked `long`. A fixture that needs a server or a program requests the fixture
`tools`, which marks every test that uses it.
"""

import gc
import json
import os
import re
import runpy
import shutil
import sys
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from pathlib import Path
from types import LazyImportType
from typing import Any

import hypothesis
import pytest
from support import launcher
from support.challenges import forget_challenges
from support.launcher import GUARD, LEAK_LOG, shortcuts
from support.postgres_server import NoPostgres, PostgresServer, running

from drengine.cli import output
from drengine.common.keyfiles import encryption
from drengine.common.unexpected import RAISE_VARIABLE

hypothesis.settings.register_profile(
    "busy",
    deadline=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
    # `.ci/run` judges a change, so it draws no new examples. The `make` targets do.
    derandomize=bool(os.environ.get("DRENGINE_CI")),
)
hypothesis.settings.load_profile("busy")

# Container images often turn the bytecode cache off. Each of the many child processes would
# then compile drengine again, and each worker all tests.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

os.environ[RAISE_VARIABLE] = "1"

# A lazy name keeps its first value. If that were a test's replacement, later tests would get it.
sys.set_lazy_imports_filter(lambda _importer, name, _names: not name.startswith("drengine."))
for _name in [name for name in sys.modules if name.startswith("drengine.")]:
    for _attribute, _value in list(vars(sys.modules[_name]).items()):
        if isinstance(_value, LazyImportType):
            getattr(sys.modules[_name], _attribute)

_REAL_ROUNDS = encryption.ROUNDS
_SLOW_SECONDS = 400
"""The time limit of a slow test without its own. It shares a core with other such tests."""
_DURATIONS = Path(__file__).with_name("durations.json")
"""The seconds of the longer files, as `.ci/tools/durations.py --record` wrote them."""
_found = pytest.StashKey[list[str]]()

_ALL_EXPENSIVE = re.compile(rb"^pytestmark = .*pytest\.mark\.expensive", re.MULTILINE)
_ALL_SLOW = re.compile(rb"^pytestmark = .*pytest\.mark\.(slow|tools)", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Let .ci/tools/suites say which part it runs."""
    parser.addoption("--part", choices=("quick", "expensive", "rest", "long"))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the files of other parts: importing them takes as long as thousands of tests."""
    part = config.getoption("--part")
    if part not in ("quick", "expensive") or not collection_path.match("test_*.py"):
        return None
    source = collection_path.read_bytes()
    part_of_file = "expensive" if _ALL_EXPENSIVE.search(source) else "quick"
    return True if part_of_file != part or _ALL_SLOW.search(source) else None


def pytest_configure(config: pytest.Config) -> None:
    """Begin to watch; workers of a parallel session write to their controller's file."""
    if LEAK_LOG not in os.environ:
        descriptor, file = tempfile.mkstemp(prefix="leaks-")
        os.close(descriptor)
        os.environ[LEAK_LOG] = file
        others = os.environ.get("PYTHONPATH", "")
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (str(GUARD), others)))
        config.stash[_found] = []
    # a worker's interpreter has begun with the guard already, as any child has
    if not hasattr(config, "workerinput"):
        runpy.run_path(str(GUARD / "sitecustomize.py"))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector off what every test shares; it is most of the heap."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(20_000, 20, 20)
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None]:
    """Mark the tests whose fixtures need tools before `-m` selects, and order the files after."""
    for item in items:
        if "tools" in getattr(item, "fixturenames", ()):
            item.add_marker(pytest.mark.tools)
    yield
    _put_long_files_first(items)
    for item in items:
        is_slow = any(map(item.get_closest_marker, ("slow", "tools", "long")))
        if is_slow and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(_SLOW_SECONDS))


def _put_long_files_first(items: list[pytest.Item]) -> None:
    """Order the files so that no worker starts a long one when the others are nearly done."""
    seconds = json.loads(_DURATIONS.read_bytes())
    items.sort(key=lambda item: -seconds.get(item.nodeid.partition("::")[0], 0))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test whose marker `tools` names a program that is missing."""
    for marker in item.iter_markers("tools"):
        _skip_without(*marker.args)


def _skip_without(*programs: str) -> None:
    for program in programs:
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed")


@pytest.fixture(scope="session")
def tools() -> Callable[..., None]:
    """Mark the test as needing tools; `tools("openssl")` skips it where that program is missing."""
    return _skip_without


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fail the session where anything wanted to leave."""
    if _found not in session.config.stash:
        return
    file = Path(os.environ[LEAK_LOG])
    found = file.read_text().splitlines()
    session.config.stash[_found][:] = found
    file.unlink()
    if found:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Say what wanted to leave."""
    found = config.stash.get(_found, [])
    if found:
        terminalreporter.section("beyond this machine", red=True)
        for line in found:
            terminalreporter.line(line)


@pytest.fixture(scope="session", autouse=True)
def _shortcuts() -> Iterator[None]:
    """Make drengine as cheap in this process as it is in the launcher's forks."""
    with pytest.MonkeyPatch.context() as patch:
        shortcuts.use_cheap_passphrases(patch.setattr)
        shortcuts.hash_installation_once(patch.setattr)
        shortcuts.fork_own_children(launcher.module_command, patch.setattr)
        yield
    launcher.close_shared()


@pytest.fixture(scope="session", autouse=True)
def _own_data_folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep a command without `DRENGINE_HOME`, such as a drill, out of the real state directory."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_DATA_HOME", str(tmp_path_factory.mktemp("data")))
        yield


@pytest.fixture
def real_passphrase_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Encrypt the key files of this process as strongly as the product does."""
    monkeypatch.setattr(encryption, "ROUNDS", _REAL_ROUNDS)


@pytest.fixture(scope="module", autouse=True)
def _no_challenge_is_known() -> None:
    """Keep a file from depending on which other files its worker has run."""
    forget_challenges()


@pytest.fixture(autouse=True)
def _no_warning_was_printed() -> None:
    """Begin each test as a new command begins."""
    output.forget_reported()


@pytest.fixture(scope="session")
def leaks() -> Path:
    """The file that names everything which wanted to leave this machine."""
    return Path(os.environ[LEAK_LOG])


@pytest.fixture(scope="session")
def postgres(tools: object) -> Iterator[PostgresServer]:
    """A real PostgreSQL of this session; each test uses a schema or a database of its own."""
    del tools
    with ExitStack() as ends:
        try:
            server = ends.enter_context(running())
        except NoPostgres as why:
            pytest.skip(str(why))
        yield server
