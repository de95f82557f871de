"""Check the output of the script that was run on a SQL Server instance, as people saved it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from drengine.model.canonical import JsonObject
from drengine.model.findings import Finding, Findings, block, counted, named, ok, warn
from drengine.text import decode_output

RULE: Final = "sqlserver"
NEVER_RUN: Final = warn(
    RULE,
    "the script was never run by a SQL Server before it was shipped; the run goes by its output",
    "Compare its output with SQL Server's own views once: sys.credentials, sys.databases.",
)

_PREFIX: Final = "drengine: "
_ERROR: Final = re.compile(
    r'(?:^|(?<="))Msg \d+, Level (?:1[1-9]|2\d),.*(?:\n.*)?|^.*\[SQLSTATE (?!0[01])\w{5}\]',
    re.MULTILINE,
)
# SQL Server Agent ends each message with this; a job's history has them all on one line.
_AGENT_SUFFIX: Final = re.compile(r"\[SQLSTATE 01000\](?: \(Message \d+\))?")
_CONTINUED_LINE: Final = re.compile(
    rf"^(?>.*?{_PREFIX})(?:check|server) .*\n(?!.*{_PREFIX}) *\S", re.MULTILINE
)
_FIELD_COUNTS: Final = {"check": 2, "server": 2, "started": 2, "credential": 5, "database": 5}
_WRAPPED: Final = block(
    RULE,
    "it is incomplete: lines of the output are wrapped or cut off",
    "Don't repeat the change. Save the check script's output with sqlcmd -o FILE, and submit that.",
)
_CHECK_AGAIN: Final = "Run the check script again, and submit all that it prints."
_DOWN_STATES: Final = ("RECOVERY_PENDING", "SUSPECT", "RECOVERING", "EMERGENCY")


def check_output(data: bytes, expects: JsonObject) -> Findings:
    """Check whether a script's output shows that an instance uses the new HSM or secret.

    If the output contains several checks, the last one counts.

    Parameters:
        expects: `run`, `instance`, `identity`, `client_id`, `since` and the names of `credentials`.
    """
    # Text that was copied from a chat has no-break spaces. Replacing them in a credential's name
    # does no harm, because credentials are identified by number.
    text = decode_output(data).replace("\r\n", "\n").replace("\xa0", " ")
    if str(expects["client_id"]).replace("-", "") in "".join(text.lower().split()):
        why = "it may hold the client secret: the client ID is in it, as the credential has it"
        return (block(RULE, why, f"Renew the secret if others saw this file. {_CHECK_AGAIN}"),)
    text = _AGENT_SUFFIX.sub("\n", text)
    lines = [_extract_message(line) for line in text.split("\n") if _PREFIX in line]
    starts = [index for index, line in enumerate(lines) if line.partition(" ")[0] == "check"]
    if not starts:
        return (_explain_missing_check(text, lines),)
    rows = [line.split(" | ") for line in lines[starts[-1] :]]
    end = next((index for index, row in enumerate(rows) if row[0] == "end"), None)
    if end is None:
        last_row = rows[-1]
    else:
        last_row = rows[end]
        rows = rows[:end]
    if any(_is_cut(row) for row in rows):
        return (_WRAPPED,)
    errors = _extract_errors(text)
    if other_origin := _find_other_origin(rows, expects):
        if _CONTINUED_LINE.search(text) and not errors:
            # A name that continues on the next line is not another run's or instance's.
            return (_WRAPPED,)
        return (other_origin,)
    if last_row != ["end", str(len(rows))]:
        cause = f": {errors}" if errors else ""
        return (
            block(RULE, f"it is incomplete: lines of the output are missing{cause}", _CHECK_AGAIN),
        )
    return tuple(_judge_rows(rows, expects, errors))


def _extract_message(line: str) -> str:
    """Return what the script printed in a line, which may be a row of a CSV file."""
    before, _, message = line.partition(_PREFIX)
    is_in_quotes = before.count('"') % 2 == 1
    cell = re.match(r'(?:[^"]|"")*+', message) if is_in_quotes else None
    if cell:
        message = cell[0].replace('""', '"')
    return message.rstrip()


def _is_cut(row: Sequence[str]) -> bool:
    """Whether a row is of no known kind, lacks fields, or has an incomplete start time."""
    if row[0] not in _FIELD_COUNTS or len(row) < _FIELD_COUNTS[row[0]]:
        return True
    return row[0] == "started" and len(row[1]) < len("2000-01-01T00:00:00")


def _extract_errors(text: str) -> str:
    """Return SQL Server's first three error messages in one line; empty if there are none."""
    return "; ".join(" ".join(error.split()) for error in _ERROR.findall(text)[:3])


def _explain_missing_check(text: str, lines: Sequence[str]) -> Finding:
    """Return the finding for output that has no check, saying what it seems to be instead."""
    if any(line.startswith("changed | ") for line in lines):
        why = "it is the output of the change script; what counts is that of the check script"
        return block(RULE, why, "Restart SQL Server if it was not yet, then run the check script.")
    if failed := _extract_errors(text):
        return block(RULE, f"the script failed: {failed}", "Correct that, then run it again.")
    return block(RULE, "it is not the output of the check script", _CHECK_AGAIN)


def _find_other_origin(rows: Sequence[Sequence[str]], expects: JsonObject) -> Finding | None:
    """Return a finding if the output belongs to another run or another instance."""
    run = rows[0][1]
    if run != expects["run"]:
        why = f"it is the output for {run}, not for {expects['run']}"
        return block(RULE, why, "Submit the output of this instance's own check script.")
    server = next((row[1] for row in rows if row[0] == "server"), "")
    if server and server.lower() != str(expects["instance"]).lower():
        why = f"the script was run on {server}, not on {expects['instance']}"
        return block(RULE, why, f"Run it on {expects['instance']}.")
    return None


def _judge_rows(rows: Sequence[list[str]], expects: JsonObject, errors: str) -> Iterator[Finding]:
    """Yield every reason why the output doesn't prove the change, or else that it does."""
    blocking = [block(RULE, f"SQL Server reported: {errors}", _CHECK_AGAIN)] if errors else []
    started = next((row[1] for row in rows if row[0] == "started"), "")
    credentials = {row[1]: row for row in rows if row[0] == "credential"}
    blocking += _check_credentials(credentials, started, expects)
    databases = [(row[1], row[3], " | ".join(row[4:])) for row in rows if row[0] == "database"]
    blocking += _check_databases(databases)
    if blocking:
        yield from blocking
        return
    online = [name for state, _, name in databases if state == "ONLINE"]
    yield ok(
        RULE,
        f"{expects['instance']} was restarted at {started}Z with {expects['identity']};"
        f" {counted(len(online), 'encrypted database is', 'encrypted databases are')} ONLINE",
    )
    if not online:
        why = "no database of it is encrypted by a key of the provider: nothing shows its use"
        yield warn(RULE, why, "Use the key once, for instance with an encrypted backup.")
    if not_online := [f"{name} ({state})" for state, _, name in databases if state != "ONLINE"]:
        yield warn(RULE, f"not ONLINE, so not checked: {named(not_online)}")
    if others := [row[-1] for row in rows if row[:2] == ["credential", "0"]]:
        why = f"other credentials of the provider were left as they are: {named(others)}"
        yield warn(RULE, why, "Where they name the lost HSM, add them to the list and plan again.")
    yield NEVER_RUN


def _check_credentials(
    by_number: dict[str, list[str]], started: str, expects: JsonObject
) -> Iterator[Finding]:
    """Yield a finding for each credential that isn't in effect yet.

    It may be missing, name another HSM, predate `since`, or be newer than the server's last start.
    A row is `credential | number | time of the last change | identity | name`.
    """
    advice = "Run the change script, restart SQL Server, then run the check script."
    names: Sequence[Any] = expects["credentials"]
    for number, name in enumerate(names, 1):
        row = by_number.get(str(number))
        if row is None:
            yield block(RULE, f"credential {name} is not there", advice)
        elif row[3].lower() != expects["identity"]:
            yield block(RULE, f"credential {name} still names {row[3]}", advice)
        elif row[2] < str(expects["since"]):
            why = f"credential {name} was last changed at {row[2]}Z, before {expects['since']}Z"
            yield block(RULE, why, advice)
        elif not started or started < row[2]:
            why = f"SQL Server was not restarted after credential {name} was changed at {row[2]}Z"
            yield block(RULE, why, "Restart it, then run the check script.")


def _check_databases(databases: Sequence[tuple[str, str, str]]) -> Iterator[Finding]:
    """Yield findings for databases that are down, or not synchronized with their replicas.

    Each database is given as its state, its health in the availability group, and its name.
    """
    if down := [f"{name} ({state})" for state, _, name in databases if state in _DOWN_STATES]:
        yield block(
            RULE,
            f"databases did not come back: {named(down)}",
            "Look for the provider's error in SQL Server's log and in the Windows application log,"
            " see drengine explain sqlserver-ekm-repoint; then run the check script again.",
        )
    if unhealthy := [name for _, health, name in databases if health not in ("-", "HEALTHY")]:
        why = f"not yet in step with their availability group: {named(unhealthy)}"
        yield block(RULE, why, "Wait until they are, then run the check script again.")
