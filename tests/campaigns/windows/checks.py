"""What must hold after the rebuild. The campaign prints each check's docstring."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

from support import launcher

from campaigns.windows.wine import DRENGINE, OPENSSL_FOLDER, PYTHON
from drengine.engine.trust.signatures import cms_sign
from drengine.lab import commands

USAGE, NOT_VERIFIED, FINDINGS = 2, 9, 10
MISSING = ("memory not locked", "page file unknown", "debuggers not", "crash dumps not", "Windows")
LINUX_ONLY = ("recover", "run plan.json", "resume", "drill", "lab up", "ceremony combine --out b")


def _bundle(night):
    return night.home.folder / "evidence" / night.views()[0].root_run


def _verify_on_windows(night, bundle, code):
    """Return what `drengine verify` and `verify.py` report."""
    trust = night.trust("ines")
    line = (PYTHON, bundle / "verify.py", bundle, trust)
    script = night.piped("ines", *line, code=code, WINEPATH=OPENSSL_FOLDER)
    return night.do("ines", "verify", bundle, "--trust", trust, codes=(code,)), script.stdout


def protected(night):
    """The estate is recovered and protected, with approvals from Windows."""
    assert night.views()[0].protection.is_protected
    assert night.gates[:3] == ["declare", "approve-upload", "approve-restore"], night.gates


def verifies(night):
    """`verify` and `verify.py` accept the evidence, with the same results on both systems."""
    bundle, trust = _bundle(night), night.trust("olga")
    copy = shutil.copytree(bundle, night.place("ines")[1] / "Nachweis für März")
    result, printed = _verify_on_windows(night, copy, 0)
    expected = night.do("olga", "verify", bundle, "--trust", trust)
    paths = {"folder": str(bundle), "sealer": expected["sealer"]}
    assert result | paths == expected, (result, expected)
    assert "another build" not in str(result["notes"]), result
    line = [sys.executable, "-I", "-S", bundle / "verify.py", bundle, trust]
    assert printed.splitlines() == subprocess.check_output(line).splitlines(), printed


def finds_changes(night):
    """Both refuse a changed report, journal or seal on Windows."""
    bundle = _bundle(night)
    seal = json.loads((bundle / "attestation.dsse.json").read_bytes())["signatures"][0]["sig"]
    for name, old, new in (
        ("reports/report.md", "debuggers not blocked", "debuggers blocked"),
        (f"journals/{bundle.name}.jsonl", "approver:ines", "approver:olga"),
        ("attestation.dsse.json", seal[20:40], seal[20:40].swapcase()),
    ):
        copy = shutil.copytree(bundle, night.place("ines")[1] / "geänderter Nachweis")
        (copy / name).chmod(0o600)
        (copy / name).write_bytes((bundle / name).read_bytes().replace(old.encode(), new.encode()))
        for reported in _verify_on_windows(night, copy, NOT_VERIFIED):
            assert name in str(reported), reported
        shutil.rmtree(copy)


def checks_certificates(night):
    """A certificate's signature verifies on Windows, too."""
    key, certificate = night.folder / "card.key", night.folder / "card.pem"
    line = ["openssl", "req", "-x509", "-newkey", "rsa:3072", "-nodes", "-subj", "/CN=ines"]
    subprocess.run([*line, "-keyout", key, "-out", certificate], capture_output=True, check=True)
    signature = cms_sign(certificate, str(key), b"yes")
    program = (
        "from drengine.common import system; system.prepare_process();"
        "from drengine.engine.trust.signatures import cms_verifies;"
        f"assert cms_verifies({certificate.read_text()!r}, {signature!r}, b'yes')"
    )
    python = DRENGINE.replace("drengine.exe", "python.exe")
    night.piped("ines", python, "-c", program, WINEPATH=OPENSSL_FOLDER)


def names_missing_protections(night):
    """The transcript and the report name the protections that ada's machine lacked."""
    (file,) = night.place("cleo")[1].rglob("transcript.json")
    entries = json.loads(file.read_bytes())["entries"]
    deviations = [one["body"]["text"] for one in entries if one["kind"] == "deviation"]
    (text,) = (one for one in deviations if "Windows" in one)
    assert all(words in text for words in (" ada ", *MISSING)), text
    assert text in (_bundle(night) / "reports/report.html").read_text(encoding="utf-8")


def refuses(night):
    """Driving a run, the lab and combining shares are refused on Windows."""
    for words in LINUX_ONLY:
        said = night.piped("ada", DRENGINE, *words.split(), code=USAGE).stderr
        assert b"needs Linux" in said, said


def scans(night):
    """The scan finds the same consumers as on Linux, and writes its page."""
    lab = commands.env(night.lab)
    variables = {name: lab[name] for name in lab if name.startswith("AZURE_") and "DIR" not in name}
    variables |= dict.fromkeys(
        ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"), night.wine.word(Path(lab["SSL_CERT_FILE"]))
    )
    words = ("scan", "--auth", "environment", "-o", "json")
    done = night.piped("ines", DRENGINE, *words, "--page", "scan.html", code=FINDINGS, **variables)
    on_linux = subprocess.run(launcher.command(*words), env=lab, capture_output=True, check=False)
    stores = json.loads(done.stdout)["stores"]
    assert stores
    assert stores == json.loads(on_linux.stdout)["stores"]
    assert stores[0]["name"] in (night.place("ines")[1] / "scan.html").read_text(encoding="utf-8")


ALL = (
    protected,
    verifies,
    finds_changes,
    checks_certificates,
    names_missing_protections,
    refuses,
    scans,
)
