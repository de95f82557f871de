"""Verify a sealed bundle or a package with Python's standard library and openssl, nothing else.

    python3 verify.py PACKAGE TRUST [EARLIER ...] [--unsigned-decisions]
    python3 verify.py key trust TRUST NAME --public FILE [--sealer]

PACKAGE is the package of an event or a period (FILE.zip, or the folder that it was unpacked to), a
folder with manifest.json, or a folder with disclosure.json, which has only some records of a run.
TRUST is your own folder of keys (trust.json). Keys in the bundle are never used.
EARLIER are bundles that you got before; the chain of bundles is then checked, too.
--unsigned-decisions accepts unsigned approvals, although your trust folder lists an approver.

`key trust` adds a person's public key to TRUST, and prints the key's id. Use it for a manager who
signs off, and with --sealer for someone who signs packages. It creates TRUST if needed.

Prints every failure. Exits with 0 if there is none, with 9 if there is one, and with 3 if the trust
folder can't be read. This is one file that imports nothing from drengine, so that you can review
it. It doesn't recompute the state of each step or the result; `drengine verify` does that, too.
"""

import argparse
import base64
import datetime
import difflib
import functools
import hashlib
import io
import json
import os
import re
import shutil
import stat
import subprocess
import sys
import tempfile
import zipfile
import zlib
from pathlib import Path

OUTSIDE = {
    "SHA256SUMS",
    "attestation.dsse.json",
    "stamps.json",
    "hsm-signature.json",
    "openssl/attestation.pae",
    "openssl/engine.sig",
}
DISCLOSED = {"disclosure.json", "attestation.dsse.json", "README.txt", "verify.py"}
STAMP = re.compile(r"attestation(\.[0-9]{1,2})?\.tsr", re.ASCII)
REVIEW = re.compile(r"reviews/[0-9a-f]{16}(\.dsse\.json|-[A-Za-z0-9._-]{1,100})", re.ASCII)
PART = r"[A-Za-z0-9_~][A-Za-z0-9._~-]*"
NAME = re.compile(rf"{PART}(/{PART})*", re.ASCII)
# Files of a trust folder are named after people, by their address, too.
TRUSTED = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]*(/[A-Za-z0-9][A-Za-z0-9._@-]*)*", re.ASCII)
SUM = re.compile(r"([0-9a-f]{64})  ([^\n\r\\]+)", re.ASCII)
# What file managers, office programs, editors and sync tools write beside the files of others.
LITTER = re.compile(
    r"\.DS_Store|\._.+|\.localized|Icon\r|(eh)?Thumbs\.db|desktop\.ini|\.directory"
    r"|~\$.+|\.~lock\..+#|.+~|\..+\.sw[a-p]|\.?#.+|\.dropbox(\.attr)?|\.sync_.+\.db(-\w+)?"
    r"|[.~]syncthing[.~].+|\.(owncloud|nextcloud)sync\.log|.+[:\uf03a]Zone\.Identifier"
    r"|\.VolumeIcon\.icns|\.apdisk|\.com\.apple\.timemachine\.(donotpresent|supported)",
    re.IGNORECASE,
)
LITTER_FOLDERS = re.compile(
    r"\.Spotlight-V100|\.Trashes|\.fseventsd|\.TemporaryItems|\.stfolder|\.dropbox\.cache|@eaDir"
    r"|System Volume Information|\$RECYCLE\.BIN|\.DocumentRevisions-V100|\.AppleDouble",
    re.IGNORECASE,
)
ZEROS = "0" * 64
MAX_FILE, MAX_LINE, MAX_DOCUMENT, MAX_SUMS = 1 << 30, 1 << 20, 64 << 20, 32 << 20
MAX_ENVELOPE, MAX_TOKEN = 8 << 20, 1 << 20
MAX_SHOWN, MAX_DEPTH = 400, 40
BACK_MS, EARLY_MS, LATE_MS = 5_000, 300_000, 900_000
SKEW_MS = 900_000  # how far apart the clocks of two people's machines may be
KEYS = {"actor", "at", "body", "mono", "prev", "run", "seq", "type"}
KIT_VERSION = "application/vnd.drengine.kit-version.v1+json"
KIT_PEOPLE = ("approvers", "sealers", "tsa", "custodians", "contacts", "job_keys")
STANDING = "urn:drengine:standing-approval:v1"
KEPT_IF_SAME = ("ask", "facts", "generation", "approvals", "roles")
UNSIGNED_NOTE = "the approval is not signed"
DECISIONS = {
    "gate.approved": "approve",
    "gate.rejected": "reject",
    "gate.voided": "withdraw",
    "delivery.accepted": "deliver",
    "note": "note",
}
UNSIGNED = (
    "its approvals aren't signed, but your trust folder lists an approver. If it was a practice, or"
    " ran without a kit, verify with --unsigned-decisions"
)
PRACTICE_DELETIONS = ("practice.lose_source", "practice.delete_again", "practice.delete")
NEW_PROCESS = ("run.opened", "run.handed_over", "run.imported", "run.cancelled", "note")

INVISIBLE = re.compile(
    "[\x00-\x1f\x7f-\x9f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff"
    "\ufff9-\ufffb\ud800-\udfff]"
)

failures: list[str] = []
notes: list[str] = []


def visible(text):
    """Return a text with whatever a terminal could obey, or would hide, written out."""
    shown = INVISIBLE.sub(lambda found: f"<U+{ord(found[0]):04X}>", str(text))
    return shown if len(shown) <= MAX_SHOWN else f"{shown[:MAX_SHOWN]} ..."


def tell(text):
    encoding = sys.stdout.encoding or "ascii"
    try:
        print(visible(text).encode(encoding, "backslashreplace").decode(encoding), flush=True)
    except BrokenPipeError:  # such as after `| head`; the exit code still gives the result
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def fail(where, why):
    failures.append(f"{where}: {why}")


def sha(data):
    return hashlib.sha256(data).hexdigest()


def once(pairs):
    if len(dict(pairs)) != len(pairs):
        raise ValueError("has a key twice")
    return dict(pairs)


def no_float(text):
    raise ValueError(f"holds the number {text[:20]}")


def parse(data):
    text = data.decode("utf-8")
    return json.loads(text, object_pairs_hook=once, parse_float=no_float, parse_constant=no_float)


def canonical(value):
    text = json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return text.encode("utf-8")


def parse_canonical(data):
    value = parse(data)
    if canonical(value) != data:
        raise ValueError("is not in canonical form")
    if data.count(b"{") + data.count(b"[") > MAX_DEPTH and depth_of(value) > MAX_DEPTH:
        raise ValueError(f"is nested deeper than {MAX_DEPTH} levels")
    return value


def depth_of(value):
    if not isinstance(value, (dict, list)) or not value:
        return 0
    inside = value.values() if isinstance(value, dict) else value
    return 1 + max(map(depth_of, inside), default=0)


def parse_line(data):
    if not data.endswith(b"\n"):
        raise ValueError("does not end with a newline")
    return parse_canonical(data[:-1])


def safe(item):
    return re.sub(r"[^A-Za-z0-9._-]", "-", item)


def millis(text):
    if not re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", str(text), re.ASCII):
        raise ValueError(f"{text!r} is not a time")
    return since_epoch(text[:-1] + "+00:00")


def since_epoch(text):
    moment = datetime.datetime.fromisoformat(text)
    epoch = datetime.datetime.fromtimestamp(0, datetime.timezone.utc)
    return (moment - epoch) // datetime.timedelta(milliseconds=1)


# ---- files


def names_in_sums(root):
    """Return what SHA256SUMS names; check_sums tells what is wrong with it."""
    path = root / "SHA256SUMS"
    if not path.is_file() or path.stat().st_size > MAX_SUMS:
        return set()
    return {match[2] for match in SUM.finditer(path.read_text("ascii", "replace"))}


def is_litter(path):
    if path.is_dir():
        return LITTER_FOLDERS.fullmatch(path.name) is not None
    return path.is_file() and LITTER.fullmatch(path.name) is not None


def list_files(root):
    found, lower, litter, listed = {}, {}, set(), names_in_sums(root)
    for place, folders, names in os.walk(root):
        for name in folders + names:
            path = Path(place) / name
            short = path.relative_to(root).as_posix()
            if path.is_symlink():
                fail(short, "is a symbolic link")
            elif short not in listed and is_litter(path):
                litter.add(path)
                notes.append(
                    f"{short}: left by Finder, Explorer, an editor or a sync tool; no part of the"
                    " evidence, not read, can be deleted"
                )
            elif not NAME.fullmatch(short) or len(short) > 240:
                fail(repr(short), "is not a valid file name for evidence")
            elif path.is_dir():
                continue
            elif not path.is_file():
                fail(short, "is not a plain file")
            elif path.stat().st_nlink > 1:
                fail(short, "is a hard link")
            elif path.stat().st_size > MAX_FILE:
                fail(short, "is too large")
            else:
                found[short] = path
                other = lower.setdefault(short.lower(), short)
                if other != short:
                    fail(short, f"differs from {other} only in upper and lower case")
        short = Path(place).relative_to(root)
        is_empty = not folders and all(Path(place) / name in litter for name in names)
        # Finder makes __MACOSX when it packs or unpacks a folder.
        if is_empty and Path(place) != root and "__MACOSX" not in short.parts:
            fail(short.as_posix(), "is an empty folder")
        folders[:] = [
            name
            for name in folders
            if not (Path(place) / name).is_symlink() and Path(place) / name not in litter
        ]
    return found


def read_file(files, name, most=MAX_DOCUMENT):
    """Return a file's bytes, where it is here and not larger than such a file can be."""
    if name not in files:
        raise ValueError(f"{name} is missing")
    if files[name].stat().st_size > most:
        raise ValueError(f"{name} is larger than {most:,} bytes")
    return files[name].read_bytes()


def file_sha(path):
    digest = hashlib.sha256()
    with path.open("rb") as stream:
        while block := stream.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


def is_outside(name):
    return name in OUTSIDE or any(kind.fullmatch(name) for kind in (STAMP, REVIEW))


def check_sums(files):
    data = read_file(files, "SHA256SUMS", MAX_SUMS)
    named = {}
    for line in data.decode("ascii").removesuffix("\n").split("\n"):
        match = SUM.fullmatch(line)
        if not match or not NAME.fullmatch(match[2]) or match[2] in named or is_outside(match[2]):
            raise ValueError(f"has the line {line[:80]!r}")
        named[match[2]] = match[1]
    if "".join(f"{named[name]}  {name}\n" for name in sorted(named)).encode() != data:
        raise ValueError("is not in order of names")
    for name in sorted(named.keys() - files.keys()):
        fail(name, "is missing")
    for name in sorted(files.keys() - named.keys()):
        if not is_outside(name):
            fail(name, "is not named in SHA256SUMS")
    for name in sorted(named.keys() & files.keys()):
        if file_sha(files[name]) != named[name]:
            fail(name, "does not have the digest in SHA256SUMS")


def check_manifest(files):
    doc = parse_canonical(read_file(files, "manifest.json").removesuffix(b"\n"))
    if doc.get("format") != "drengine/evidence-bundle/v1":
        raise ValueError("is of another format")
    listed = {row["path"]: row for row in doc["files"]}
    if len(listed) != len(doc["files"]):
        fail("manifest.json", "lists a file twice")
    here = {name for name in files if not is_outside(name) and name != "manifest.json"}
    for name in sorted(listed.keys() ^ here):
        fail(name, "is in the manifest or in the folder, but not in both")
    for name in sorted(listed.keys() & here):
        has = (file_sha(files[name]), files[name].stat().st_size)
        if (listed[name]["sha256"], listed[name]["size"]) != has:
            fail(name, "does not have the digest and size in manifest.json")
    return doc


# ---- signatures


def run(command, data=None, cwd=None):
    # For Windows: run no program from the current folder, which may be the bundle, and let openssl
    # open paths with any letters.
    os.environ.update(NODEFAULTCURRENTDIRECTORYINEXEPATH="1", OPENSSL_WIN32_UTF8="1")
    try:
        return subprocess.run(
            command, input=data, cwd=cwd, capture_output=True, timeout=60, check=False
        )
    except FileNotFoundError:
        raise OSError(f"not checked: install {command[0]}, and add its folder to PATH") from None


def verifies(kind, public, signature, data, options=()):
    with tempfile.TemporaryDirectory() as place:
        folder = Path(place)
        (folder / "key").write_bytes(public)
        (folder / "sig").write_bytes(signature)
        (folder / "data").write_bytes(data)
        # Relative names: on Windows, openssl can't load a key from a path that isn't ASCII.
        key, sig, content = "key", "sig", "data"
        if kind == "p256":
            command = ["openssl", "dgst", "-sha256", *options, "-verify", key]
            done = run([*command, "-signature", sig, content], cwd=folder)
        elif kind == "ssh":
            line = b'approver namespaces="drengine" ' + b" ".join(public.split()[:2]) + b"\n"
            (folder / "allowed").write_bytes(line)
            command = ["ssh-keygen", "-Y", "verify", "-f", "allowed"]
            done = run([*command, "-I", "approver", "-n", "drengine", "-s", sig], data, folder)
            if done.returncode == 0 and public.startswith(b"sk-"):
                return was_touched(signature)
        elif kind == "ed25519":
            command = ["openssl", "pkeyutl", "-verify", "-pubin", "-inkey", key, "-rawin"]
            done = run([*command, "-in", content, "-sigfile", sig], cwd=folder)
        else:
            command = ["openssl", "cms", "-verify", "-binary", "-inform", "DER", "-in", sig]
            command += ["-content", content, "-out", os.devnull, "-nointern", "-certfile", key]
            command += ["-CAfile", key, "-partial_chain", "-purpose", "any", "-no_check_time"]
            done = run(command, cwd=folder)
        return done.returncode == 0


def was_touched(signature):
    """A security key says whether a finger touched it; ssh-keygen does not ask for that."""
    rest = base64.b64decode(b"".join(signature.split(b"-----")[2].split()))[10:]
    for _ in range(4):  # key, namespace, reserved, hash: each a length and so many bytes
        rest = rest[4 + int.from_bytes(rest[:4], "big") :]
    rest = rest[4:]
    for _ in range(2):  # kind and signature, before the flags
        rest = rest[4 + int.from_bytes(rest[:4], "big") :]
    return bool(rest[0] & 1)


def why_not_passkey(public, signature, pae, addresses, is_practice):
    """Say why what a passkey signed on a page (WebAuthn) does not count; empty where it does."""
    parts = parse_canonical(signature)
    names = ("authenticatorData", "clientDataJSON", "signature")
    device, browser, signed = (base64.b64decode(parts[name], validate=True) for name in names)
    if [base64.b64encode(part).decode() for part in (device, browser, signed)] != [*parts.values()]:
        return "its signature is not in canonical base64"
    said = parse(browser.decode("utf-8-sig").encode())
    if said["type"] != "webauthn.get" or said.get("crossOrigin") or "topOrigin" in said:
        return "the passkey was not used by a page of its own"
    challenge = base64.urlsafe_b64encode(hashlib.sha256(pae).digest()).decode().rstrip("=")
    if said["challenge"] != challenge:
        return "the passkey signed something else"
    scheme, _, host = said["origin"].partition("://")
    if said["origin"] not in addresses:
        return f"it was given on {said['origin']}, which the trust folder does not list"
    if scheme != "https" and not is_practice:
        return f"{said['origin']} counts in drills and labs only"
    if device[:32] != hashlib.sha256(host.partition(":")[0].encode()).digest():
        return "the passkey belongs to another page"
    if device[32] & 5 != 5:  # bit 0: a user was present; bit 2: the device knew who
        return "the device did not check who used the passkey"
    if device[32] & 24 == 16:  # bit 3: it can be synced; bit 4: it is
        return "the device reports a synced passkey that can't be synced"
    key = base64.b64decode(b"".join(public.partition(b"KEY-----")[2].split(b"-----")[0].split()))
    kind = "ed25519" if key[:12].hex() == "302a300506032b6570032100" else "p256"
    covered = device + hashlib.sha256(browser).digest()
    return "" if verifies(kind, public, signed, covered) else "its signature does not verify"


def key_id(kind, public):
    if kind == "ssh":
        return sha(base64.b64decode(public.split()[1]))
    body = re.search(rb"-----BEGIN [A-Z ]+-----(.+?)-----END", public, re.DOTALL)[1]
    return sha(base64.b64decode(b"".join(body.split())))


KEY_FIELDS = {"kind", "keyid", "file", "not_before", "not_after", "revoked"}
PERSON_FIELDS = {"name", "roles", "accounts", "simulated", "keys"}
LIMITS = ("not_before", "not_after", "revoked")


def trusted(data, kind="p256"):
    """Return UTF-8 for a text that Windows saved with a mark or in UTF-16, PEM for DER."""
    if data.startswith(b"\x30"):
        what = b"CERTIFICATE" if kind == "cms" else b"PUBLIC KEY"
        return b"-----BEGIN %s-----\n%s-----END %s-----\n" % (what, base64.encodebytes(data), what)
    return data.decode(json.detect_encoding(data), "replace").lstrip("\ufeff").encode()


def limit(text):
    """Return the milliseconds of a time that a person may have written."""
    found = re.fullmatch(
        r"(\S{10})[T ]+(\d\d:\d\d\S*?) ?(Z|UTC|GMT|[+-]\d\d:?\d\d)", str(text), re.IGNORECASE
    )
    if found is None:
        raise ValueError(f"{text!r} is not a time")
    zone = found[3] if found[3][0] in "+-" else "+00:00"
    zone = zone if ":" in zone else f"{zone[:3]}:{zone[3:]}"
    return since_epoch(f"{found[1]}T{found[2]}{zone}")


def require_known(entry, fields, what):
    """Refuse an unknown field: a misspelt `revoked` would revoke nothing."""
    if not isinstance(entry, dict):
        raise ValueError(f"{what} is not an object")
    for name in sorted(entry.keys() - fields):
        close = difflib.get_close_matches(name, sorted(fields), n=1)
        meant = f"; did you mean {close[0]!r}?" if close else ""
        raise ValueError(f"{what} has an unknown field {name!r}{meant}")


class Trust:
    """What the verifier's own folder of keys says: sealers, people, and the root of stamps."""

    def __init__(self, folder):
        self.folder = folder
        doc = parse(trusted((folder / "trust.json").read_bytes()))
        require_known(doc, {"schema", "people", "sealers", "tsa", "addresses"}, "the list")
        if doc.get("schema") != "drengine/trust/v1":
            raise ValueError("its schema is not drengine/trust/v1")
        listed = list(self.keys(doc.get("sealers", [])))
        self.sealers = dict(listed)
        if len(self.sealers) != len(listed):
            raise ValueError(
                "a sealing key is listed twice, so a revocation in one entry would have no effect"
            )
        if any(key["kind"] != "p256" for key in self.sealers.values()):
            raise ValueError("a bundle is sealed with a P-256 key only")
        self.owner, self.people = {}, doc.get("people", [])
        for person in self.people:
            require_known(person, PERSON_FIELDS, "a person")
            for keyid, key in self.keys(person["keys"]):
                if keyid in self.owner:
                    raise ValueError("one key is listed under two names")
                self.owner[keyid] = (person, key)
        self.tsa = self.member(doc["tsa"]) if doc.get("tsa") else None
        self.addresses = doc.get("addresses", [])
        self.takes_unsigned = False

    def member(self, name):
        if not TRUSTED.fullmatch(name) or not (self.folder / name).is_file():
            raise ValueError(f"{name!r} is not a file of this folder")
        return self.folder / name

    def keys(self, rows):
        for row in rows:
            require_known(row, KEY_FIELDS, "a key")
            public = trusted(self.member(row["file"]).read_bytes(), row["kind"])
            keyid = key_id(row["kind"], public)
            if row.get("keyid", keyid) != keyid:
                raise ValueError(f"a key says its id is {row['keyid']}, but it is {keyid}")
            limits = {name: limit(row[name]) for name in LIMITS if row.get(name) is not None}
            yield keyid, {"kind": row["kind"], "public": public, **limits}


def out_of_time(key, moment):
    """Say why a key does not count at a time; empty where it does."""
    if moment < key.get("not_before", moment):
        return "its key was not valid yet"
    if moment > key.get("not_after", moment):
        return "its key was no longer valid"
    if moment >= key.get("revoked", moment + 1):
        return "its key was revoked"
    return ""


def read_envelope(doc):
    if doc.keys() != {"payloadType", "payload", "signatures"} or len(doc["signatures"]) != 1:
        raise ValueError("is not an envelope with one signature")
    if doc["payloadType"] != "application/vnd.in-toto+json":
        raise ValueError("holds another kind of payload")
    payload = base64.b64decode(doc["payload"], validate=True)
    signature = base64.b64decode(doc["signatures"][0]["sig"], validate=True)
    if base64.b64encode(payload).decode() != doc["payload"]:
        raise ValueError("is not in canonical base64")
    if base64.b64encode(signature).decode() != doc["signatures"][0]["sig"]:
        raise ValueError("is not in canonical base64")
    kind = doc["payloadType"].encode()
    pae = b"DSSEv1 %d %s %d %s" % (len(kind), kind, len(payload), payload)
    return payload, pae, signature, doc["signatures"][0]["keyid"]


def open_seal(files, sealers):
    data = read_file(files, "attestation.dsse.json", MAX_ENVELOPE)
    payload, pae, signature, keyid = read_envelope(parse_line(data))
    key = sealers.get(keyid)
    if key is None:
        fail("attestation.dsse.json", f"is signed by {keyid[:16]}, which is not trusted")
    elif not verifies("p256", key["public"], signature, pae):
        fail("attestation.dsse.json", "its signature does not verify")
    return parse_canonical(payload), pae, signature


def check_attestation(files, sealers):
    statement, pae, signature = open_seal(files, sealers)
    if read_file(files, "openssl/attestation.pae", MAX_ENVELOPE) != pae:
        fail("openssl/attestation.pae", "is not what was signed")
    if read_file(files, "openssl/engine.sig", MAX_ENVELOPE) != signature:
        fail("openssl/engine.sig", "is not the signature")
    named = {row["name"]: row["digest"]["sha256"] for row in statement["subject"]}
    for name in ("manifest.json", "SHA256SUMS"):
        if named.get(name) != file_sha(files[name]):
            fail(name, "is not the one that was signed")
    if len(statement["subject"]) != 2 or statement["predicateType"] != "urn:drengine:dr-run:v1":
        fail("attestation.dsse.json", "isn't the statement of a sealed run")
    return statement["predicate"]


def require_unrevoked(files, sealers, stamps):
    """Refuse a revoked key, but for what a time stamp shows to be sealed before."""
    keyid = read_envelope(parse_line(read_file(files, "attestation.dsse.json", MAX_ENVELOPE)))[3]
    key = sealers.get(keyid, {})
    if "revoked" in key and not any(at < key["revoked"] for at in stamps):
        fail("attestation.dsse.json", "is signed with a revoked key, and not stamped before")
    return {name: value for name, value in key.items() if name != "revoked"}


def sealed_in_time(files, sealers, newest, stamps):
    """Judge the sealing key by the newest record, which is older than the seal, and by stamps."""
    key = require_unrevoked(files, sealers, stamps)
    if why := out_of_time(key, newest):
        fail("attestation.dsse.json", f"when it was sealed, {why}")
    elif "not_after" in key and not any(at <= key["not_after"] for at in stamps):
        notes.append(
            "the sealing key expires; without a time stamp, the newest record's time was used"
        )


# ---- journals


class Tree:
    """A Merkle tree as RFC 6962 has it, over the hashes of the lines."""

    def __init__(self):
        self.peaks = []

    def add(self, data):
        size, top = 1, hashlib.sha256(b"\x00" + data).digest()
        while self.peaks and self.peaks[-1][0] == size:
            top = hashlib.sha256(b"\x01" + self.peaks.pop()[1] + top).digest()
            size *= 2
        self.peaks.append((size, top))

    def root(self):
        top = self.peaks[-1][1]
        for _, peak in reversed(self.peaks[:-1]):
            top = hashlib.sha256(b"\x01" + peak + top).digest()
        return top.hex()


class KitVersion:
    """A version of the kit that a journal attaches: people and configuration, signed by owners."""

    def __init__(self, envelope):
        if envelope["payloadType"] != KIT_VERSION:
            raise ValueError("attaches another kind of file than a version of the kit")
        payload, kind = base64.b64decode(envelope["payload"], validate=True), KIT_VERSION.encode()
        self.pae = b"DSSEv1 %d %s %d %s" % (len(kind), kind, len(payload), payload)
        self.signatures, self.content = envelope["signatures"], parse(payload)
        self.label = {"number": self.content["number"], "digest": sha(payload)}
        self.protects_runbooks = self.content.get("protects_runbooks") is True
        named = {1: self.label["digest"], 2: self.content["previous"]}
        self.kit = named.get(self.content["number"], self.content.get("kit", ""))
        self.people, self.keys = {}, {}
        for person in self.content["approvers"]["people"]:
            for row in person["keys"]:
                public = row["public"].encode()
                keyid = key_id(row["kind"], public)
                if keyid in self.keys:
                    raise ValueError("attaches a version that lists one key twice")
                limits = {name: limit(row[name]) for name in LIMITS if row.get(name) is not None}
                self.people[keyid] = person
                self.keys[keyid] = {"kind": row["kind"], "public": public, **limits}

    def owners(self):
        """Return key id -> name for each key that may sign the next version."""
        return {
            keyid: self.people[keyid]["name"]
            for keyid, key in self.keys.items()
            if "owner" in self.people[keyid]["roles"]
            and key["kind"] != "passkey"
            and not key.keys() & {"not_after", "revoked"}
        }

    def signers_of(self, following):
        """Return the names of this version's owners who have signed another version."""
        owners, names = self.owners(), set()
        for row in following.signatures:
            if row["keyid"] in owners:
                key, signature = self.keys[row["keyid"]], base64.b64decode(row["sig"])
                if verifies(key["kind"], key["public"], signature, following.pae):
                    names.add(owners[row["keyid"]])
        return names

    def needs_two_owners(self, previous):
        """A change of people does; so does one of runbooks, once any version has had that rule."""
        new, old = self.content, previous.content
        if any(new[name] != old[name] for name in KIT_PEOPLE):
            return True
        if not (self.protects_runbooks or previous.protects_runbooks):
            return False
        replaced = [set(content["config"].get("runbooks", ())) for content in (new, old)]
        return new["runbooks"] != old["runbooks"] or replaced[0] != replaced[1]

    def why_not_after(self, previous):
        """Say why this version doesn't follow the previous one; empty if it does."""
        expected = (previous.label["number"] + 1, previous.label["digest"])
        if (self.content["number"], self.content["previous"]) != expected:
            return "it doesn't follow a version of this kit"
        if self.kit and previous.kit not in ("", self.kit):
            return "it has the id of another kit"
        needed = 1
        if self.needs_two_owners(previous):
            needed = min(2, len(set(previous.owners().values())))
        signed = len(previous.signers_of(self))
        if signed < max(needed, 1):
            return f"it needs the signature of {needed} of the owners, and has {signed}"
        if not self.owners():
            return "the kit would have no owner"
        taken = {*self.keys, *(row["keyid"] for row in self.content["sealers"])}
        if any(row["keyid"] in taken for row in self.content["job_keys"]):
            return "the daily job's key can't belong to a person, or seal evidence"
        return ""

    def refuses(self, keyid, at):
        """Say why a key doesn't count in this version, even if the owner's clock was ahead."""
        if keyid not in self.keys:
            return f"its key is not in version {self.label['number']} of the kit"
        return out_of_time(self.keys[keyid], max(at, self.content["at_ms"] + 1))


class Chain:
    """One journal while it is followed."""

    def __init__(self, run_id, trust, plan, register, files):
        self.files, self.version = files, None
        self.run, self.trust, self.plan, self.register = run_id, trust, plan, register
        self.genesis, self.requests, self.newest = {}, {}, {}
        self.last, self.heads, self.envelopes, self.children = None, [], {}, {}
        self.anchored, self.ended, self.times = -1, False, {}
        self.born, self.closed, self.by_hand, self.pauses = {}, set(), set(), set()
        self.begun_by = set()
        self.cancelled, self.shown, self.lists, self.items = False, [], {}, {}
        self.deliveries, self.outputs = {}, {}
        self.passed_by_revoked = {}  # gate -> its record; wrong only if the run acts on it
        self.order, self.losses, self.other_ends = None, set(), set()
        self.is_refused = False  # for its unsigned approvals
        self.openings, self.probes, self.attached, self.corrected = 0, {}, set(), 0

    def say(self, seq, why):
        fail(self.run, f"record {seq}: {why}")

    def follow(self, path, tree, nonces):
        prev, seq = ZEROS, -1
        with path.open("rb") as stream:
            while line := stream.readline(MAX_LINE + 1):
                seq += 1
                if not line.endswith(b"\n"):
                    self.say(seq, "has no newline")
                    return
                record = parse_canonical(line[:-1])
                if record.keys() - {"wall"} != KEYS or record["run"] != self.run:
                    self.say(seq, "is not a record of this run")
                    return
                if (record["seq"], record["prev"]) != (seq, prev):
                    self.say(seq, "does not follow from the record before")
                    return
                if (record["type"] == "run.created") != (seq == 0):
                    self.say(seq, "is of a type that does not belong there")
                prev = sha(line)
                self.heads.append(prev)
                tree.add(bytes.fromhex(prev))
                self.take(record, nonces)
        if seq < 0:
            self.say(0, "there is none")

    def take(self, record, nonces):
        seq, kind, body = record["seq"], record["type"], record["body"]
        at = millis(record["at"])
        self.clock(record, at)
        self.check_use(kind, body)
        if seq == 0:
            self.genesis = body
            self.check_genesis(body)
        elif kind == "gate.requested":
            self.check_register(body)
            rest = {k: v for k, v in body.items() if k not in ("digest", "exchanges")}
            if body["digest"] != sha(canonical(rest)):
                self.say(seq, "the digest of the request doesn't match its content")
            self.requests[seq] = {**body, "sha256": self.heads[seq], "by": set(), "urgent": False}
            self.requests[seq].update(signers=set(), revoked=set())
            self.keep_approvals(self.requests[seq])
            self.newest[body["step"]] = seq
        elif kind == "delivery.requested":
            self.deliveries[seq] = body
        elif kind == "delivery.accepted":
            self.delivered(record, at, nonces)
        elif kind == "note":
            self.noted(record, at, nonces)
        elif kind in DECISIONS:
            self.decided(record, at, nonces)
        elif kind == "step.succeeded":
            self.times.setdefault(at, seq)
            self.succeeded(record)
        elif kind in ("run.finished", "run.cancelled"):
            self.times.setdefault(at, seq)
            self.ended = True
        if isinstance(body.get("evidence"), dict) and "databases" in body["evidence"]:
            self.times.setdefault(at, seq)  # a database can be online before its step succeeds
        self.note_rto_ends(record, at)
        self.order = self.order or GateOrder(self)
        self.order.take(record, at)
        self.kin(seq, kind, body)
        self.kept(seq, kind, body)
        self.note_unverified(body)

    def keep_approvals(self, request):
        """Count the valid approvals that a request keeps, if its gate's last one asked the same."""
        kept = {actor.rpartition(":")[2] for actor in kept_approvers(request)}
        earlier = [row for row in self.requests.values() if row["step"] == request["step"]][:-1]
        if kept and earlier and all(request[name] == earlier[-1][name] for name in KEPT_IF_SAME):
            request["by"] = {name for name in earlier[-1]["by"] if name.rpartition(":")[2] in kept}
            request["signers"] = set(earlier[-1]["signers"])

    def note_rto_ends(self, record, at):
        """Remember the rarer records at which an RTO may start or end."""
        kind, body = record["type"], record["body"]
        if kind == "intent" and body.get("action") in PRACTICE_DELETIONS:
            self.losses.add(at)  # a practice causes its own incident
        elif kind == "gate.voided" and body.get("may_be_new_outage"):
            self.losses.add(at)
        elif kind == "note" and record["actor"] == "engine" and body.get("is_serving"):
            self.other_ends.add(at)  # others restored the service while the run waited
        elif kind in ("step.skipped", "delivery.accepted"):
            self.other_ends.add(at)

    def check_use(self, kind, body):
        """Refuse a run that acts before a gate that a revoked key has passed asks again."""
        if kind in ("gate.voided", "gate.requested"):
            self.passed_by_revoked.pop(body["step"], None)
        elif kind in ("intent", "child.started", "step.marked", "run.finished"):
            for step, seq in self.passed_by_revoked.items():
                self.say(seq, f"gate {step} passed without valid approvals")
            self.passed_by_revoked.clear()

    def clock(self, record, at):
        shown = millis(record["wall"]) if "wall" in record else at
        if self.last and record["type"] not in NEW_PROCESS and self.last[0] not in NEW_PROCESS:
            back = self.last[1] - shown
            if back > BACK_MS and record["mono"] >= self.last[2]:
                self.set_back(record["seq"], back, at)
        self.last = (record["type"], shown, record["mono"], at)
        self.shown.append(shown)

    def set_back(self, seq, back, at):
        """The engine's own clock is never set; the machine's may be corrected at any time."""
        if at < self.last[3]:
            self.say(seq, "the clock was set back while the process ran")
            return
        self.corrected = max(self.corrected, back)
        notes.append(f"{self.run} record {seq}: the machine's clock was set back by {back} ms")

    def check_register(self, request):
        """Refuse unsigned decisions if someone in the trust folder could have signed them."""
        if self.genesis.get("approvers") or self.trust.takes_unsigned or self.is_refused:
            return
        exceptions = (request.get("second_person"), request.get("break_glass"))
        needs_role = bool(request.get("roles")) and True not in exceptions
        if any(person.get("roles") or not needs_role for person in self.trust.people):
            self.is_refused = True
            fail(self.run, UNSIGNED)

    def kin(self, seq, kind, body):
        if kind == "child.started":
            self.begun(seq, body)
        elif kind == "child.finished":
            self.children[body["run"]] = (seq, body["seq"], body["sha256"])
            self.closed.add(body["run"])
        elif kind == "generation.ended":
            self.closed -= {run for run, birth in self.born.items() if birth[1] in body["steps"]}
            self.newest = {s: seq for s, seq in self.newest.items() if s not in body["steps"]}
        elif kind == "step.marked":
            self.by_hand.add(body["step"])
        elif kind == "step.begun":
            self.by_hand.discard(body["step"])
        elif kind in NEW_PROCESS:
            self.pauses.add(seq)
            self.cancelled |= kind == "run.cancelled"

    def kept(self, seq, kind, body):
        """Note what a bundle keeps of a record beside the journals."""
        for shown in (body.get("evidence"), body.get("facts")):
            self.attached.update(documents_of(shown))
        self.begun_by.update(body.get("begun_by", []))  # a fleet's planner, submitters and workers
        if kind == "run.opened":
            self.openings += 1
        elif kind == "step.succeeded" and isinstance(body.get("evidence"), dict):
            name = f"artifacts/probes/{self.run.replace('/', '~')}.{seq}.{body['step']}.json"
            after = ["artifacts/keys/inventory.after.json"] if "keys" in body["evidence"] else []
            data = sha(canonical(body["evidence"]) + b"\n")
            self.probes.update(dict.fromkeys([name, *after], data))
        elif kind == "step.marked":
            self.attached.add(body["evidence"])
        elif kind == "note" and "attached" in body:
            self.attached.add(body.get("sha256"))

    def part(self):
        part = self.plan["root"]
        for name in self.genesis["path"]:
            part = part["children"][name]
        return part

    def planned(self, name):
        """Child run -> item name, as the plan lists them for a step that runs a sub-runbook."""
        if name not in self.lists or self.found_items(name) is not None:
            self.lists[name] = self.read_planned(name)
        return self.lists[name]

    def fan_out(self, name):
        fans = self.plan["summary"].get("foreach", {})
        return fans.get("/".join([*self.genesis["path"], name]))

    def found_items(self, name):
        """The items that another step has recorded for a step; None if the plan lists its items."""
        source = (self.fan_out(name) or {}).get("found_by")
        if source is None:
            return None
        return self.outputs.get(source["step"], {}).get(source["output"], [])

    def read_planned(self, name):
        if name not in self.part()["children"]:
            return {}
        fan, under = self.fan_out(name), f"{self.run}/{safe(name)}"
        if not fan:
            return {under: name}
        names = [*fan["items"], *(item["name"] for item in self.found_items(name) or ())]
        return {f"{under}/{safe(each)}": each for each in names}

    def planned_items(self, name):
        """Return the items with which a step may start its children."""
        found = self.found_items(name)
        if found is not None:
            return found
        if name not in self.items:
            part = self.part()
            values = {"plan": part["discovery"], "inputs": part["inputs"]}
            rows = foreach_list(steps_in_yaml(part["runbook"]["text"]).get(name, ""), values)
            # This script evaluates no expression. Its items can only come from the plan's lists.
            self.items[name] = list(listed_rows(values)) if rows is None else rows
        return self.items[name]

    def begun(self, seq, body):
        name, item, run_id = body["name"], body["item"], body["run"]
        self.closed.discard(run_id)
        self.born[run_id] = (seq, body["step"], item)
        if self.planned(body["step"]).get(run_id) != name or item.get("name") != name:
            self.say(seq, f"child {name} is not one that the plan lists")
        elif name != body["step"]:
            listed = [row for row in self.planned_items(body["step"]) if row.get("name") == name]
            if listed and item not in listed:
                self.say(seq, f"child {name} was started with values that differ from the plan")

    def check_genesis(self, body):
        if body["plan"] != self.plan["digest"]:
            self.say(0, "names another plan")
        if body["class"] != self.plan["class"] or body["cloud"] != self.plan["cloud"]:
            self.say(0, "is of another class or cloud than the plan")
        if body["inputs_digest"] != sha(canonical(body["inputs"])):
            self.say(0, "the digest of the inputs doesn't match them")

    def note_unverified(self, body):
        note = (
            "Independence is not shown: someone started or continued the run without an admitted"
            " operator's key, and could be one of its approvers."
        )
        if "unverified_operator" in body and note not in notes:
            notes.append(note)

    def decided(self, record, at, nonces):
        seq, kind, body = record["seq"], record["type"], record["body"]
        newest = self.newest.get(body["step"], -1)
        if kind != "gate.approved":
            self.newest.pop(body["step"], None)  # what was asked is void: it is asked again
        voided = kind == "gate.voided"
        if voided and "envelope" not in body:
            return
        asked_seq = newest if voided else body["request_seq"]
        asked = self.requests.get(asked_seq)
        if asked is None or asked["step"] != body["step"]:
            self.say(seq, "decides on a request that no earlier record contains")
        elif not voided and asked["digest"] != body["digest"]:
            self.say(seq, "decides on facts that differ from the request")
        elif "envelope" in body:
            self.signed(record, at, asked, asked_seq, nonces)
        elif self.genesis.get("approvers"):
            self.say(seq, f"the decision of {record['actor']} is not signed")
        elif kind == "gate.approved":
            notes.append(f"{self.run} record {seq}: {UNSIGNED_NOTE}")
            asked["by"].add(record["actor"])
            asked["urgent"] |= body.get("break_glass") is True

    def delivered(self, record, at, nonces):
        """Judge who signed for a file; most are brought without a signature."""
        body = record["body"]
        if "envelope" not in body:
            return
        asked_seq = body["request_seq"]
        request = self.deliveries.get(asked_seq)
        if request is None or request["step"] != body["step"]:
            self.say(record["seq"], "delivers a file that no earlier record requests")
            return
        file = {name: body["outputs"][name] for name in ("sha256", "size")}
        facts = {"kind": request["kind"], "expects": request["expects"], "file": file}
        asked = {"step": body["step"], "digest": sha(canonical(request)), "facts": facts}
        asked["sha256"] = self.heads[asked_seq]
        self.signed(record, at, asked, asked_seq, nonces)

    def noted(self, record, at, nonces):
        """Judge who signed a note; no one asked for it, so record 0 stands for the request."""
        body = record["body"]
        if "kit_version" in body and (why := self.follow_version(body)):
            self.say(record["seq"], f"its version of the kit does not count: {why}")
        if "envelope" in body:
            facts = {name: body[name] for name in ("sha256", "size", "file") if name in body}
            asked = {"step": "", "digest": sha(canonical(self.genesis)), "sha256": self.heads[0]}
            self.weigh(record, at, {**asked, "facts": {"text": body["why"], **facts}}, 0, nonces)

    def follow_version(self, note):
        """Use the people of an attached version from now on, or return why they don't count."""
        data = read_file(self.files, f"artifacts/attached/{note['sha256']}", MAX_ENVELOPE)
        version = KitVersion(parse_line(data))
        if note["kit_version"] != version.label:
            return "the record names another version than it attaches"
        if self.version is None:
            named = (self.genesis.get("kit_version"), self.genesis.get("approvers"))
            if named != (version.label, sha(canonical(version.content["approvers"]))):
                return "it is not the version that the run began with"
        elif why := version.why_not_after(self.version):
            return why
        else:  # the kit's id and its rule last, even if a version leaves them out
            version.kit = version.kit or self.version.kit
            version.protects_runbooks |= self.version.protects_runbooks
        self.version = version
        revoked = {keyid for keyid, key in version.keys.items() if "revoked" in key}
        for request in self.requests.values():
            if request["signers"] & revoked:  # the gate must ask again
                request["by"].clear()
                request["revoked"].clear()
        return ""

    def signed(self, record, at, asked, asked_seq, nonces):
        seq, body = record["seq"], record["body"]
        person = re.sub(r"[^A-Za-z0-9._-]", "-", record["actor"].rpartition(":")[2]).lstrip(".-")
        name = f"approvals/{self.run.replace('/', '~')}.{seq}.{person or 'x'}.dsse.json"
        self.envelopes[name] = canonical(body["envelope"]) + b"\n"
        self.weigh(record, at, asked, asked_seq, nonces)

    def weigh(self, record, at, asked, asked_seq, nonces):
        try:
            why = self.judge(record, at, asked, asked_seq, nonces) or self.differs(record, at)
        except (ValueError, KeyError, TypeError) as error:
            why = f"cannot be read: {error}"
        if why:
            what = "signed note" if record["type"] == "note" else "decision"
            self.say(record["seq"], f"the {what} of {record['actor']} does not count: {why}")

    def judge(self, record, at, asked, asked_seq, nonces):
        payload, pae, signature, keyid = read_envelope(record["body"]["envelope"])
        if keyid not in self.trust.owner:
            return "its key is not trusted"
        person, key = self.trust.owner[keyid]
        digest, then = self.register
        if self.version is not None:
            then = self.version.people
            if why := self.version.refuses(keyid, at):
                return why
        if digest and digest == self.genesis.get("approvers"):
            if keyid not in then:
                return "its key was not in the register that the run began with"
            # Whose the key is, the trust folder says; which role its owner held then, the run.
            person = {**person, **{each: then[keyid].get(each, []) for each in HELD}}
        if record["type"] == "gate.approved":
            asked["signers"].add(keyid)
        if key["kind"] == "passkey":
            lab, run_class = self.genesis["cloud"].get("lab") is True, self.genesis["class"]
            practice, where = lab or run_class == "drill", self.trust.addresses
            if why := why_not_passkey(key["public"], signature, pae, where, practice):
                return why
        elif not verifies(key["kind"], key["public"], signature, pae):
            return "its signature does not verify"
        statement = parse_canonical(payload)
        if statement["predicateType"] == STANDING:
            return self.stands(statement["predicate"], person, key, record, at, asked)
        said, expected = statement["predicate"], self.expected(asked, asked_seq)
        subject = [row["digest"]["sha256"] for row in statement["subject"]]
        if said["asked"] != expected or subject != [self.genesis["plan"], asked["sha256"]]:
            return "it was given for another request, plan or run, or for other facts"
        played = "simulated:" if person.get("simulated") else ""
        if record["actor"] != f"{played}approver:{person['name']}" or said["by"] != person["name"]:
            return "it is another person's"
        if said["decision"] != DECISIONS[record["type"]]:
            return f"it is signed as {said['decision']}"
        if played and not (expected["lab"] and expected["class"] == "drill"):
            return "the person is simulated, and counts only in a drill"
        if nonces.setdefault(said["nonce"], (self.run, record["seq"])) != (self.run, record["seq"]):
            return "its nonce was used before"
        return self.count(said, person, key, record, at, asked)

    def count(self, said, person, key, record, at, asked):
        """Count a decision whose signature is genuine, or return why it is wrong."""
        is_approval = record["type"] == "gate.approved"
        # A run that follows a kit can't know of a revocation until it gets that version.
        follows_kit = "kit_version" in self.genesis
        is_revoked = is_approval and follows_kit and at >= key.get("revoked", at + 1)
        if why := self.allowed(said, person, asked) or in_time(said, {} if is_revoked else key, at):
            return why
        if is_approval and asked.get("roles") and said["role"] not in asked["roles"]:
            asked["second_person"] = False  # only one approval can be without the role
        if is_revoked:
            asked["revoked"].add(person["name"])
            notes.append(
                f"{self.run} record {record['seq']}: the approval of {person['name']} isn't"
                " counted. Its key had been revoked, which the run didn't know yet."
            )
            return ""
        self.anchored = max(self.anchored, said["asked"]["request"]["seq"])
        if is_approval:
            asked["by"].add(person["name"])
            asked["urgent"] |= said["break_glass"]
        return ""

    def differs(self, record, at):
        """Say how a record, from which reports are made, contradicts the envelope in it."""
        body, page = record["body"], None
        payload, _, signature, keyid = read_envelope(body["envelope"])
        said = parse_canonical(payload)["predicate"]
        if self.trust.owner[keyid][1]["kind"] == "passkey":
            page = parse(base64.b64decode(parse_canonical(signature)["clientDataJSON"]))["origin"]
        if (body["page"]["address"] if "page" in body else None) != page:
            return "its record names another page than its signature"
        if body.get("signer", keyid) != keyid:
            return "its record names another key than its signature"
        if record["type"] in ("gate.approved", "gate.rejected"):
            role = body.get("role") or said["role"]  # a record without a role claims none
            recorded = (role, body.get("reason", ""), body.get("break_glass") is True)
            if recorded != (said["role"], said["reason"], said.get("break_glass", False)):
                return "its record has another role, reason or break-glass than was signed"
        # Earlier versions recorded when a note was submitted, at any time after it was issued.
        earliest = millis(said["issued"]) - SKEW_MS
        if record["type"] == "note" and not earliest <= body["noted_ms"] <= at + SKEW_MS:
            return "its time is not between its signature and its record"
        return ""

    def stands(self, said, person, key, record, at, asked):
        """Judge an approval that was given for all runs of a runbook, until it ends."""
        given = self.genesis["inputs"]
        others = [n for n, v in said["inputs"].items() if str(given.get(n)).lower() != v.lower()]
        if said["runbook"] != self.genesis["runbook"] or said["step"] != asked["step"]:
            return "it is a standing approval for another runbook or gate"
        if said["lab"] is not (self.genesis["cloud"].get("lab") is True):
            return "it was given for a lab, and the run was in none, or the reverse"
        if others or not said["inputs"]:
            return f"it is a standing approval for another {' and '.join(others) or 'run'}"
        if any(row["severity"] not in ("ok", "info") for row in asked["findings"]):
            return "the gate warned, and then a standing approval is not enough"
        if asked.get("context", {}).get("unsigned"):
            return "the gate marked unsigned values, and then a standing approval is not enough"
        if record["actor"] != f"approver:{person['name']}" or said["by"] != person["name"]:
            return "it is another person's"
        if record["type"] != "gate.approved" or person.get("simulated"):
            return "a standing approval only approves, and is never simulated"
        said = {**said, "decision": "approve", "break_glass": False}
        why = self.allowed(said, person, asked) or in_time(said, key, at)
        if not why:
            asked["by"].add(person["name"])
            notes.append(f"{self.run} gate {asked['step']}: a standing approval passed it")
        return why

    def expected(self, asked, asked_seq):
        request = {"seq": asked_seq, "digest": asked["digest"], "sha256": asked["sha256"]}
        return {
            "run": self.run,
            "plan": self.genesis["plan"],
            "class": self.genesis["class"],
            "lab": self.genesis["cloud"].get("lab") is True,
            "step": asked["step"],
            "request": request,
            "facts": asked["facts"],
        }

    def allowed(self, said, person, asked):
        if said["decision"] == "withdraw":
            return ""
        if said["break_glass"]:
            good = asked.get("break_glass") is True and said["reason"].strip()
            return "" if good else "break-glass is not allowed there, or has no reason"
        began = {str(one).rpartition(":")[2] for one in (self.genesis["initiator"], *self.begun_by)}
        mine = began & {person["name"], *person.get("accounts", [])}
        in_fleet = {str(one).rpartition(":")[2].lower() for one in self.begun_by}
        mine |= in_fleet & {one.lower() for one in (person["name"], *person.get("accounts", []))}
        if mine and said["decision"] == "approve":
            return "the person started the run"
        if said["role"] and said["role"] not in person.get("roles", []):
            return "the person does not hold the role"
        if asked.get("second_person") is True and said["decision"] == "approve":
            return ""
        if asked.get("roles") and said["role"] not in asked["roles"]:
            return "the gate asks for another role"
        return ""

    def succeeded(self, record):
        body = record["body"]
        self.outputs[body["step"]] = body.get("outputs") or {}
        for run_id, name in self.planned(body["step"]).items():
            if run_id not in self.closed and body["step"] not in self.by_hand:
                why = "is not recorded as ended" if run_id in self.born else "was never begun"
                what = f"step {body['step']} is recorded as succeeded, but its child {name}"
                self.say(record["seq"], f"{what}, which the plan lists, {why}")
        asked = self.requests.get(self.newest.get(body["step"], -1))
        if asked is not None:
            need = 1 if asked["urgent"] else asked["approvals"]
            if len(asked["by"] | asked["revoked"]) < need:
                self.say(record["seq"], f"gate {body['step']} passed without valid approvals")
            elif len(asked["by"]) < need:
                self.passed_by_revoked[body["step"]] = record["seq"]
        elif "approvers" in body.get("outputs", {}):
            self.say(record["seq"], "a gate passed without a request")
        elif not body.get("findings") and body["step"] not in self.part()["children"]:
            what = f"step {body['step']} is recorded as succeeded"
            self.say(record["seq"], f"{what}, but nothing was read back")


def kept_approvers(request):
    """Return the actors whose approval of a gate's last request also counts for this one."""
    return request.get("context", {}).get("asked_again", {}).get("kept", [])


class GateOrder:
    """The requests of one journal, and when its gates passed and became void."""

    def __init__(self, chain):
        self.chain, self.intents, self.skips, self.starts = chain, [], {}, {}
        self.approvals = {}  # gate -> each of its requests, oldest first
        prefix = "".join(f"{name}/" for name in chain.genesis["path"])
        planned = {gate["step"] for gate in chain.plan["summary"].get("gates", [])}
        self.gates = {name for name in chain.genesis["steps"] if prefix + name in planned}

    def take(self, record, at):
        seq, kind, body = record["seq"], record["type"], record["body"]
        name = body.get("step")
        approval = self.approvals[name][-1] if name in self.approvals else None
        if kind == "intent":
            self.intents.append((seq, at, name, body.get("request_kind"), body.get("gates")))
        elif kind == "gate.requested":
            self.gates.add(name)
            last, kept = approval, kept_approvers(body)
            approval = {"signers": set(), "expiries": {}, "timely": set(), "late": {}}
            if last and kept:
                approval["signers"] |= last["signers"]
                approval["expiries"] = {
                    by: end for by, end in last["expiries"].items() if by in kept
                }
            self.approvals.setdefault(name, []).append(approval)
        elif kind == "gate.approved" and approval:
            approval["signers"].add(body.get("signer"))
            if body.get("expires"):
                approval["expiries"].setdefault(record["actor"], body["expires"])
        elif kind == "step.succeeded" and approval:
            approval["passed"] = (seq, at)
        elif kind == "step.skipped":
            self.skips.setdefault(name, (seq, at))
        elif kind == "child.started":
            self.starts.setdefault(body["run"], (seq, name))
        for gate in self.voided_by(kind, body):
            for earlier in self.approvals.get(gate, []):
                earlier.setdefault("void", seq)

    def voided_by(self, kind, body):
        if kind == "gate.voided":
            return [body["step"]]
        if kind == "generation.ended":
            return body["steps"]
        if kind == "note" and "kit_version" in body:
            revoked = set(body.get("revoked_keys", []))
            return [gate for gate, rows in self.approvals.items() if rows[-1]["signers"] & revoked]
        return []

    @functools.cached_property
    def needs(self):
        """Step -> the steps that it needs; None if that can't be read."""
        genesis, part = self.chain.genesis, self.chain.part()
        if "needs" in genesis:
            return genesis["needs"]
        needs = needs_in_yaml(part["runbook"]["text"], genesis["steps"])
        if needs is None:
            notes.append(
                f"{self.chain.run}: the order of requests and approvals was not checked, because"
                " this script can't read the layout of its runbook. 'drengine verify' checks it."
            )
            return None
        derived = [step for step in part.get("derived", []) if step.get("needs") is not None]
        return {**needs, **{step["id"]: step["needs"] for step in derived}}

    def nearest_gates(self, name, moment):
        """Return the nearest gate on each path through a step's needs, and if a path has none."""
        if name in self.chain.genesis.get("clean_up", {}):
            return [], False
        if not self.gates:
            return [], True
        if self.needs is None:
            return [], False
        gates, inherits, visited, to_visit = [], False, set(), [name]
        while to_visit:
            needs = self.needs[to_visit.pop()]
            inherits |= not needs
            for need in sorted(set(needs) - visited):
                visited.add(need)
                is_skipped = need in self.skips and precedes(self.skips[need], moment)
                if need in self.gates and not is_skipped:
                    gates.append(need)
                else:
                    to_visit.append(need)
        return gates, inherits


def precedes(record, moment):
    """Whether a record is before a request, by number or else by time; both are (number, time)."""
    return record[0] <= moment[0] or record[1] <= moment[1]


def steps_in_yaml(text):
    """Return step id -> its lines, indented alike; empty if the layout isn't a usual one."""
    text = re.sub(r"(?m)(^|[ \t])#.*|\r", "", text)
    section = re.search(r"(?m)^steps:[ \t]*\n((?:[ -].*\n?|\n)+)", text)
    first = section and re.search(r"(?m)^( *)- +", section[1])
    if not first:
        return {}
    steps = {}
    for written in re.split(rf"(?m)^{first[1]}- +", section[1])[1:]:
        lines = re.sub(rf"(?m)^ {{{len(first[0])}}}", "", written)
        name = re.search(yaml_key(lines, "id") + r""" *["']?([\w-]+)""", lines)
        if name is None:
            return {}
        steps[name[1]] = lines
    return steps


def yaml_key(lines, name):
    """Return the pattern for a key of a step, which is written in braces or on its own lines."""
    start = r"[{,]\s*" if lines.startswith("{") else r"(?m)^"
    return rf"""{start}["']?{name}["']?:"""


def needs_in_yaml(text, names):
    """Read each step's `needs` from a runbook of an earlier release; None if that isn't certain."""
    found = {}
    for name, lines in steps_in_yaml(text).items():
        listed = r"\s*\[([^\]]*)\]" if lines.startswith("{") else r"(.*(?:\n(?:[] -].*| *$))*)"
        needs = re.search(yaml_key(lines, "needs") + listed, lines)
        # Without `needs`, a step waits for the one above it.
        found[name] = re.findall(r"\w[\w-]*", needs[1]) if needs else list(found)[-1:]
    is_known = all(need in found for needs in found.values() for need in needs)
    return found if found and list(found) == names and is_known else None


def foreach_list(lines, values):
    """Return the list that a step's `foreach` names, such as ${plan.groups}; else None."""
    source = r"""[^$]*?\bin["']?:\s*["']?\$\{\s*((?:plan|inputs)(?:\.[\w-]+)+)\s*\}"""
    path = re.search(yaml_key(lines, "foreach") + source, lines)
    if path is None:
        return None
    for name in path[1].split("."):
        values = values.get(name) if isinstance(values, dict) else None
    return [row for row in values if isinstance(row, dict)] if isinstance(values, list) else None


def listed_rows(value):
    """Yield each object that is in a list, at any depth."""
    if isinstance(value, dict):
        for member in value.values():
            yield from listed_rows(member)
    elif isinstance(value, list):
        yield from (row for row in value if isinstance(row, dict))
        for row in value:
            yield from listed_rows(row)


def check_order(chains):
    """No request is sent before its gates have passed, nor first under an expired approval."""
    orders = {run_id: chain.order for run_id, chain in chains.items() if chain.order}
    for run_id, order in orders.items():
        for intent in order.intents:
            try:
                check_request(orders, run_id, intent)
            except ODD as error:
                fail(run_id, f"record {intent[0]}: {type(error).__name__} {error}")
    for order in orders.values():
        if "needs" not in order.chain.genesis:
            continue  # an earlier release began the run, and didn't record its requests' gates
        for gate, approvals in order.approvals.items():
            for approval in approvals:
                for kind, (run_id, sent) in approval["late"].items():
                    if kind not in approval["timely"]:
                        fail(run_id, f"{sent} after the approval of gate {gate} had expired")


def check_request(orders, run_id, intent):
    seq, at, name, kind, checked = intent
    sent = f"record {seq}: step {name} sent a request"
    named = {(row["run"], row["step"]) for row in checked or []}
    for owner, gate, moment in gates_of(orders, run_id, intent):
        approvals = orders[owner].approvals.get(gate, [])
        passed = [row for row in approvals if "passed" in row and precedes(row["passed"], moment)]
        if not passed:
            fail(run_id, f"{sent} before gate {gate} was approved")
        elif checked is None or kind == "protective":
            continue
        elif (owner, gate) not in named:
            fail(run_id, f"{sent} without checking gate {gate}")
        elif "void" in passed[-1] and passed[-1]["void"] <= moment[0]:
            fail(run_id, f"{sent} while the approval of gate {gate} was void")
        elif at > min(passed[-1]["expiries"].values(), default=at) + SKEW_MS:
            passed[-1]["late"].setdefault(kind, (run_id, sent))
        else:
            passed[-1]["timely"] |= {kind, "ordinary"}


def gates_of(orders, run_id, intent):
    """Yield the run and name of each gate of a request, and the request's moment in that run.

    An intent says how far a parent's journal was. For an earlier release, the times decide.
    """
    seq, at, name, _, checked = intent
    recorded = {row["run"]: row["seq"] for row in checked or []}
    moment = (seq, -1)
    while True:
        gates, inherits = orders[run_id].nearest_gates(name, moment)
        for gate in gates:
            yield run_id, gate, moment
        parent = orders[run_id].chain.genesis["parent"]
        if not inherits or parent not in orders or len(parent) >= len(run_id):
            return
        if run_id not in orders[parent].starts:
            return  # `check_child` reports that
        start_seq, name = orders[parent].starts[run_id]
        moment = (recorded[parent], -1) if parent in recorded else (start_seq, at)
        run_id = parent


def documents_of(value):
    """Yield the SHA-256 of each document that holds the rest of a long list in a record."""
    if isinstance(value, dict) and value.keys() == {"first", "more", "rows", "sha256"}:
        yield value["sha256"]
    elif isinstance(value, dict):
        for item in value.values():
            yield from documents_of(item)


def in_time(said, key, at):
    issued, expires = millis(said["issued"]), millis(said["expires"])
    if issued > at + SKEW_MS:
        return "it is dated after its use"
    if expires < at:
        return "it had expired"
    return out_of_time(key, issued) or out_of_time(key, at)


HELD = ("roles", "accounts")


def register_of_run(files):
    """Return digest and content, key -> person, of the register that the run began with."""
    if "inputs/approvers.json" not in files:
        return "", {}
    data = read_file(files, "inputs/approvers.json").removesuffix(b"\n")
    people = parse_canonical(data)["people"]
    return sha(data), {key["keyid"]: person for person in people for key in person["keys"]}


def check_journals(files, trust):
    plan = parse_canonical(read_file(files, "inputs/plan.json").removesuffix(b"\n"))
    if plan["digest"] != sha(canonical({k: v for k, v in plan.items() if k != "digest"})):
        fail("inputs/plan.json", "its digest doesn't match its content")
    names = {}
    for name in files:
        if name.startswith("journals/"):
            names[name[len("journals/") : -len(".jsonl")].replace("~", "/")] = files[name]
    tree, nonces, chains, register = Tree(), {}, {}, register_of_run(files)
    for run_id in sorted(names):
        chains[run_id] = chain = Chain(run_id, trust, plan, register, files)
        try:
            chain.follow(names[run_id], tree, nonces)
        except ODD as error:
            fail(run_id, f"record {len(chain.heads)}: {type(error).__name__} {error}")
    check_children(chains)
    check_order(chains)
    check_decisions(files, chains)
    return chains, tree


def check_children(chains):
    roots = [run_id for run_id in chains if "/" not in run_id]
    if len(roots) != 1:
        fail("journals", f"hold {len(roots)} root runs, expected one")
    heads, born = {}, {}
    for chain in chains.values():
        heads.update(chain.children)
        born.update({run_id: (chain, *birth) for run_id, birth in chain.born.items()})
    for run_id in sorted(born.keys() | {run_id for run_id in chains if "/" in run_id}):
        check_child(run_id, chains, born)
    for run_id, (_, seq, head) in heads.items():
        child = chains.get(run_id)
        if child is None or len(child.heads) != seq + 1 or child.heads[seq] != head:
            fail(run_id, "doesn't end as its parent recorded")


def check_child(run_id, chains, born):
    """A child's journal is here, a record of its parent names it, and both say the same."""
    if run_id not in born:
        fail(run_id, "is a child's journal that no record of a parent names")
        return
    parent, seq, name, item = born[run_id]
    if run_id not in chains:
        root = chains.get(run_id.partition("/")[0])
        # The process may have ended between the two records; only a cancelled run stays so.
        cut = seq + 1 in parent.pauses or seq + 1 == len(parent.heads)
        if not (root and root.cancelled and cut):
            fail(run_id, f"its journal is missing, but record {seq} of {parent.run} began it")
        return
    said, register = chains[run_id].genesis, parent.genesis.get("approvers")
    expected = {"parent": parent.run, "path": [*parent.genesis["path"], name], "item": item}
    for key, value in {**expected, "approvers": register}.items():
        if said.get(key) != value:
            fail(run_id, f"record 0 has another `{key}` than record {seq} of {parent.run}")


def check_decisions(files, chains):
    held = {}
    for chain in chains.values():
        held.update(chain.envelopes)
    here = {name for name in files if name.startswith("approvals/")}
    for name in sorted(held.keys() ^ here):
        fail(name, "is in the journals or in approvals/, but not in both")
    for name in sorted(held.keys() & here):
        if read_file(files, name) != held[name]:
            fail(name, "is not the decision that the journal holds")


# ---- what stands in the bundle beside the journals

REPORTS = ("report.md", "timeline.svg", "oscal-ar.json", "junit.xml")
RENDERED = {"README.txt", "verify.py", "actions.json", *(f"reports/{name}" for name in REPORTS)}
PAGES = {"reports/report.pdf", "reports/executive.pdf"}
OPTIONAL = {"missing.json", "reports/executive.html"}  # only earlier releases wrote that page
FIXED = {"manifest.json", "inputs/plan.json", "facts.json", "reports/report.html"}
CHECKPOINT = re.compile(r"checkpoints/[0-9]{2,3}\.(json|tsr)", re.ASCII)
INVENTORY = "artifacts/keys/inventory.before.json"


def runbooks(part):
    out = {part["runbook"]["name"]: part["runbook"]["text"]}
    for child in part["children"].values():
        out.update(runbooks(child))
    return out


def redacted(inputs):
    out = {}
    for name, value in inputs.items():
        if isinstance(value, dict) and value.keys() == {"path", "sha256", "size"}:
            out[name] = {"redacted": True, "sha256": value["sha256"], "size": value["size"]}
        elif isinstance(value, str) and value.partition(":")[0] in REFERENCES:
            out[name] = {"redacted": True, "reference": value.partition(":")[0]}
        else:
            out[name] = value
    return out


REFERENCES = ("env", "file", "fd", "prompt", "mint")


def given(plan, chains):
    """File name -> digest of what plan and journals give."""
    (root,) = [chain for run_id, chain in chains.items() if "/" not in run_id]
    genesis, part = root.genesis, plan["root"]
    environment = {
        "schema": "drengine/environment/v1",
        "cloud": genesis["cloud"],
        "tool": genesis["tool"],
        "initiator": genesis["initiator"],
        "openings": {run_id: chain.openings for run_id, chain in chains.items()},
    }
    files = {f"inputs/{name}.yaml": sha(text.encode()) for name, text in runbooks(part).items()}
    files["inputs/inputs.redacted.json"] = sha(canonical(redacted(part["inputs"])) + b"\n")
    files["inputs/environment.json"] = sha(canonical(environment) + b"\n")
    if isinstance(part["discovery"].get("domain"), dict):
        domain = canonical(part["discovery"]["domain"]) + b"\n"
        files["artifacts/sd/fingerprints.json"] = sha(domain)
    for run_id in sorted(chains):
        files.update(chains[run_id].probes)
    return files


def check_contents(files, chains):
    """Compare every file with what plan and journals give; refuse names that no bundle has."""
    plan = parse(read_file(files, "inputs/plan.json"))
    made = given(plan, chains)
    for name in sorted((made.keys() | RENDERED) - files.keys()):
        fail(name, "is missing: every sealed bundle has it")
    for name in sorted(made.keys() & files.keys()):
        if file_sha(files[name]) != made[name]:
            fail(name, "doesn't match the plan and the journals")
    inventory = plan["root"]["inputs"].get("inventory")
    named = {INVENTORY: inventory.get("sha256")} if isinstance(inventory, dict) else {}
    for chain in chains.values():
        named.update({f"artifacts/attached/{digest}": digest for digest in chain.attached})
    for name in sorted(named.keys() & files.keys()):
        if file_sha(files[name]) != named[name]:
            fail(name, "does not have the digest that the plan or a record names")
    check_missing(files, {name: digest for name, digest in named.items() if digest})
    register = (
        {"inputs/approvers.json"}
        if any(c.genesis.get("approvers") for c in chains.values())
        else set()
    )
    known = made.keys() | RENDERED | PAGES | FIXED | named.keys() | register | OPTIONAL
    for name in sorted(files.keys() - known):
        if not is_of_a_bundle(name, files):
            fail(name, "is not a file that a sealed bundle has")
    check_actions(files, chains)


def check_missing(files, named):
    """Miss the documents that are named by their digest, but for those said to be lost."""
    gone = {digest: name for name, digest in named.items() if name not in files}
    said = {"documents": [], "by": "nobody", "reason": "none"}
    if "missing.json" in files:
        said = parse_line(read_file(files, "missing.json", MAX_ENVELOPE))
        if said["schema"] != "drengine/missing/v1" or not (
            said["documents"] and said["reason"].strip()
        ):
            raise ValueError("missing.json does not say what is missing and why")
    lost = {row["sha256"] for row in said["documents"]}
    for digest in sorted(lost - gone.keys()):
        fail("missing.json", f"names {digest}, which is not missing here")
    if lost:
        names = ", ".join(sorted(gone[digest] for digest in lost & gone.keys()))
        notes.append(f"SEALED WITHOUT {names}, by {said['by']}: {said['reason']}")
    # The first versions, which named no build, sealed without a word what was left.
    is_early = "+" not in parse(read_file(files, "manifest.json"))["sealed_by"]
    for digest in sorted(gone.keys() - lost):
        if is_early:
            notes.append(f"{gone[digest]} is missing, though the plan or a record names it")
        else:
            fail(gone[digest], "is missing: the plan or a record names it")


def is_of_a_bundle(name, files):
    if CHECKPOINT.fullmatch(name):
        return name.endswith(".json") or f"{name[:-4]}.json" in files
    return name.startswith(("journals/", "approvals/")) or is_outside(name)


def check_actions(files, chains):
    doc, (root, *_) = parse(read_file(files, "actions.json")), sorted(chains)
    if (
        doc.keys() - {"schema", "run", "actions", "reviews", "tests"}
        or doc["schema"] != "drengine/actions/v1"
    ):
        raise ValueError("actions.json is not a list of corrective actions")
    if doc.get("run", root) != root or not all(row["id"] for row in doc.get("actions", [])):
        raise ValueError("actions.json is of another run, or has an action without an id")


def say_what_was_not_compared(files):
    """Say what only a renderer can make again, and what no journal gives."""
    mine = Path(__file__)
    if "verify.py" in files and mine.is_file() and file_sha(mine) != file_sha(files["verify.py"]):
        notes.append("verify.py in the bundle is not the file that runs here")
    pages = ", ".join(sorted(name for name in files if name.startswith("reports/")))
    notes.append(
        "not recomputed here: the verdict, how RTO and RPO were measured, and everything else"
        " in facts.json; 'drengine verify' does that"
    )
    notes.append(f"not rendered again here, so not compared: README.txt, {pages}")
    notes.append("actions.json is the sealer's statement: no journal contains it")


# ---- numbers, stamps, and what nothing anchors


def check_numbers(files, predicate, manifest, chains, tree):
    facts = json.loads(read_file(files, "facts.json"))
    (root,) = [chain for run_id, chain in chains.items() if "/" not in run_id]
    heads = [
        {"run": run_id, "records": len(chains[run_id].heads), "sha256": chains[run_id].heads[-1]}
        for run_id in sorted(chains)
    ]
    genesis = root.genesis
    if "approvers" in genesis:
        if sha(read_file(files, "inputs/approvers.json")[:-1]) != genesis["approvers"]:
            fail("inputs/approvers.json", "is not the register that record 0 names")
    same = {
        "run": root.run,
        "class": genesis["class"],
        "lab": genesis["cloud"].get("lab") is True,
        "plan": genesis["plan"],
        "journals": heads,
        "merkle_root": tree.root(),
    }
    for key, value in same.items():
        for where, doc in (("manifest.json", manifest), ("attestation.dsse.json", predicate)):
            if doc.get(key) != value:
                fail(where, f"{key} doesn't match the journals")
    if manifest.get("previous_bundle") != predicate.get("previous_bundle"):
        fail("manifest.json", "names another bundle before it than what was signed")
    if facts["verdict"] != predicate["verdict"]:
        fail("facts.json", "its verdict is not the one that was signed")
    if "backup.delete_copy" in genesis.get("actions", {}).values():
        notes.append("a test in a temporary HSM: its verdict is no recovery of production")
    if facts["status"] == "finished" and not root.ended:
        fail(root.run, "is reported as finished, but its journal has no end")
    page = read_file(files, "reports/report.html").decode("utf-8", "replace")
    version = re.search(r'data-version="([^"]*)"', page)
    if not version or version[1] != manifest.get("sealed_by"):
        fail("reports/report.html", "names another version of drengine than the one that sealed it")
    for name in ("rto", "rpo"):
        check_objective(name, facts[name], predicate[name], page)
    check_ends(facts["rto"], root, chains)


def check_objective(name, said, signed, page):
    if said["from_ms"] is not None and said["to_ms"] is not None:
        if said["actual_ms"] != said["to_ms"] - said["from_ms"]:
            fail("facts.json", f"{name} is not the time between its two ends")
    if said["reached"] in ("met", "missed"):
        if (said["actual_ms"] <= said["target_ms"]) != (said["reached"] == "met"):
            fail("facts.json", f"{name} is not {said['reached']}")
    for key in ("target_ms", "actual_ms", "reached"):
        if said[key] != signed[key]:
            fail("attestation.dsse.json", f"{name} {key} is not that of facts.json")
    if f'data-{name}-actual-ms="{said["actual_ms"]}"' not in page:
        fail("reports/report.html", f"does not show the {name} of facts.json")


def check_ends(rto, root, chains):
    if rto["to_ms"] is not None:
        if not any(rto["to_ms"] in {*chain.times, *chain.other_ends} for chain in chains.values()):
            fail("facts.json", "no record confirms the time at which the RTO ends")
    incident = root.genesis["inputs"].get("incident_at")
    if incident is None and rto["from_ms"] not in (None, *root.losses):
        first = rto["from_ms"]
        if first > min(min(chain.times, default=first) for chain in chains.values()):
            fail("facts.json", "the RTO begins after work had been done")


def check_stamps(files, tsa, chains):
    """A stamp shows that records were there at its time; made late, it covers none of them."""
    check_attempts(files)
    newest = max((chain.last[1] for chain in chains.values() if chain.last), default=0)
    sealed = stamps_over_the_seal(files, tsa)
    for token, at in sealed.items():
        if newest - at > EARLY_MS:
            fail(token, "is from before the newest record")
        else:
            anchor_ends(token, at, newest, chains)
    for name in sorted(files):
        if name.startswith("checkpoints/") and name.endswith(".json"):
            step(name, lambda name=name: check_checkpoint(files, name, tsa, chains))
    return newest, list(sealed.values())


def stamps_over_the_seal(files, tsa):
    """Return file -> time, in milliseconds, of every stamp that verifies."""
    found = {}
    for token in sorted(name for name in files if STAMP.fullmatch(name)):
        at = step(token, lambda token=token: stamped(files, "attestation.dsse.json", token, tsa))
        if at is not None:
            found[token] = at
    return found


def anchor_ends(token, at, newest, chains):
    """What is sealed names the end of every chain."""
    for chain in chains.values():
        if chain.last and at - chain.last[1] < LATE_MS:
            chain.anchored = len(chain.heads) - 1
    if at - newest > LATE_MS:
        gap = f"was made {(at - newest) // 60_000} min after the newest record"
        notes.append(f"{token} {gap}: it shows what was sealed by then, not how it was made")


def stamped(files, data, token, tsa):
    """Return the time of a stamp that verifies, in milliseconds."""
    if tsa is None:
        notes.append(f"{token}: the trust folder has no root for time stamps")
        return None
    read_file(files, token, MAX_TOKEN)
    # `ts` stops without a configuration file, which builds for Windows often lack.
    ts = ["openssl", "ts", "-config", os.devnull]
    said = run([*ts, "-reply", "-in", str(files[token]), "-text"]).stdout.decode()
    said = said.replace("\r\n", "\n")
    if not re.search(r"^Hash Algorithm: sha(256|384|512)$", said, re.MULTILINE):
        fail(token, "isn't a time stamp with SHA-256 or stronger")
        return None
    time = re.search(r"^Time stamp: (.+)$", said, re.MULTILINE)[1]
    whole = re.sub(r"\.[0-9]+", "", time)
    moment = datetime.datetime.strptime(whole, "%b %d %H:%M:%S %Y GMT")
    at = int(moment.replace(tzinfo=datetime.timezone.utc).timestamp())
    command = [*ts, "-verify", "-data", str(files[data]), "-in", str(files[token])]
    command += ["-CAfile", str(tsa)]
    # A certificate that has expired since is accepted: it is checked at the stamp's own time.
    done = run([*command, "-attime", str(at)])
    if b"Verification:" not in done.stdout + done.stderr:
        done = run(command)  # LibreSSL, which macOS has, knows no other time than now
    if done.returncode:
        fail(token, f"is not a time stamp over {data}, by an authority that is trusted")
        return None
    notes.append(f"{token}: Time stamp: {time}")
    return at * 1000


def check_attempts(files):
    if "stamps.json" not in files:
        return
    doc = parse(read_file(files, "stamps.json", MAX_ENVELOPE))
    if doc.keys() != {"schema", "attempts"} or doc["schema"] != "drengine/stamps/v1":
        raise ValueError("stamps.json is not a list of attempts of schema drengine/stamps/v1")
    for row in doc["attempts"]:
        token = row["token"]
        if row.keys() != {"tsa", "token", "why"} or not (token is None or STAMP.fullmatch(token)):
            raise ValueError("stamps.json has an attempt of another form")
        if token is not None and token not in files:
            fail(token, "is missing, but stamps.json names it")


def check_checkpoint(files, name, tsa, chains):
    doc, token = parse(read_file(files, name, MAX_ENVELOPE)), name[:-5] + ".tsr"
    heads = doc.get("heads")
    if doc["schema"] != "drengine/checkpoint/v1":
        fail(name, "is not a checkpoint")
    elif not isinstance(heads, list) or not all(is_head(head) for head in heads):
        fail(name, "has heads that name no run, record and SHA-256")
    elif token not in files:
        notes.append(f"{name} was not stamped: {doc.get('unstamped', 'no reason')}")
    else:
        at = stamped(files, name, token, tsa)
        if at is not None:
            anchor(name, token, doc, at, chains)


def is_head(head):
    kinds = {"run": str, "seq": int, "sha256": str}
    return isinstance(head, dict) and all(type(head.get(k)) is kinds[k] for k in kinds)


def anchor(name, token, doc, at, chains):
    newest, corrected = [], max((chain.corrected for chain in chains.values()), default=0)
    for head in doc["heads"]:
        chain, seq = chains.get(head["run"]), head["seq"]
        if chain is None or chain.heads[seq : seq + 1] != [head["sha256"]]:
            fail(name, f"names record {seq} of {head['run']} with another digest")
            continue
        shown = chain.shown[seq]
        newest.append((shown, f"record {seq} of {head['run']}"))
        if shown - at > EARLY_MS + corrected:
            fail(name, f"was stamped before record {seq} of {head['run']} is dated")
        elif at - shown < LATE_MS:
            chain.anchored = max(chain.anchored, seq)
    if newest and at - max(newest)[0] > LATE_MS:
        gap = f"was made {(at - max(newest)[0]) // 60_000} min after the newest record"
        what = f"that it covers, {max(newest)[1]}"
        notes.append(f"{token} {gap} {what}: it does not show that these are as they were made")


# ---- some records of a sealed run


def root_from(content, index, size, path):
    """The root that a leaf and its audit path lead to (RFC 9162, 2.1.3.2)."""
    last, top = size - 1, hashlib.sha256(b"\x00" + content).digest()
    if not 0 <= index <= last:
        raise ValueError(f"there is no record {index} among {size}")
    for other in map(bytes.fromhex, path):
        if last == 0:
            raise ValueError("the path is too long")
        if index & 1 or index == last:
            top = hashlib.sha256(b"\x01" + other + top).digest()
            while not index & 1 and index:
                index, last = index >> 1, last >> 1
        else:
            top = hashlib.sha256(b"\x01" + top + other).digest()
        index, last = index >> 1, last >> 1
    return top.hex() if last == 0 else ""


def is_disclosure(folder):
    """A folder that holds anything of a bundle is checked as one, whatever else it holds."""
    if any(os.path.lexists(folder / name) for name in ("manifest.json", "SHA256SUMS", "journals")):
        return False
    return os.path.lexists(folder / "disclosure.json")


def check_disclosure(folder, trust):
    files = list_files(folder)
    for name in sorted(files.keys() - DISCLOSED):
        if not STAMP.fullmatch(name):
            fail(name, "is not a file that a disclosure has")
    statement, _, _ = open_seal(files, trust.sealers)
    require_unrevoked(files, trust.sealers, stamps_over_the_seal(files, trust.tsa).values())
    if statement["predicateType"] != "urn:drengine:dr-run:v1":
        fail("attestation.dsse.json", "isn't the statement of a sealed run")
    said, doc = statement["predicate"], parse_line(read_file(files, "disclosure.json", MAX_FILE))
    if doc.keys() != {"schema", "profile", "size", "records"}:
        fail("disclosure.json", "has other keys than a disclosure has")
    if doc["schema"] != "drengine/disclosure/v1":
        fail("disclosure.json", "is of another kind")
    if doc["size"] != sum(journal["records"] for journal in said["journals"]):
        fail("disclosure.json", "counts other records than were sealed")
    for row in doc["records"]:
        content = hashlib.sha256(row["line"].encode() + b"\n").digest()
        if root_from(content, row["index"], doc["size"], row["path"]) != said["merkle_root"]:
            fail("disclosure.json", f"the record at place {row['index']} is not of that run")
            continue
        record = parse(row["line"].encode())
        shown = [record[key] for key in ("run", "seq", "at", "type")]
        notes.append(json.dumps([*shown, record["body"].get("step", "")]))
    count = len({row["index"] for row in doc["records"]})
    notes.append(f"{count} of {doc['size']} records are here, the rest withheld")
    if files.keys() & {"README.txt", "verify.py"}:
        notes.append("README.txt and verify.py beside them were not compared with anything")
    return with_shortfalls(said, ["the sealed bundle says why"] if said.get("shortfalls") else [])


# ---- the recovered HSM's signature over the manifest


def der(tag, content):
    size = len(content)
    length = bytes([size]) if size < 128 else b"\x82" + size.to_bytes(2, "big")
    return bytes([tag]) + length + content


def integer(data):
    data = data.lstrip(b"\0")
    return der(2, b"\0" + data if not data or data[0] > 127 else data)


def hsm_public(key):
    part = {}
    for name in "nexy":
        text = key.get(name) or ""
        part[name] = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
    if key.get("crv"):
        kind = bytes.fromhex("301306072a8648ce3d020106082a8648ce3d030107")
        bits = b"\4" + part["x"].rjust(32, b"\0") + part["y"].rjust(32, b"\0")
    else:
        kind = bytes.fromhex("300d06092a864886f70d0101010500")
        bits = der(0x30, integer(part["n"]) + integer(part["e"]))
    body = base64.encodebytes(der(0x30, kind + der(3, b"\0" + bits))).decode()
    return f"-----BEGIN PUBLIC KEY-----\n{body}-----END PUBLIC KEY-----\n".encode()


def check_hsm(files):
    """The key's public half stands in the inventory from before, which the plan names."""
    name, where = "hsm-signature.json", "artifacts/keys/inventory.before.json"
    if name not in files:
        return
    doc, plan = parse_line(read_file(files, name)), parse(read_file(files, "inputs/plan.json"))
    before, manifest = read_file(files, where, MAX_FILE), read_file(files, "manifest.json")
    inputs = plan["root"]["inputs"]
    if inputs["inventory"]["sha256"] != sha(before):
        fail(where, "is not the inventory that the plan names")
    signature = base64.b64decode(doc["signature"], validate=True)
    expected = {
        "schema": "drengine/hsm-signature/v1",
        "hsm": inputs["target_hsm"],
        "manifest_sha256": sha(manifest),
        "inventory_sha256": sha(before),
        "signature": base64.b64encode(signature).decode(),
        **{field: doc[field] for field in ("key", "version", "algorithm")},
    }
    if doc != expected:
        fail(name, "is about another bundle")
    keys = {(key["name"], key["version"]): key for key in parse(before)["keys"]}
    key = keys.get((doc["key"], doc["version"]))
    if key is None or not hsm_verifies(key, doc["algorithm"], signature, manifest):
        fail(name, "was not made with the key that was there before")
    else:
        notes.append(f"{name}: made with {doc['hsm']}/{doc['key']}/{doc['version']}")


def hsm_verifies(key, algorithm, signature, data):
    if (algorithm == "ES256") != (key.get("crv") == "P-256"):
        return False
    options = []
    if algorithm == "ES256" and len(signature) == 64:
        signature = der(0x30, integer(signature[:32]) + integer(signature[32:]))
    elif algorithm == "PS256":
        options = ["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:digest"]
    elif algorithm != "RS256":
        return False
    return verifies("p256", hsm_public(key), signature, data, options)


# ---- what people said of the bundle after it was sealed


def check_reviews(files, trust, manifest):
    """Check each statement beside the seal; one by a key that is not trusted is only noted."""
    here = [name for name in sorted(files) if REVIEW.fullmatch(name)]
    signed = [name for name in here if name.endswith(".dsse.json")]
    attached = {
        step(name, lambda name=name: check_review(files, name, trust, manifest)) for name in signed
    }
    for name in here:
        if name not in signed and name not in attached:
            fail(name, "is an attachment without a valid statement")


def check_review(files, name, trust, manifest):
    """Return the name of the file that a statement attaches; None where it attaches none."""
    line = parse_line(read_file(files, name, MAX_ENVELOPE))
    payload, pae, signature, keyid = read_envelope(line)
    doc = parse_canonical(payload)
    said, about = doc["predicate"], [row["name"] for row in doc["subject"]]
    expected = {
        "_type": "https://in-toto.io/Statement/v1",
        "subject": [{"name": each, "digest": {"sha256": file_sha(files[each])}} for each in about],
        "predicateType": "urn:drengine:review:v1",
        "predicate": {key: str(said[key]) for key in ("kind", "by", "role", "text", "issued")},
    }
    if name != f"reviews/{sha(payload)[:16]}.dsse.json":
        raise ValueError("is not the statement that was written under this name")
    if about[:1] != ["manifest.json"] or len(about) != 1 + (said["kind"] != "finding"):
        raise ValueError("is not about this bundle's manifest, or not about that alone")
    if not all(REVIEW.fullmatch(each) and not each.endswith(".dsse.json") for each in about[1:]):
        raise ValueError("attaches a file that is part of the bundle")
    if doc != expected:
        raise ValueError("is about another bundle or file, or of another form")
    person, key = trust.owner.get(keyid, ({}, None))
    if key is not None and not verifies(key["kind"], key["public"], signature, pae):
        raise ValueError(f"its signature is not {person['name']}'s: it does not verify")
    if key is not None and said["by"] != person["name"]:
        raise ValueError(f"names {said['by']}, but the key is {person['name']}'s")
    why = why_not_trusted(person, key, millis(said["issued"]), manifest)
    what = f"attached {about[1]} ({said['kind']})" if about[1:] else said["text"]
    role = f" ({said['role']})" if said["role"] else ""
    statement = f"{said['by']}{role}, {said['issued']}, key {keyid[:16]}: {what}"
    notes.append(f"NOT TRUSTED, {why}: {statement}" if why else statement)
    return about[1] if about[1:] else None


def why_not_trusted(person, key, issued, manifest):
    if key is None:
        return "the trust folder does not know its key, so that its signature was not checked"
    if "revoked" in key:
        return "its key was revoked, and nothing shows that it signed before"
    is_played = manifest and manifest.get("lab") and manifest["class"] == "drill"
    if person.get("simulated") and not is_played:
        return f"{person['name']} is played by drills; this is no drill in a lab"
    return out_of_time(key, issued)


# ---- the chain of bundles


def believed(other, trust):
    """Return files and manifest of a bundle from before, where its own seal holds."""
    mark = len(failures)
    if other.is_symlink() or not other.is_dir():
        fail(other, "is not a sealed bundle to compare with: it is no folder")
        return None
    files = list_files(other)
    step("SHA256SUMS", lambda: check_sums(files))
    manifest = step("manifest.json", lambda: check_manifest(files))
    step("attestation.dsse.json", lambda: check_attestation(files, trust.sealers))
    stamps = step("stamps", lambda: stamps_over_the_seal(files, trust.tsa)) or {}
    step("the seal", lambda: require_unrevoked(files, trust.sealers, stamps.values()))
    problems = [
        f"{other}: is not a sealed bundle to compare with: {line}" for line in failures[mark:]
    ]
    failures[mark:] = problems
    return None if problems else (files, manifest)


def check_history(files, manifest, earlier, trust):
    known = {}
    for other in earlier:
        found = believed(other, trust)
        if found is not None:
            known[file_sha(found[0]["manifest.json"])] = (other, *found)
    before = (manifest.get("previous_bundle") or {}).get("manifest_sha256")
    if before is None:
        fail("manifest.json", "names no bundle before it, but there is one")
        return
    if before not in known:
        fail("manifest.json", f"names a bundle before it ({before[:16]}) that was not given")
    mine = file_sha(files["manifest.json"])
    for digest, (other, _, doc) in known.items():
        if digest != mine:
            if (doc.get("previous_bundle") or {}).get("manifest_sha256") == before:
                fail("manifest.json", f"is a fork: {other} names the same bundle before it")
    if before in known:
        check_dropped(files, *known[before][:2])


def identify(action):
    """Two machines can give the same id, so the time of an action's opening belongs to it."""
    return action["id"], (action.get("history") or [{}])[0].get("at")


def check_dropped(files, other, before):
    was, now = (parse(read_file(each, "actions.json")) for each in (before, files))
    kept = set(map(identify, now.get("actions", [])))
    for row in was.get("actions", []):
        if row.get("status") != "closed" and identify(row) not in kept:
            fail("actions.json", f"lacks corrective action {row['id']}, open in {other}")


def spans(chains):
    def anchored(run_id):
        found = chains[run_id].anchored
        for name, chain in chains.items():
            place = chain.children.get(run_id)
            if place and name != run_id and place[0] <= anchored(name):
                found = max(found, place[1])
        return found

    for run_id in sorted(chains):
        first, last = anchored(run_id) + 1, len(chains[run_id].heads) - 1
        if first <= last:
            what = f"{last + 1 - first} of {last + 1} records: {first} to {last}"
            notes.append(f"{run_id}: no approver's signature or time stamp covers {what}")


ODD = (ValueError, KeyError, TypeError, OSError, IndexError, AttributeError, RecursionError)
"""What an edited file may lead to: a failure to be listed, not a traceback."""


def step(where, action):
    try:
        return action()
    except ODD as error:
        fail(where, f"{type(error).__name__} {error}")
        return None


# ---- a package: the record and the bundles, under one signature

STATEMENT = "signatures/manifest.json"
MAX_ENTRIES, MAX_UNPACKED, MAX_LIST = 50_000, 2 << 30, 16 << 20
IGNORED = re.compile(
    r"(?<![^/])(?:__MACOSX/|\.DS_Store\Z|Thumbs\.db\Z)|(?<=[^/])[:\uf03a]Zone\.Identifier\Z"
)
ENVELOPE = re.compile(r"signatures/(attestation|reviews/[0-9a-f]{16})\.dsse\.json")
CHECK = re.compile(r"checks/[^/]+\.json")
KIT_RECORD = "application/vnd.drengine.kit-record.v1+json"
OVER = ("finished", "cancelled", "rolled back")
SPECIAL_ON_WINDOWS = re.compile(r"(?i)(^|/)(con|prn|aux|nul|com\d|lpt\d)([./]|$)|\.(/|$)")


def require(condition, why):
    if not condition:
        raise ValueError(why)


class BoundedReader(io.FileIO):
    """Limits the list of entries, which ZipFile reads in one call and keeps in memory."""

    def read(self, size=-1):
        require(size <= MAX_LIST, f"its list of entries has more than {MAX_LIST:,} bytes")
        data = super().read(size)
        require(data.count(b"PK\1\2") <= MAX_ENTRIES, f"has more than {MAX_ENTRIES:,} entries")
        return data


def require_plain(name, mode):
    require(
        stat.S_IFMT(mode) in (0, stat.S_IFREG, stat.S_IFDIR), f"{name} is a link or a special file"
    )


def read_entry_name(entry):
    name = entry.orig_filename.replace("\\", "/").removeprefix("./")  # from PowerShell, and tar
    require_plain(name, entry.external_attr >> 16)
    require(
        not re.search(r"^/|^\w:|(^|/)\.\.(/|$)|\x00", name), f"{name} is an absolute or parent path"
    )
    # Some programs prefer the name in the extra field 0x7075, and would show another record.
    raw_name = entry.orig_filename.encode("utf-8" if entry.flag_bits & 0x800 else "cp437")
    require(
        b"\1" + zlib.crc32(raw_name).to_bytes(4, "little") not in entry.extra,
        f"{name} is ambiguous",
    )
    require(entry.compress_type in (0, 8), f"{name} is compressed with another method than Deflate")
    return name or "./"


def unpack(path, folder):
    """Unpack without the top folder that a file manager may have added; return all names."""
    with BoundedReader(path) as stream, zipfile.ZipFile(stream) as archive:
        entries = archive.infolist()
        require(
            sum(entry.file_size for entry in entries) <= MAX_UNPACKED,
            f"has more than {MAX_UNPACKED:,} bytes",
        )
        by_name = {read_entry_name(entry): entry for entry in entries}
        require(
            len({name.lower() for name in by_name}) == len(entries),
            "has two entries with the same name",
        )
        names = [name for name in by_name if not (name.endswith("/") or IGNORED.search(name))]
        statements = [name for name in names if f"/{name}".endswith(f"/{STATEMENT}")]
        require(statements, f"lacks {STATEMENT}. If it is a zipped bundle, unpack it")
        top = statements[0].removesuffix(STATEMENT)
        for name in names:
            inner = name.removeprefix(top)
            is_portable = NAME.fullmatch(inner) and not SPECIAL_ON_WINDOWS.search(inner)
            require(
                name.startswith(top) and is_portable and inner.count("/") < 10,
                f"{name} is not a file of a package",
            )
            (folder / inner).parent.mkdir(parents=True, exist_ok=True)
            with archive.open(by_name[name]) as source, (folder / inner).open("xb") as target:
                shutil.copyfileobj(source, target)
    return list(by_name)


def check_package_files(folder, entry_names, trust):
    """Check signatures and digests; return the statement, and the files of signatures/."""
    paths = {path.relative_to(folder).as_posix(): path for path in folder.rglob("*")}
    for name, path in paths.items():
        require_plain(name, path.lstat().st_mode)
    ignored = {match[0] for match in map(IGNORED.search, [*entry_names, *paths]) if match}
    notes.extend(f"ignored: {name}" for name in sorted(ignored))
    files = {
        name: path for name, path in paths.items() if path.is_file() and not IGNORED.search(name)
    }
    envelopes = list(filter(ENVELOPE.fullmatch, files))
    require(
        sum(files[name].stat().st_size for name in envelopes) <= 1 << 20,
        "the signatures are too large",
    )
    signatures = {
        name.removeprefix("signatures/"): files.pop(name) for name in (STATEMENT, *envelopes)
    }
    signed, data = (
        open_seal(signatures, trust.sealers)[0],
        read_file(signatures, "manifest.json", MAX_LIST),
    )
    expected = (
        "urn:drengine:package:v1",
        [{"name": "manifest.json", "digest": {"sha256": sha(data)}}],
    )
    require(
        not failures and (signed["predicateType"], signed["subject"]) == expected,
        f"no trusted key signed this {STATEMENT}",
    )
    statement = parse_line(data)
    for name in sorted({*files, *statement["files"]}):
        if name not in files or file_sha(files[name]) != statement["files"].get(name):
            fail(name, "was changed, added or removed after the package was signed")
    people = {person["name"] for person, _ in trust.owner.values()}
    for name in sorted(signatures.keys() - {"manifest.json"}):
        payload, _, _, keyid = read_envelope(parse_line(read_file(signatures, name)))
        if not REVIEW.fullmatch(name):
            notes.append(
                f"signed by {trust.owner[keyid][0]['name'] if keyid in trust.owner else keyid}"
            )
        elif keyid not in trust.owner and parse(payload)["predicate"]["by"] in people:
            fail(name, "isn't signed with a trusted key of the person whom it names")
    check_reviews(signatures, trust, statement)
    return statement, signatures


def check_package(path, temporary, trust, earlier):
    """Return what the seal of the package's main run says."""
    folder = path if path.is_dir() else temporary
    try:
        entry_names = [] if path.is_dir() else unpack(path, folder)
    except (zipfile.BadZipFile, EOFError, RuntimeError, OverflowError, zlib.error) as error:
        raise ValueError(f"can't be unpacked: {error}") from None
    statement, signatures = check_package_files(folder, entry_names, trust)
    if failures:
        return None
    if statement["format"] == "drengine/period-package/v1":
        return check_period(folder, statement, signatures, trust)
    require_listed(statement, statement["runs"])
    main_run, signed_ms, predicates = statement["runs"][0]["run"], millis(statement["issued"]), {}
    for row in statement["runs"]:
        notes.append(f"---- {row['folder']}")
        predicate, newest = check_bundle(
            folder / row["folder"], trust, earlier if row["run"] == main_run else ()
        )
        require(not failures and predicate["run"] == row["run"], f"{row['folder']} doesn't verify")
        predicates[row["run"]], signed_ms = predicate, max(signed_ms, newest)
    sealed_in_time(signatures, trust.sealers, signed_ms, ())
    notes.append("---- not checked: the record's content, and that no run is missing")
    predicate = predicates[main_run]
    for row in statement.get("details", ()):
        if row["name"] == "shortfalls":
            return with_shortfalls(predicate, row["value"])
    return predicate


def require_listed(statement, rows):
    sums = {
        name: digest for name, digest in statement["files"].items() if name.endswith("/SHA256SUMS")
    }
    require(
        sums == {f"{row['folder']}/SHA256SUMS": row["sums_sha256"] for row in rows},
        "its list of runs differs from its bundles",
    )


def check_period(folder, statement, signatures, trust):
    """Check the bundles and the daily checks of a period; return what its statement says."""
    rows = [row for event in statement["events"] for row in event["evidence"]]
    require_listed(statement, rows)
    for event in statement["without_evidence"]:
        fail(event, "its evidence isn't in the package")
    trust.takes_unsigned = True  # a period may have a practice; each such approval gets a note
    times = [check_run_of_period(folder, row, statement["files"], trust) for row in rows]
    signed_ms = max([millis(statement["issued"]), *times])
    step("checks", lambda: check_daily_checks(folder, statement, trust))
    sealed_in_time(signatures, trust.sealers, signed_ms, ())
    notes.append("not checked: the figures, and that no event, run or daily check is missing")
    return {"period": statement["period"], "events": len(statement["events"])}


def check_run_of_period(folder, row, signed_files, trust):
    """Check a run's bundle, and return its newest record's time. Only an open run may lack one."""
    if not row["is_sealed"]:
        name = f"{row['folder']}/facts.json"
        require(name in signed_files, f"{name} is missing")
        if parse(read_file({name: folder / name}, name, MAX_FILE))["status"] in OVER:
            fail(row["folder"], "has ended, but isn't sealed")
        else:
            notes.append(f"NOT VERIFIED  {row['folder']}: it is still open, and so isn't sealed")
        return 0
    first_failure, first_note = len(failures), len(notes)
    predicate, newest = check_bundle(folder / row["folder"], trust, ())
    failures[first_failure:] = [f"{row['folder']}: {line}" for line in failures[first_failure:]]
    notes[first_note:] = [note for note in notes[first_note:] if note.endswith(UNSIGNED_NOTE)]
    if predicate and predicate["run"] != row["run"]:
        fail(row["folder"], f"has run {predicate['run']}, not {row['run']}")
    return newest


def read_check_signers(trust):
    """Return key id -> key, for the daily job and the operators, including earlier ones."""
    keys, file = {}, trust.folder / "check-signers.json"
    for row in parse(trusted(file.read_bytes()))["signers"] if file.is_file() else ():
        limits = {name: limit(row[name]) for name in LIMITS if row.get(name) is not None}
        public = row["public"].encode()
        keys[key_id(row["kind"], public)] = {"kind": row["kind"], "public": public, **limits}
    return {**{keyid: key for keyid, (_, key) in trust.owner.items()}, **keys}


def check_daily_checks(folder, statement, trust):
    """Check the signature of each daily check, and that its result is the signed one."""
    keys, digests = read_check_signers(trust), statement["files"]
    names = sorted(filter(CHECK.fullmatch, digests))
    unknown = 0
    for name in names:
        envelope = parse(read_file({name: folder / name}, name, MAX_ENVELOPE))
        require(envelope["payloadType"] == KIT_RECORD, f"{name} is not a record of the kit")
        payload, kind = base64.b64decode(envelope["payload"], validate=True), KIT_RECORD.encode()
        pae = b"DSSEv1 %d %s %d %s" % (len(kind), kind, len(payload), payload)
        (signature,), record = envelope["signatures"], parse(payload)
        key, result = keys.get(signature["keyid"]), record["body"]["result"]
        if digests.get(f"checks/results/{result}", result) != result:
            fail(name, "names another result than the package has")
        if key and not verifies(
            key["kind"], key["public"], base64.b64decode(signature["sig"]), pae
        ):
            fail(name, "its signature does not verify")
        unknown += not key or bool(out_of_time(key, record["at_ms"]))
    notes.append(f"{len(names) - unknown} daily check(s) are signed with a trusted key")
    if unknown:
        notes.append(f"NOT VERIFIED  {unknown} daily check(s): the trust folder lacks a valid key")


def with_shortfalls(predicate, shortfalls):
    if not shortfalls:
        return predicate
    failure = f"{predicate['verdict']}, but the drill FAILED: {'; '.join(shortfalls)}"
    return {**predicate, "verdict": failure}


def read_shortfalls(bundle):
    files = {file.name: file for file in bundle.glob("actions.json")}
    tests = parse(read_file(files, "actions.json")).get("tests") if files else None
    return [str(text) for text in tests.get("shortfalls", ())] if isinstance(tests, dict) else []


def main(bundle, trust, earlier=()):
    if bundle.is_file() or (bundle / STATEMENT).exists():
        with tempfile.TemporaryDirectory() as temporary:
            predicate = step(bundle, lambda: check_package(bundle, Path(temporary), trust, earlier))
        return verdict(bundle, predicate)
    if bundle.is_symlink() or not bundle.is_dir():
        fail(bundle, "is not a folder of evidence")
        return verdict(bundle, None)
    if is_disclosure(bundle):
        return verdict(bundle, step(bundle, lambda: check_disclosure(bundle, trust)))
    predicate, _ = check_bundle(bundle, trust, earlier)
    if not failures:
        shortfalls = step("actions.json", lambda: read_shortfalls(bundle))
        predicate = with_shortfalls(predicate, shortfalls)
    return verdict(bundle, predicate)


def check_bundle(bundle, trust, earlier):
    """Return what a bundle's seal says, and the time of its newest record."""
    files = list_files(bundle)
    step("SHA256SUMS", lambda: check_sums(files))
    manifest = step("manifest.json", lambda: check_manifest(files))
    predicate = step("attestation.dsse.json", lambda: check_attestation(files, trust.sealers))
    found = step("journals", lambda: check_journals(files, trust))
    if manifest and predicate and found:
        step("facts.json", lambda: check_numbers(files, predicate, manifest, *found))
        step("the bundle", lambda: check_contents(files, found[0]))
    times = step("stamps", lambda: check_stamps(files, trust.tsa, found[0] if found else {}))
    if predicate and found and times:
        step("attestation.dsse.json", lambda: sealed_in_time(files, trust.sealers, *times))
    if found:
        step("journals", lambda: spans(found[0]))
    step("hsm-signature.json", lambda: check_hsm(files))
    step("reviews", lambda: check_reviews(files, trust, manifest))
    if manifest and earlier:
        step("the chain of bundles", lambda: check_history(files, manifest, earlier, trust))
    elif manifest and manifest.get("previous_bundle") is not None:
        notes.append("the bundle before this one was not given: not compared with it")
    say_what_was_not_compared(files)
    return predicate, times[0] if times else 0


def verdict(bundle, predicate):
    for line in notes:
        tell(f"  {line}")
    for line in failures:
        tell(f"FAILED  {line}")
    if failures:
        tell(f"{bundle} does not verify: {len(failures)} failure(s)")
        return 9
    if "period" in predicate:
        events = f"{predicate['events']} event(s)"
        tell(f"OK  PERIOD {predicate['period']}: {events} (no figure is recomputed here)")
        return 0
    lab = " in a LAB" if predicate["lab"] else ""
    said = f"{predicate['class'].upper()}{lab} {predicate['run']}: {predicate['verdict']}"
    tell(f"OK  {said} (the signer's result; not recomputed here)")
    return 0


def add_key(folder, name, file, is_sealer):
    """Add a key to a trust folder, as `drengine key trust` does, and return the key's id."""
    require(re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}", name), f"{name!r} is not a name")
    public = trusted(file.read_bytes())
    kind = "ssh" if public.startswith((b"ssh-", b"ecdsa-", b"sk-")) else "p256"
    if b"-----BEGIN CERTIFICATE" in public:
        kind = "cms"
    # With the literal words, scanners for secrets would flag each package that has this file.
    is_private = re.search(rb"PRIVATE\sKEY", public)
    require(not is_private, f"{file} is a private key; ask for the public one")
    if kind == "p256":
        described = run(["openssl", "pkey", "-pubin", "-noout", "-text"], public).stdout
        require(b"prime256v1" in described, f"{file} is not a P-256 public key")
    require(kind == "p256" or not is_sealer, "a package is signed with a P-256 key only")
    keyid, listing = key_id(kind, public), folder / "trust.json"
    doc = {"schema": "drengine/trust/v1"}
    if listing.exists():
        known, doc = Trust(folder), parse(trusted(listing.read_bytes()))
        owner = known.owner[keyid][0]["name"] if keyid in known.owner else None
        require(owner in (None, name), f"this key already belongs to {owner}")
        if keyid in (known.sealers if is_sealer else known.owner):
            return keyid  # a second entry would undo a revocation
    if is_sealer:
        keys = doc.setdefault("sealers", [])
    else:
        people = doc.setdefault("people", [])
        person = next((each for each in people if each["name"].lower() == name.lower()), None)
        if person is None:
            people.append(person := {"name": name, "roles": [], "keys": []})
        require(person["name"] == name, f"the folder writes this name as {person['name']}")
        keys = person["keys"]
    keys.append({"kind": kind, "file": f"key-{keyid[:32]}.pub"})
    folder.mkdir(parents=True, exist_ok=True)
    (folder / keys[-1]["file"]).write_bytes(public)
    draft = folder / "trust.json.new"
    draft.write_text(json.dumps(doc, indent=2) + "\n", "utf-8")
    draft.replace(listing)
    return keyid


def trust_key(arguments):
    parser = argparse.ArgumentParser(prog="verify.py key trust")
    parser.add_argument("folder", metavar="TRUST", type=Path, help="your trust folder")
    parser.add_argument("name", metavar="NAME", help="the name under which the person signs")
    parser.add_argument("--public", metavar="FILE", type=Path, required=True, help="the public key")
    parser.add_argument("--sealer", action="store_true", help="the key signs packages and bundles")
    given = parser.parse_args(arguments)
    folder = find_trust(given.folder)
    try:
        keyid = add_key(folder, given.name, given.public, given.sealer)
    except ODD as error:
        tell(f"The key wasn't added to {folder}: {error}")
        return 3
    tell(f"{folder} lists this key of {given.name}. Compare its id with them by telephone:")
    tell(keyid)
    return 0


def find_trust(folder):
    is_export = not (folder / "trust.json").exists() and (folder / "trust").is_dir()
    return folder / "trust" if is_export else folder  # as 'drengine people --export' writes it


def begin(arguments):
    if arguments[:2] == ["key", "trust"]:
        return trust_key(arguments[2:])
    places = [Path(each) for each in arguments if not each.startswith("--")]
    if len(places) < 2 or {each for each in arguments if each.startswith("--")} - OPTIONS:
        print(USAGE, file=sys.stderr)
        return 2
    places[1] = find_trust(places[1])
    if not (places[1] / "trust.json").is_file():
        sys.exit(f"{visible(places[1])} is no trust folder: there is no trust.json in it")
    try:
        run(["openssl", "version"])
    except OSError as error:  # otherwise each signature would read as a fault of the bundle
        tell(f"{places[0]} was {error}")
        return 9
    try:
        trust = Trust(places[1])
    except ODD as error:
        tell(f"{places[1]} cannot be read as a trust folder: {type(error).__name__} {error}")
        return 3
    trust.takes_unsigned = "--unsigned-decisions" in arguments
    return main(places[0], trust, places[2:])


USAGE = """usage: verify.py PACKAGE TRUST [EARLIER ...] [--unsigned-decisions]
       verify.py key trust TRUST NAME --public FILE [--sealer]
TRUST is the folder of public keys that you received separately from the package."""
OPTIONS = {"--trust", "--unsigned-decisions"}

if __name__ == "__main__":
    sys.exit(begin(sys.argv[1:]))
