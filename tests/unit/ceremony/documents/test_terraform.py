"""A security domain is read out of Terraform's files, and nothing else of them is kept."""

import base64
import hashlib
import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from support import domain_writer

from drengine.ceremony.domain_file import domain_reference, read_domain_file
from drengine.cli.ceremony import ceremony
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import DomainError, PlanStale
from drengine.host.connect import check_files, store_input_file
from drengine.host.runbooks.library import Library, catalogue
from drengine.recover.planner.find_documents import RecoveryDocuments, choose_domain
from drengine.runs.decisions.request import _terraform_domain
from drengine.runs.plans.make_plan import with_domain_reference

SECRET = "-----BEGIN PRIVATE KEY-----hunter2"


def attributes(domains):
    hsms = [{"name": n, "security_domain_encrypted_data": text} for n, text in domains.items()]
    return [{"name": "db", "password": SECRET, "ratio": 0.5}, *hsms]


def outputs(**values):
    return {name: {"sensitive": True, "value": one} for name, one in values.items()}


def state(**domains):
    return {
        "version": 4,
        "terraform_version": "1.9.0",
        "outputs": outputs(password=SECRET, again=next(iter(domains.values()), "")),
        "resources": [{"instances": [{"attributes": one}]} for one in attributes(domains)],
    }


def shown(**domains):
    module = {"resources": [{"name": "main", "values": one} for one in attributes(domains)]}
    return {"terraform_version": "1.9.0", "values": {"root_module": {"child_modules": [module]}}}


def saved(folder, document, encoding="utf-8"):
    path = folder / "terraform.tfstate"
    path.write_text(json.dumps(document, indent=2), encoding=encoding)
    return path


@pytest.fixture
def text(domain):
    return domain.data.decode()


@pytest.fixture
def other(people):
    return domain_writer.write_domain(people[:3], 2).data.decode()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    "wrap",
    [
        lambda text: state(prod=text),
        lambda text: shown(prod=text),
        lambda text: outputs(domain=text, password=SECRET),
        lambda text: text,
    ],
    ids=["state", "show", "outputs", "one output"],
)
def test_each_form_gives_the_bytes_of_the_download_and_is_found(wrap, encoding, text, tmp_path):
    path = saved(tmp_path, wrap(text), encoding)
    assert read_domain_file(path) == text.encode()
    documents = RecoveryDocuments("prod")
    documents.add_folders([tmp_path])
    found = choose_domain(documents.domains, None, "prod")
    assert (found.path, found.sha256) == (str(path), sha256_hex(text.encode()))


def test_one_of_several_is_chosen_by_hsm_digest_or_name(text, other, tmp_path):
    path = saved(tmp_path, state(test=other, prod=text))
    assert read_domain_file(path, hsm="PROD") == text.encode()
    assert read_domain_file(path, sha256=sha256_hex(text.encode())) == text.encode()
    assert read_domain_file(Path(f"{path}#test"), hsm="prod") == other.encode()
    with pytest.raises(DomainError, match=r"several security domains; it has: test, prod$"):
        read_domain_file(path, hsm="third")
    with pytest.raises(DomainError, match="no security domain named third"):
        read_domain_file(Path(f"{path}#third"))
    path = saved(tmp_path, outputs(domains={"test": other, "prod": text}))
    assert domain_reference(str(path), "prod") == f"{path}#domains.prod"


def test_the_search_does_not_take_the_domain_of_another_hsm(text, tmp_path):
    documents = RecoveryDocuments("prod")
    documents.add_folders([saved(tmp_path, state(test=text))])
    assert [one.hsm for one in documents.domains] == ["test"]
    assert choose_domain(documents.domains, None, "prod") is None


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (json.dumps(state(prod="")), "has no security domain"),
        (json.dumps(state())[:-9], "not complete JSON"),
        (json.dumps({"lineage": "l", "encrypted_data": SECRET}), "is encrypted"),
        (json.dumps(outputs(all=json.dumps({"SharedKeys": 1, "a": SECRET}))), "has no security"),
        ('hsm = "prod"\r\nsecurity_domain = <sensitive>\r\n', "<sensitive>"),
    ],
    ids=["not activated", "cut off", "encrypted", "beside a secret", "text of output"],
)
def test_a_file_without_a_domain_is_refused_before_it_is_stored(content, reason, tmp_path):
    (tmp_path / "state").write_text(content)
    with pytest.raises(DomainError, match=reason) as caught:
        domain_reference(str(tmp_path / "state"), "prod")
    assert "hunter2" not in caught.value.message + caught.value.hint


def test_a_plan_stores_only_the_domain_and_outlives_other_changes(text, other, tmp_path):
    stored = []
    store = SimpleNamespace(put_object=lambda data: stored.append(data) or sha256_hex(data))
    path = saved(tmp_path, state(prod=text))
    kept = store_input_file(store, domain_reference(str(path), "prod"))
    plan = SimpleNamespace(root=SimpleNamespace(inputs={"sd_file": kept}, children={}))
    saved(tmp_path, state(test=other, prod=text))
    check_files(plan, store, resuming=False)
    assert stored == [text.encode()] * 2
    saved(tmp_path, state(prod=other))
    with pytest.raises(PlanStale, match="changed after the plan"):
        check_files(plan, store, resuming=False)


def test_a_plan_names_the_domain_of_its_source_and_a_request_copies_it(text, other, tmp_path):
    runbook = Library(catalogue()).by_name("mhsm-full-recovery")
    path = saved(tmp_path, state(test=other, prod=text))
    inputs = with_domain_reference(runbook, {"sd_file": str(path), "source_hsm": "prod"})
    assert inputs["sd_file"] == f"{path}#prod"
    store = SimpleNamespace(has_object={"d"}.__contains__, get_object={"d": b"domain"}.get)
    for named, copied in ((inputs["sd_file"], b"domain"), (str(path), None)):
        run = SimpleNamespace(first_record={"inputs": {"sd_file": {"path": named, "sha256": "d"}}})
        assert _terraform_domain(store, run) == copied


def test_keys_open_a_domain_with_the_providers_thumbprints(ceremony_files, text):
    document = json.loads(text)
    for share in document["SharedKeys"]["enc_shares"]:
        digest = hashlib.sha256(share["x5t_256"].encode()).digest()
        share["x5t_256"] = base64.urlsafe_b64encode(digest).decode()
    padded, folder = json.dumps(document), ceremony_files
    words = [
        *("combine", "--class", "drill", "--sd-file", saved(folder, state(prod=padded))),
        *("--key", folder / "keys/1.key", "--key", folder / "keys/2.key", "-o", "json"),
        *("--exchange-cert", folder / "exchange.cer", "--out", folder / "blob.json"),
    ]
    result = CliRunner().invoke(ceremony, list(map(str, words)), catch_exceptions=False)
    assert json.loads(result.stdout)["domain_sha256"] == sha256_hex(padded.encode())


def test_the_only_domain_of_a_state_is_refused_if_it_is_another_hsms(tmp_path, text):
    path = saved(tmp_path, state(dev=text))
    with pytest.raises(DomainError, match="named prod; it has: dev"):
        domain_reference(str(path), "prod")
    assert domain_reference(f"{path}#dev", "prod") == f"{path}#dev"


@pytest.mark.parametrize(
    "data", [b"PK\x03\x04tfstate", b"  security_domain_encrypted_data = (sensitive value)"]
)
def test_a_saved_plan_or_text_of_terraform_is_refused_before_it_is_stored(tmp_path, data):
    (path := tmp_path / "plan").write_bytes(data)
    with pytest.raises(DomainError):
        domain_reference(str(path), "prod")
