"""The list of SQL Servers, as people keep it."""

import asyncio
import json
import re
from types import SimpleNamespace

import pytest

from drengine.actions.rules.consumers import ekm_keys
from drengine.actions.sqlserver.server_list import (
    _parse_rows,
    discover_instances,
    group_by_instance,
)
from drengine.common.errors import InputError, InputFileError

ROWS = [
    {"instance": r"SQL02\PROD", "kind": "secondary", "credential": "a [b]", "key": "tde-key"},
    {"instance": r"SQL02\PROD", "kind": "secondary", "credential": "O'Neill", "key": "tde-key"},
]
CSV = "instance,kind,credential,key\nSQL02\\PROD,secondary,a [b],tde-key\nSQL02\\PROD,secondary,O'Neill,tde-key\n"
YAML = r"""
- {instance: SQL02\PROD, kind: secondary, credential: "a [b]", key: tde-key}
- {instance: SQL02\PROD, kind: secondary, credential: "O'Neill", key: tde-key}
"""


def read(data: bytes) -> object:
    return group_by_instance(_parse_rows(data, "estate"), "estate")


@pytest.mark.parametrize(
    "data",
    [
        CSV.encode(),
        CSV.replace(",", ";").replace("\n", "\r\n").encode("utf-16"),
        CSV.replace(",", "\t").encode("utf-8-sig"),
        CSV.replace("instance,kind", "Instance,Kind").encode(),
        f"sep=,\nOur SQL Servers, by instance\n\n{CSV}".encode(),  # saved by a spreadsheet
        CSV.replace("\n", "\n , ,\n,,,\n").encode(),
        re.sub("^", ",", CSV, flags=re.MULTILINE).encode(),
        YAML.encode(),
        json.dumps(ROWS).encode(),
        json.dumps(ROWS, indent=4).encode("utf-8-sig"),
    ],
)
def test_csv_yaml_and_json_say_the_same(data):
    assert read(data) == [
        {
            "name": "SQL02-PROD",
            "instance": r"SQL02\PROD",
            "kind": "secondary",
            "credentials": ["a [b]", "O'Neill"],
            "keys": ["tde-key"],
        }
    ]


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"kind": "secondry"}, "row 2: kind is 'secondry'"),
        ({"kind": "primary"}, r"row 2: SQL02\PROD (primary) does not go with the earlier row"),
        ({"credential": ""}, "row 2: credential missing"),
        ({"instance": "SQL02-PROD"}, "row 2: SQL02-PROD (secondary) does not go with"),
        ({"instance": "SQL02, 1433"}, "row 2: instance is 'SQL02, 1433'"),
        ({"instance": r".\PROD"}, "row 2: instance is"),
        ({"instance": r"SQL03\MSSQLServer"}, "only its machine's name: SQL03"),
        ({"credential": [{"a": "b"}]}, "row 2: credential is not text"),
        ({"key": "https://a.vault.azure.net/keys/tde"}, "row 2: key is 'https://a.vault"),
        ({"Key": "other"}, "row 2: the row has the column key more than once"),
        ({"client_id": "1"}, "row 2: the row has the column client_id"),
        ({"key": "tde key"}, "row 2: key is 'tde key'"),
        ({"credential": "a\nb"}, "row 2: credential holds a control character"),
    ],
)
def test_a_row_that_does_not_fit_is_named(changed, why):
    with pytest.raises(InputFileError) as refused:
        read(json.dumps([ROWS[0], {**ROWS[1], **changed}]).encode())
    assert why in refused.value.message


@pytest.mark.parametrize(
    "data", [b"", b"hello", b"{}", b"[]", b"\xff\x00x", b"a: [", b"instance,kind\n"]
)
def test_what_is_no_list_is_refused(data):
    with pytest.raises(InputFileError):
        read(data)


def test_a_backslash_in_double_quotes_is_explained():
    with pytest.raises(InputFileError) as refused:
        read(rb'- {instance: "SQL02\PROD", kind: primary, credential: c, key: k}')
    assert r"write SQL01\PROD without quotes" in refused.value.hint


@pytest.mark.parametrize("data", [CSV.replace("O'Neill", "für").encode("cp1252"), b"PK\x03\xff"])
def test_a_file_in_another_encoding_is_refused_with_what_to_do(data):
    with pytest.raises(InputFileError, match="not UTF-8") as refused:
        read(data)
    assert "Save it as CSV UTF-8." in str(refused.value.hint)


def test_a_row_with_more_cells_than_the_header_is_refused_unless_they_are_empty():
    assert read(CSV.replace("tde-key", "tde-key,, ").encode()) == read(CSV.encode())
    with pytest.raises(InputFileError, match="line 4: it has more cells"):
        read(f"{CSV}SQL03,standalone,ekm, backups,backup-key".encode())


@pytest.mark.parametrize(
    ("row", "column"),
    [
        ('"SQL01\nSQL02",standalone,ekm,tde-key', "instance"),
        ('SQL01,standalone,"one\r\n\r\ntwo",tde-key', "credential"),
    ],
)
def test_two_lines_in_one_cell_are_refused(row, column):
    with pytest.raises(InputFileError, match=f"line 4: {column} .* a line break"):
        read(f"{CSV}{row}\n".encode())


def test_a_missing_column_is_named():
    with pytest.raises(InputFileError, match="the header in line 1 has no column instance"):
        read(CSV.replace("instance,", "server,").encode())


HOST = "contoso.managedhsm.azure.net"
CLIENT = "956f6b9d-1111-2222-3333-444455556666"
MANAGED = {**ROWS[0], "credential": HOST, "sign_in": "Managed Identity"}


def test_a_row_may_list_several_keys_and_say_how_the_connector_signs_in():
    other = {**ROWS[0], "instance": "SQL03", "sign_in": CLIENT.upper()}
    managed, with_secret = group_by_instance([{**MANAGED, "key": ["a", "b", "a"]}, other], "list")
    assert (managed["sign_in"], managed["keys"]) == ("managed-identity", ["a", "b"])
    assert with_secret["sign_in"] == CLIENT


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"credential": "ekm"}, "credential is the host of the HSM"),
        ({"sign_in": CLIENT}, "does not go with the earlier row"),
        ({"sign_in": "a~secret"}, "sign_in is not valid, expected managed-identity"),
        ({"instance": ["SQL01", "SQL02"]}, "instance has several values"),
    ],
)
def test_a_wrong_row_with_a_managed_identity_is_refused(changed, why):
    with pytest.raises(InputFileError, match=f"row 2: .*{why}"):
        group_by_instance([MANAGED, {**MANAGED, **changed}], "list")


@pytest.mark.parametrize("heading", ["Sign-in", "Sign in", "SignIn", ' "sign_in"'])
def test_each_spelling_of_a_heading_is_read(heading):
    [server] = read(f"instance,kind,credential,key,{heading}\nS,primary,c,k,{CLIENT}".encode())
    assert server["sign_in"] == CLIENT


@pytest.mark.parametrize(
    ("heading", "why"), [("key", "key more than once"), ("Client ID", "rename it to sign_in")]
)
def test_a_column_whose_values_would_be_lost_is_refused(heading, why):
    with pytest.raises(InputFileError, match=f"the header in line 2 .*{why}"):
        read(f"Servers\ninstance,kind,credential,key,{heading}\nS,primary,c,k,other".encode())


def test_a_wrong_row_of_a_csv_file_is_named_by_its_line():
    with pytest.raises(InputFileError, match="line 8: kind is 'fci'"):
        read(f"Servers\n\n{CSV}\n,,,\nSQL03,fci,c,k".encode())


@pytest.mark.parametrize(
    ("changed", "member", "expected"),
    [
        ({"key": f"https://{HOST}/keys/Tde/"}, "keys", ["Tde"]),
        ({"key": f"https://{HOST}/keys/Tde/{'A' * 32}"}, "keys", [f"Tde/{'a' * 32}"]),
        ({"sign_in": "managed_identity"}, "sign_in", "managed-identity"),
        ({"sign_in": f"{{{CLIENT}}}"}, "sign_in", CLIENT),
        ({"sign_in": {CLIENT: None}}, "sign_in", CLIENT),  # the same in YAML, without quotes
    ],
)
def test_an_unambiguous_spelling_of_a_value_is_accepted(changed, member, expected):
    [server] = group_by_instance([{**MANAGED, **changed}], "list")
    assert server[member] == expected


def discover(rows, **values):
    signed = SimpleNamespace(sql_servers=group_by_instance(rows, "kit") if rows else ())
    return asyncio.run(discover_instances(SimpleNamespace(values=values, signed=signed)))


def test_the_kit_s_servers_need_no_file_and_with_a_managed_identity_no_client_id():
    found = discover([MANAGED], file=None, servers=[], client_id=None)
    assert ([one["name"] for one in found["first"]], found["then"]) == (["SQL02-PROD"], [])


def test_only_the_named_servers_are_planned():
    found = discover([MANAGED, {**MANAGED, "instance": "SQL03"}], servers=["sql03"])
    assert ([one["name"] for one in found["first"]], found["then"]) == (["SQL03"], [])


def test_the_gate_of_a_primary_warns_of_secondaries_that_the_run_leaves_out():
    rows = [MANAGED, {**MANAGED, "instance": "SQL03", "kind": "primary"}]
    assert "other_secondaries" not in discover(rows)
    left_out = discover(rows, servers=["SQL03"])["other_secondaries"]
    fact = {"hsm": "new", "activation": "Active", "instances": [], "missing_keys": [], "unread": ""}
    _, warning = ekm_keys({"sqlservers": {**fact, "other_secondaries": left_out}}, None)
    assert warning.message.endswith(r"but not these secondaries: SQL02\PROD")


@pytest.mark.parametrize(
    ("values", "why"),
    [
        ({"rows": []}, "no kit names SQL Servers"),
        ({"rows": ROWS, "servers": ["SQL02PROD"]}, "SQL02PROD, which the list of instances lacks"),
        ({"rows": ROWS, "client_id": None}, "how the connector signs in on SQL02"),
    ],
)
def test_a_plan_needs_one_list_and_a_sign_in_for_each_instance(values, why):
    with pytest.raises(InputError, match=why):
        discover(**values)
