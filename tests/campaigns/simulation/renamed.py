"""The shipped recovery as another author would write it: every input and discovery renamed."""

import json
import re
from pathlib import Path
from typing import Any

import yaml

from drengine.runbook.loading.named_values import parse_runbook
from drengine.runbook.types.known_inputs import KNOWN_INPUTS

RUNBOOKS = Path(__file__).resolve().parents[3] / "runbooks"


def shipped(name: str) -> str:
    """Return the text of a shipped runbook."""
    return (RUNBOOKS / f"{name}.yaml").read_text()


def renamed(name: str) -> str:
    """Return a shipped runbook in which every input and discovery has another name."""
    written_out: Any = parse_runbook(shipped(name), name).value
    text = json.dumps(written_out)
    doc: dict[str, Any] = json.loads(re.sub(r"\b(inputs|plan)\.(\w+)", r"\1.our_\2", text))
    doc["inputs"] = {
        f"our_{each}": spec | ({"means": each} if each in KNOWN_INPUTS else {})
        for each, spec in doc["inputs"].items()
    }
    doc["discovery"] = {f"our_{each}": spec for each, spec in doc.get("discovery", {}).items()}
    for step in doc["steps"]:
        if "runbook" in step:
            step["with"] = {f"our_{each}": value for each, value in step["with"].items()}
    return yaml.safe_dump(doc, sort_keys=False)
