"""No command that talks to Azure can forget `--record-answers`."""

import json
import re
from pathlib import Path

import click
import pytest

import drengine
from drengine.azure.request_log import Flight
from drengine.cli.kit.options import kit_options
from drengine.cli.main import cli
from drengine.cli.options import auth_option
from drengine.host.record_answers import current_listener

# A new command either gets the option or is added here. The lab never reaches Azure.
WITHOUT_AZURE = {
    "": "watch serve request deliver resolve skip mark-done rollback take-over incident-time"
    " note pause continue runbooks new validate lint schema report coverage diff trends rules"
    " explain completion actions",
    "actions": "add close list none reopen show start",
    "approval": "import request show sign withdraw",
    "ceremony": "inspect enroll check challenge keep script open contribute add drop combine"
    " deviation cancel show status verify attach",
    "evidence": "attach check redact review stamp",
    "fleet": "status drain hold release",
    "fleet campaign": "report start stop",
    "journal": "export verify",
    "key": "init show trust trust-address trust-tsa",
    "lab": "clock compare disaster down env exec log status up",
    "lab fault": "add clear list names",
}


def commands_of(group, path=""):
    context = click.Context(group)
    for name in group.list_commands(context):
        command, full_name = group.get_command(context, name), f"{path} {name}".strip()
        is_group = isinstance(command, click.Group)
        if is_group:
            yield from commands_of(command, full_name)
        if not is_group or command.invoke_without_command:
            yield full_name, command


def records(command):
    return any(
        option.opts == ["--record-answers"] and option.envvar == "DRENGINE_RECORD_ANSWERS"
        for option in command.params
    )


def test_every_command_has_the_option_or_is_known_to_work_without_azure():
    without_option = {name for name, command in commands_of(cli) if not records(command)}
    assert without_option == {
        f"{group} {name}".strip()
        for group, names in WITHOUT_AZURE.items()
        for name in names.split()
    }


def test_sessions_with_azure_are_opened_where_they_are_recorded():
    package = Path(drengine.__file__).parent
    callers = {
        path.relative_to(package).as_posix()
        for path in package.rglob("*.py")
        if re.search(r"\bsession_of\b", path.read_text())
    }
    # The database's token is all that the third one asks for.
    assert callers == {"azure/auth.py", "host/azure_session.py", "host/database_token.py"}


@click.group()
def program():
    pass


@program.command("probe")
@click.option("--hsm")
@kit_options
@auth_option
def probe(**_):
    for _session in range(2):
        current_listener()(Flight("GET", "https://management.azure.com/x", changes=False), 0.1)


@pytest.mark.usefixtures("home")
@pytest.mark.parametrize("by_variable", [False, True])
def test_a_command_writes_one_file_that_names_it_without_its_values(
    tmp_path, monkeypatch, by_variable
):
    folder, flags = tmp_path / "answers", ["--hsm", "--kit"]
    arguments = ["probe", "--hsm", "contoso-hsm", "--kit", "/mnt/contoso"]
    if by_variable:
        monkeypatch.setenv("DRENGINE_RECORD_ANSWERS", str(folder))
    else:
        arguments += ["--record-answers", str(folder)]
        flags.append("--record-answers")
    program.main(arguments, prog_name="drengine", standalone_mode=False)
    (file,) = folder.iterdir()
    header, *answers = map(json.loads, file.read_text().splitlines())
    assert header["command"]["name"] == "probe"
    assert sorted(header["command"]["flags"]) == flags
    assert header["command"]["has_kit"] is True
    assert len(answers) == 2
    assert "contoso" not in file.read_text()
    assert current_listener() is None
