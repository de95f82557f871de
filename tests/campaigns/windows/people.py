"""The people of a recovery, of whom the approver ines and the custodian ada use Windows."""

import json
import shlex
import shutil
import subprocess
from pathlib import Path

from cryptography.hazmat.primitives import serialization as pem
from support.ceremony_people import WORDS, AtTerminal, Custodian
from support.night import Night

from campaigns.windows.wine import DRENGINE, AtConsole, CustodianAtConsole
from drengine.lab import commands

# Code page 1252, which pipes use, lacks some of these letters.
LAPTOPS = {"ines": "Inês O'Neill 李", "ada": "Ada Łęcka (privé)"}
PASSPHRASE = "żółte Pferde grüßen"


class MixedNight(Night):
    def __init__(self, folder, stack, wine):
        super().__init__(folder, stack)
        self.wine, self.gates = wine, []
        # Linux runs the same wheel, because `verify` renders only its own build's reports again.
        (wheel,) = wine.prefix.glob("drive_c/wheel/*.whl")
        shutil.unpack_archive(wheel, folder / "wheel", "zip")

    def place(self, name):
        if name not in LAPTOPS:
            env, cwd = super().place(name)
            return env | {"PYTHONPATH": str(self.folder / "wheel")}, cwd
        (cwd := self.folder / LAPTOPS[name]).mkdir(exist_ok=True)
        # No Azure credential. The proxy keeps any request inside the lab.
        env = {key: value for key, value in commands.env(self.lab).items() if "_PROXY" in key}
        own = {"DRENGINE_LAB": self.lab, "DRENGINE_HOME": cwd / "home", "COLUMNS": "100"}
        return env | self.wine.env | {key: self.wine.word(one) for key, one in own.items()}, cwd

    def passphrase(self, name):
        return PASSPHRASE if name in LAPTOPS else super().passphrase(name)

    def log(self, name, said):
        with (self.folder / "screens.log").open("a", encoding="utf-8") as file:
            file.write(f"\n{name}$\n{said}")

    def piped(self, name, *words, code=0, **variables):
        """Run a Windows program without a console."""
        env, cwd = self.place(name)
        line, options = ["wine", *map(self.wine.word, words)], {"cwd": cwd, "timeout": 300}
        done = subprocess.run(
            line, env=env | variables, input=b"", capture_output=True, check=False, **options
        )
        said = (done.stdout + done.stderr).decode(errors="replace")
        self.log(name, said)
        assert done.returncode == code, f"{line} exited with {done.returncode}:\n{said}"
        return done

    def do(self, name, *words, codes=(0,)):
        if name not in LAPTOPS:
            return super().do(name, *words, codes=codes)
        return json.loads(self.piped(name, DRENGINE, *words, "-o", "json", code=codes[0]).stdout)

    def open(self, kind, name, *words, **options):
        if name in LAPTOPS:
            kind = {AtTerminal: AtConsole, Custodian: CustodianAtConsole}[kind]
            words = map(self.wine.word, words)
        return super().open(kind, name, *words, **options)

    def typed(self, name, *words):
        """Run a command at a console to its end, and answer its questions."""
        answers = {"Your name": name, "reached at night": "Büro Łódź", "Do you agree": "y"}
        answers["[Pp]assphrase"] = PASSPHRASE
        console = self.open(AtTerminal, name, *words, answers=answers)
        assert console.finish() == 0, console.said
        assert PASSPHRASE not in console.said
        return console

    def carry(self, _runbook, file, to):
        """Copy a file as a mail program might: it arrives with CRLF."""
        file = self.wine.on_linux(file) if str(file).startswith("L:") else Path(file)
        copy = (to if isinstance(to, Path) else self.place(to)[1]) / file.name
        copy.write_bytes(b"".join(line + b"\r\n" for line in file.read_bytes().splitlines()))
        return copy

    def join(self, name, *words):
        if name not in LAPTOPS:
            return super().join(name, *words)
        if name == "ines":
            self.typed(name, "key", "init", "mein Schlüssel.key")
            own = ("--key", "mein Schlüssel.key")
        else:
            domain = commands.status(self.lab)["security_domain"]
            key = self.carry("", self.encrypted(Path(domain["keys"][0])), name)
            key.chmod(0o600)  # Wine derives the ACL from the mode
            self.carry("", Path(domain["keys"][0]).with_suffix(".cer"), name)
            file = Path(shutil.copy(domain["file"], key.parent))  # the kit has its SHA-256
            own = ("--custodian-key", key, "--sd-file", file)
        code = self.typed(name, "join", *words[:3], *own).expect(rf"Your code: +{WORDS}")
        print(f"  ✓ {name} joined on Windows")
        return code

    def encrypted(self, file):
        """Encrypt a key on Linux, so that the passphrase must be the same bytes on Windows."""
        key, copy = pem.load_pem_private_key(file.read_bytes(), None), self.folder / file.name
        secret = pem.BestAvailableEncryption(PASSPHRASE.encode())
        copy.write_bytes(key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, secret))
        return copy

    def approve(self, runbook, call):
        """Answer the first gate with carried files, and the others with `drengine approve`."""
        asked = next(what for _, file, what in self.waits() if file == call)
        if self.gates:
            super().approve(runbook, call)
        else:
            self.sign_carried_request(runbook, asked)
        print(f"  ✓ ines approved {asked['step']} {'in the kit' if self.gates else 'by file'}")
        self.gates.append(asked["step"])

    def sign_carried_request(self, runbook, asked):
        request = self.folder / "olga/Anfrage für Inês.json"
        signed = self.place("ines")[1] / "decisão assinada.json"
        self.do("olga", "approval", "request", asked["run"], asked["step"], "--out", request)
        carried = self.carry(runbook, request, "ines")
        console = self.typed("ines", "approval", "sign", carried, "--out", signed)
        shown = self.do("ines", "approval", "show", signed, "--trust", self.trust("ines"))
        back = self.carry(runbook, signed, "olga")
        assert shown == self.do("olga", "approval", "show", back, "--trust", self.trust("olga"))
        assert self.do("olga", *shlex.split(console.expect(r"Next.*: drengine (.*)")))["counts"]

    def hold_ceremony(self, *given):
        super().hold_ceremony(*given)
        print("  ✓ ada's share from Windows and ben's from Linux were combined")

    def trust(self, name):
        """Return a person's copy of the trust folder."""
        if not (folder := self.place(name)[1] / "für Prüfer").exists():
            self.do("olga", "people", "--export", folder)
            for file in folder.rglob("*"):
                if file.is_file() and name in LAPTOPS:
                    self.carry("", file, file.parent)
        return folder / "trust"
