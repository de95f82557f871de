"""The list of SQL Servers, as people keep it."""

from __future__ import annotations

import json
import re

import pytest

from drengine.actions.sqlserver.estate import _parse_rows, group_by_instance
from drengine.errors import InputFileError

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
    with pytest.raises(InputFileError, match="row 3: it has more cells"):
        read(f"{CSV}SQL03,standalone,ekm, backups,backup-key".encode())
