"""`init` doesn't sign another HSM's security domain file by mistake."""

from types import SimpleNamespace

import pytest

from drengine.common.errors import InputError
from drengine.protect.init.questions import Interview


@pytest.fixture
def accepted(monkeypatch):
    files = []
    monkeypatch.setattr(Interview, "_accept_domain", lambda _, text: files.append(text))
    return files


def domain_question():
    hsm = SimpleNamespace(name="contoso", tags={})
    request = SimpleNamespace(hsm="contoso", container_url="https://backups", sd_file=None)
    interview = Interview(SimpleNamespace(request=request), SimpleNamespace(live=[hsm]), hsm)
    return next(interview._open_questions())


@pytest.mark.parametrize("file", ["contoso-SD.json", "security-domain.json"])
def test_a_file_with_the_hsms_name_or_with_none_is_accepted_at_once(accepted, file):
    domain_question().accept(file)
    assert accepted == [file]


def test_a_file_that_is_named_for_another_hsm_must_be_entered_twice(accepted):
    question = domain_question()
    with pytest.raises(InputError):
        question.accept("fabrikam-SD.json")
    assert accepted == []

    question.accept("fabrikam-SD.json")
    assert accepted == ["fabrikam-SD.json"]
