"""Paths as people type, paste and drag them."""

import os
from pathlib import Path

import pytest

from drengine.common.errors import InputFileError
from drengine.common.files import readable_path, typed_path


@pytest.mark.parametrize(
    ("typed", "path"),
    [
        (" '/safe/my keys' ", "/safe/my keys"),
        (r"/safe/my\ keys\ \(1\) ", "/safe/my keys (1)"),
        (r"~/my\ keys", "/users/ada/my keys"),
        (r'"C:\Users\Ada\(old)\sd.json"', "/mnt/c/Users/Ada/(old)/sd.json"),
        ("d:/keys", "/mnt/d/keys"),
        (r"\\wsl.localhost\Ubuntu\srv\sd.json", "/srv/sd.json"),
        ("~Downloads", "~Downloads"),
    ],
)
def test_a_typed_path_is_read_as_it_was_meant(typed, path, monkeypatch):
    monkeypatch.setenv("HOME", "/users/ada")
    assert typed_path(typed) == Path(path)


def test_a_name_that_really_has_a_backslash_is_kept(tmp_path):
    path = tmp_path / r"a\ b"
    path.touch()
    assert readable_path(str(path)) == path


@pytest.mark.parametrize("typed", ["~Downloads", "a\0b", "~a\0b", "x" * 5000, r"\\host\share"])
def test_a_path_that_does_not_exist_is_refused_with_a_remedy(typed):
    with pytest.raises(InputFileError) as refusal:
        readable_path(typed)
    assert refusal.value.hint


def test_a_file_that_may_not_be_read_is_not_called_missing(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "access", lambda *_: False)  # root may read a file of any mode
    with pytest.raises(InputFileError, match="permission"):
        readable_path(str(tmp_path))
