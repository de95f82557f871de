"""The output of the check script, as people hand it in: the right one, and all others."""

import textwrap
from typing import Any

import pytest

from drengine.actions.sqlserver.repoint import NEVER_RUN, check_output
from drengine.runbook.types.findings import all_hold

EXPECTS = {
    "run": "r-0123456789ab/others/SQL01-PROD",
    "instance": r"SQL01\PROD",
    "identity": "contoso2.managedhsm.azure.net",
    "client_id": "956f6b9d-1111-2222-3333-444455556666",
    "since": "2026-12-23T06:00:00",
    "credentials": ["sysadmin_ekm_cred", "Schlüssel | 2"],
}
CREDENTIAL = (
    "credential | 1 | 2026-12-23T06:10:00 | contoso2.managedhsm.azure.net | sysadmin_ekm_cred"
)
SECOND = "credential | 2 | 2026-12-23T06:10:01 | contoso2.managedhsm.azure.net | Schlüssel | 2"
DATABASE = "database | ONLINE | ASYMMETRIC KEY | - | Sales | North"


def printed(*more: str, **changes: str) -> str:
    """Return what the script prints; changes name the line that they replace."""
    lines = {
        "check": f"check | {EXPECTS['run']}",
        "server": r"server | sql01\prod",
        "started": "started | 2026-12-23T06:20:00",
        "credential": CREDENTIAL,
        "second": SECOND,
        "database": DATABASE,
        **changes,
    }
    rows = [line for line in (*lines.values(), *more) if line]
    body = [f"drengine: {line}" for line in (*rows, f"end | {len(rows)}")]
    return "\n".join(["Changed database context to 'master'.", *body, ""])


def refused(text: str) -> str:
    """Return why an output is refused."""
    findings = check_output(text.encode(), EXPECTS)
    assert not all_hold(findings)
    return "; ".join(finding.message for finding in findings)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_an_output_counts_however_it_was_saved(encoding, end):
    found = check_output(printed().replace("\n", end).encode(encoding), EXPECTS)
    assert all_hold(found)
    assert "1 encrypted database is ONLINE" in found[0].message
    assert found[-1] == NEVER_RUN


def test_a_name_that_is_not_saved_as_unicode_is_not_called_another_instance():
    expects = {**EXPECTS, "instance": "MÜNCHEN"}
    text = printed(server="server | MÜNCHEN")
    (finding,) = check_output(text.encode("cp1252"), expects)
    assert not all_hold([finding])
    assert "isn't saved as Unicode" in finding.message
    assert all_hold(check_output(text.encode("utf-16"), expects))  # as sqlcmd -u saves it


def test_an_output_counts_that_was_copied_from_a_chat():
    assert all_hold(check_output(printed().replace(" ", "\xa0").encode(), EXPECTS))


def test_the_output_after_that_of_the_change_script_counts():
    both = f"drengine: changed | {EXPECTS['run']}\n{printed()}"
    assert all_hold(check_output(both.encode(), EXPECTS))


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        (
            {"server": r"server | SQL02\PROD"},
            r"the script was run on SQL02\PROD, not on SQL01\PROD",
        ),
        ({"check": "check | r-0123456789ab/others/SQL02"}, "it is the output for r-0123456789ab/"),
        ({"credential": CREDENTIAL.replace("contoso2", "contoso")}, "still names contoso.managed"),
        (
            {"credential": CREDENTIAL.replace("T06:10", "T05:10")},
            "was last changed at 2026-12-23T05",
        ),
        ({"second": ""}, "credential Schlüssel | 2 is not there"),
        ({"started": "started | 2026-12-23T06:05:00"}, "was not restarted after"),
        ({"started": ""}, "was not restarted after"),
        (
            {"database": DATABASE.replace("ONLINE", "RECOVERY_PENDING")},
            "Sales | North (RECOVERY_PEN",
        ),
        ({"database": DATABASE.replace("| - |", "| NOT_HEALTHY |")}, "not yet in step"),
    ],
)
def test_an_output_that_does_not_show_it_is_refused_with_what_is_missing(changes: Any, why: str):
    assert why in refused(printed(**changes))


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "not the output of the check script"),
        (
            "Sqlcmd: 'EkmClientSecret' scripting variable not defined.",
            "not the output of the check",
        ),
        (printed()[:-20], "it is incomplete"),
        (printed().replace(f"drengine: {SECOND}\n", ""), "it is incomplete"),
        (f"drengine: changed | {EXPECTS['run']}", "it is the output of the change script"),
        (
            "Msg 50000, Level 16, State 1, Server SQL01, Line 9\nNothing was changed: no key",
            "the script failed: Msg 50000, Level 16, State 1, Server SQL01, Line 9 Nothing was",
        ),
        (f"{printed()}\n956f6b9d111122223333444455556666abc~", "it may hold the client secret"),
    ],
)
def test_what_is_no_whole_output_is_refused(text: str, why: str):
    assert why in refused(text)


def test_what_the_output_leaves_open_is_a_warning():
    other = "credential | 0 | 2026-01-01T00:00:00 | contoso.managedhsm.azure.net | other"
    restoring = "database | RESTORING | - | - | Copy"
    found = check_output(
        printed(other, restoring, database="login | 1 | K | TDE").encode(), EXPECTS
    )
    told = " ".join(finding.message for finding in found)
    assert all_hold(found)
    assert "nothing shows its use" in told
    assert "not ONLINE, so not checked: Copy (RESTORING)" in told
    assert "left as they are: other" in told


@pytest.mark.parametrize(
    "wrap", [textwrap.wrap, lambda line, n: [line[at : at + n] for at in range(0, len(line), n)]]
)
def test_wrapped_output_is_read_or_called_incomplete_and_never_hides_a_failure(wrap):
    for width in range(30, 130):
        good, bad = (
            "\n".join(
                part for line in text.splitlines() for part in wrap(f"VERBOSE: {line}", width)
            )
            for text in (printed(), printed("database | SUSPECT | - | - | Orders"))
        )
        assert all_hold(check_output(good.encode(), EXPECTS)) or "wrapped" in refused(good)
        assert refused(bad)


@pytest.mark.parametrize(
    "form",
    ['"{}"\n', '"1","{}","x"\n', "{} [SQLSTATE 01000]\n", "{} [SQLSTATE 01000] (Message 0)  "],
)
def test_output_counts_as_csv_and_from_sql_server_agent_and_so_do_its_errors(form):
    text = "".join(map(form.format, printed().splitlines()))
    assert check_output(text.encode(), EXPECTS) == check_output(printed().encode(), EXPECTS)
    for error in ('"Msg 229, Level 14, State 5"\n', "Denied. [SQLSTATE 42000] (Error 229)  "):
        assert "SQL Server reported" in refused(error + text)


def test_a_wrapped_client_secret_is_noticed():
    assert "client secret" in refused(f"{printed()}956f6b9d11112222\n3333444455556666abc~")


NEW, OLD = "contoso2.managedhsm.azure.net", "contoso.managedhsm.azure.net"
MANAGED = {**EXPECTS, "client_id": "", "sign_in": "managed-identity", "credentials": [NEW, OLD]}
SWITCHED = {
    "credential": f"credential | 1 | 2026-12-23T06:10:00 | Managed Identity | {NEW}",
    "second": f"credential | 2 | 2025-01-01T00:00:00 | Managed Identity | {OLD}",
    "login": "login | 1 | K | TDE_Login",
}


@pytest.mark.parametrize("changes", [{}, {"second": ""}])
def test_a_switched_managed_identity_counts_with_or_without_its_old_credential(changes):
    found = check_output(printed(**{**SWITCHED, **changes}).encode(), MANAGED)
    assert all_hold(found)
    assert found[1:] == (NEVER_RUN,)


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"credential": "", "login": "login | 2 | K | TDE"}, f"credential {NEW} is not there"),
        ({"credential": SWITCHED["credential"].replace(NEW, OLD)}, f"{NEW} is not there"),
        ({"credential": SWITCHED["credential"].replace("Managed Identity", NEW)}, "has no managed"),
        ({"login": ""}, "is not mapped to a login"),
        ({"login": "login | 1 | U | ada", "more": "login | 2 | K | TDE"}, "is still mapped to TDE"),
        ({"login": "login | 1 | U | ada", "more": "login | 0 | K | TDE"}, "created from a key"),
        ({"started": "started | 2026-12-23T06:05:00"}, "was not restarted after"),
        ({"database": DATABASE.replace("ONLINE", "RECOVERY_PENDING")}, "did not come back"),
    ],
)
def test_a_managed_identity_that_is_not_switched_is_refused(changes, why):
    [finding] = check_output(printed(**{**SWITCHED, **changes}).encode(), MANAGED)
    assert not all_hold([finding])
    assert why in finding.message


def test_a_login_of_a_key_may_keep_another_credential_only_if_the_list_names_the_old_one():
    output = printed("login | 0 | K | Other", **SWITCHED).encode()
    assert all_hold(check_output(output, MANAGED))
    [finding] = check_output(output, {**MANAGED, "credentials": [NEW]})
    assert not all_hold([finding])
    assert finding.message == "another credential, possibly the old one, is mapped to Other"


def test_a_managed_identity_that_needed_no_change_needs_no_restart_and_proves_no_access():
    found = check_output(printed(**SWITCHED).encode(), {**MANAGED, "since": "2027-01-01T00:00:00"})
    assert all_hold(found)
    assert "nothing shows that it can reach the HSM now" in found[1].message


@pytest.mark.parametrize("logins", [(), ("login | 1 | U | ada", "login | 0 | K | TDE")])
@pytest.mark.parametrize("ending", [f"{OLD.upper()} | TDE_cred", f"Managed Identity | {OLD}"])
def test_an_unlisted_credential_for_another_hsm_is_refused_if_it_may_be_in_use(logins, ending):
    unlisted = f"credential | 0 | 2020-01-01T00:00:00 | {ending}"
    assert f"is not listed, and names {OLD}" in refused(printed(unlisted, *logins))


@pytest.mark.parametrize("identity", [NEW, "a-key-vault"])
def test_an_unlisted_credential_for_the_new_hsm_or_a_key_vault_is_accepted(identity):
    unlisted = f"credential | 0 | 2020-01-01T00:00:00 | {identity} | other"
    assert all_hold(check_output(printed(unlisted, "login | 0 | K | TDE").encode(), EXPECTS))
