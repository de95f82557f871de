"""What a recovery by itself does not need: the other commands that print JSON, in the same lab."""

import json
from collections.abc import Callable
from pathlib import Path

from replay.promised.story import PASSPHRASE, TARGET, Story, to_the_end, to_the_gate

GATE, LATER = "approve-rekey", "confirm-custody"
REFUSED = 8
REASON = ("--reason", "to see what is said")


def look_up(story: Story, runbooks: Path) -> None:
    """Ask for what needs neither lab nor run."""
    say = story.operator
    for code in ("exit-codes", "actions", "hsm.restore", "H02", "12", "DR-O001"):
        say.json("explain", code)
    say.json("rules")
    say.json("validate", *sorted(runbooks.glob("*.yaml")))
    say.json("lint", *sorted(runbooks.glob("*.yaml")))
    say.json("explain", "DR-Z999", code=3)


def run_the_lab(story: Story) -> None:
    """Look into the lab, and spoil an answer that nobody asks for."""
    say = story.operator
    say.json("lab", "status")
    say.json("lab", "log")
    say.json("lab", "log", "--counts")
    name = next(iter(say.json("lab", "fault", "names")["names"]))
    say.json("lab", "fault", "add", name)
    say.json("lab", "fault", "list")
    say.json("lab", "fault", "clear")


def keep_custody(story: Story) -> None:
    """Look after the quorum: domain, register, proofs of possession, paper."""
    say, domain = story.operator, story.lab["security_domain"]
    register, sd_file = ("--register", story.register), ("--sd-file", domain["file"])
    say.json("ceremony", "inspect", *sd_file)
    made = say.json("ceremony", "challenge", *register, "--custodian", "Custodian 2")
    keys = ("--key", domain["keys"][1], "--signing-key", story.folder / "signing-2.key")
    say.json("ceremony", "check", *register, "--challenge", made["challenge"], *keys)
    say.json("ready", *sd_file, *register)
    for suffix in ("txt", "html"):
        out = story.folder / f"script.{suffix}"
        say.json("ceremony", "script", *sd_file, *register, "--out", out)


def found_anew(story: Story) -> None:
    """Wrap the recovered HSM's domain for a quorum, and have that HSM sign the evidence."""
    say = story.operator
    words = [word for path in _certificates(story) for word in ("--cert", path)]
    out = ("--out", story.folder / "new-domain.json")
    hsm = ("--hsm", TARGET, "--quorum", "2", "--active-too")
    say.json("ceremony", "init-domain", *hsm, *out, *words)
    say.json("evidence", "hsm-sign", story.folder / "bundle", "--key", "doc-sign")


def _certificates(story: Story) -> list[str]:
    return list(story.lab["security_domain"]["certificates"])


def decide_otherwise(story: Story) -> str:
    """Begin two further runs, and decide in every other way until they are given up."""
    say, folder = story.operator, story.folder
    custodians = folder / "custodians.pem"
    custodians.write_bytes(b"".join(Path(path).read_bytes() for path in _certificates(story)))
    run = _begin(story, custodians, quorum=2)
    say.json("pause", run, *REASON)
    say.json("continue", run, *REASON)
    say.json("incident-time", run, "2026-11-22T03:00Z", code=3)  # this runbook asks for none
    say.json("note", run, "The pager was silent", "--attach", custodians)
    asked, signed = folder / "asked.json", folder / "signed.json"
    say.json("approval", "request", run, GATE, "--out", asked)
    who = story.signs("--role", "security-officer")
    say.json("approval", "sign", asked, *who, "--out", signed, env=PASSPHRASE)
    say.json("approval", "import", signed)
    say.json("approval", "withdraw", run, GATE, *REASON, *story.signs(), env=PASSPHRASE)
    say.json("resume", run, code=5)
    say.json("reject", run, GATE, "--yes", *REASON, *who, env=PASSPHRASE)
    say.json("cancel", run, *REASON)
    say.json("resume", run, code=4)

    other = _begin(story, custodians, quorum=3)
    say.json("skip", other, LATER, *REASON, code=REFUSED)
    say.json("mark-done", other, LATER, "--evidence", asked, *REASON, code=REFUSED)
    say.json("take-over", other, *REASON)
    say.json("rollback", other, *REASON)
    say.json("resume", other, code=11)
    return other


def _begin(story: Story, custodians: Path, *, quorum: int) -> str:
    """Begin a run that wraps the domain for other custodians; it stops at its gate."""
    inputs = {
        "target_hsm": TARGET,
        "resource_group": story.lab["resource_group"],
        "custodians": str(custodians),
        "quorum": quorum,
    }
    say, given = story.operator, story.folder / f"rekey-{quorum}.json"
    given.write_text(json.dumps(inputs))
    plan = story.folder / f"rekey-{quorum}-plan.json"
    say.json("plan", "custodian-rekey", "--class", "drill", "--inputs", given, "--out", plan)
    words = ("--approvers", story.trust, "--initiator", "olga")
    return str(say.json("run", plan, *words, code=5)["run"])


def bring_elsewhere(story: Story) -> None:
    """Import the finished run on another host, as far as its home tells."""
    home = {"DRENGINE_HOME": str(story.folder / "elsewhere")}
    words = ("--take-over", "its host burned")
    story.operator.json("journal", "import", story.folder / "export", *words, env=home)


def tell_everything(story: Story, runbooks: Path, *, at_the_gate: Callable[[], object]) -> None:
    """Tell the whole story, with all that can be asked beside it."""
    look_up(story, runbooks)
    run_the_lab(story)
    to_the_gate(story)
    at_the_gate()
    keep_custody(story)
    # The closing inventory's record has more members if something can't be read.
    refusal = ("kind=status", "status=403", "code=AuthorizationFailed", "count=0")
    story.operator.json("lab", "fault", "add", *refusal, "path=.*/diagnosticSettings")
    to_the_end(story)
    story.operator.json("lab", "fault", "clear")
    found_anew(story)
    learn(story, decide_otherwise(story))
    bring_elsewhere(story)


def learn(story: Story, other: str) -> None:
    """Compare runs, and follow up what went wrong."""
    say = story.operator
    say.json("status", "--all")
    say.json("notifications")
    say.json("trends")
    say.json("coverage", "--count-lab")
    say.json("diff", story.run, other)
    say.json("card", story.run, "--out", story.folder / "card.html")
    words = ("--owner", "ada", "--due", "2099-01-31", "--run", story.run)
    say.json("actions", "add", "Store the third key card elsewhere", *words)
    for verb in ("start", "close", "reopen"):
        say.json("actions", verb, "CA-1", "--note", "seen")
    say.json("actions", "list")
    say.json("actions", "show", "CA-1")
    say.json("key", "show", story.folder / "ada.key")
    say.json("key", "trust-tsa", story.trust, "--root", story.lab["ca"])
