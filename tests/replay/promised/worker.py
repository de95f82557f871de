"""One process that carries out command lines of the drengine in a folder, one after another.

Usage: python worker.py CHECKOUT ROUNDS. Loading Azure's libraries once and not for each command
is what makes a whole recovery quick. The only names it takes from a version are the entry point in
its pyproject.toml, what lies behind that, and the rounds of PBKDF2, which it sets to ROUNDS.

A line of standard input is a request, a line of standard output the answer, both in JSON.
What the commands print goes to files.
"""

import importlib
import json
import os
import sys
import tomllib
from pathlib import Path
from typing import Any

import click

ROOT, ROUNDS = Path(sys.argv[1]).resolve(), int(sys.argv[2])
_ENCRYPTION = (
    "common/keyfiles/encryption",
    "keyfiles/encryption",
    "private_key_encryption",
    "lockedkeys",
)
"""The names that the module with the rounds has had."""

_project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
_module, _, _name = _project["scripts"]["drengine"].partition(":")
entry = importlib.import_module(_module)


def carry_out(arguments: list[str], out: str, environment: dict[str, str]) -> int:
    """Do what the shell would do for `drengine …`, with standard output in a file."""
    kept = os.dup(1)
    before = dict(os.environ)
    descriptor = os.open(out, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    os.dup2(descriptor, 1)
    os.close(descriptor)
    os.environ.update(environment)
    sys.argv = ["drengine", *arguments]
    try:
        getattr(entry, _name)()
    except SystemExit as ended:
        return int(ended.code or 0)
    finally:
        sys.stdout.flush()
        os.dup2(kept, 1)
        os.close(kept)
        os.environ.clear()
        os.environ.update(before)
    return 0


def listed_commands() -> dict[str, Any]:
    """Return every command with its parameters."""
    found: dict[str, Any] = {}
    top = next(what for what in vars(entry).values() if isinstance(what, click.Group))

    def walk(command: click.Command, path: str) -> None:
        context = click.Context(command, info_name=path)
        if isinstance(command, click.Group):
            for name in command.list_commands(context):
                member = command.get_command(context, name)
                if member is not None:
                    walk(member, f"{path} {name}".strip())
        else:
            found[path] = [_parameter(p, context) for p in command.get_params(context)]

    walk(top, "")
    return found


def _parameter(parameter: click.Parameter, context: click.Context) -> dict[str, Any]:
    """Return one parameter; what it may do stands as a member, so that more is an addition."""
    info = parameter.to_info_dict()
    default = parameter.get_default(context, call=False)
    plain = isinstance(default, (str, int, float, bool, list, tuple)) and default not in ((), [])
    kind = info["type"]
    long = [name for name in parameter.opts if name.startswith("--")]
    names = [name for name in parameter.opts if name not in long[1:]]  # further ones are additions
    if "--help" in names:  # click adds -h only to a command that has been called
        names = ["--help"]
    found = {
        "name": "/".join([*names, *parameter.secondary_opts]),
        "argument": info["param_type_name"] == "argument",
        "type": kind["name"] if "param_type" in kind else str(kind),
        "required": info["required"],
        "repeatable": bool(info.get("multiple")) or info["nargs"] == -1,
        "flag": bool(info.get("is_flag")),
        "default": default if plain else None,
        "choices": sorted(map(str, kind.get("choices") or ())),
        "min": kind.get("min"),
        "max": kind.get("max"),
        "environment": info.get("envvar"),
    }
    return {
        n: value for n, value in found.items() if value not in (None, []) and value is not False
    }


def listed_errors() -> dict[str, Any]:
    """Return every error code with the exit code that it has by itself."""
    listed_commands()  # imports the modules that define errors
    found = {}
    for module in list(sys.modules.values()):
        for what in list(vars(module).values()):
            code = getattr(what, "code", None) if isinstance(what, type) else None
            if isinstance(code, str) and code.startswith("DR-"):
                found[code] = what.exit_code
    return dict(sorted(found.items()))


def _set_rounds() -> None:
    name = next(name for name in _ENCRYPTION if (ROOT / "drengine" / f"{name}.py").exists())
    importlib.import_module(f"drengine.{name.replace('/', '.')}").ROUNDS = ROUNDS


_LISTS = {
    "file": lambda: entry.__file__,
    "commands": listed_commands,
    "errors": listed_errors,
}


def main() -> None:
    """Answer until the input ends."""
    _set_rounds()
    answers = os.fdopen(os.dup(1), "w", encoding="utf-8")
    os.dup2(2, 1)
    for line in sys.stdin:
        asked = json.loads(line)
        if "arguments" in asked:
            answer: Any = carry_out(asked["arguments"], asked["out"], asked["environment"])
        else:
            answer = _LISTS[asked["ask"]]()
        answers.write(json.dumps(answer) + "\n")
        answers.flush()


if __name__ == "__main__":
    main()
