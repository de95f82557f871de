"""Follow the instructions as a person would who thinks of nothing that they don't say."""

import json
import re
from typing import Any

from campaigns.terraform.place import Failed, Place

_CODE = re.compile(
    r"((?:^#### .*\n)*)(?:\n[^#`\n].*\n)?\n```(sh|hcl)\n((?s:.*?))^```$", re.MULTILINE
)
_HSM_ROW = re.compile(r"^\| `\S+_security_module\.main` \| `(.+)` \| `(.+)` \|$", re.MULTILINE)
_OVERRIDE = re.compile(r"^#### The file `(.+)`\n\n```hcl\n((?s:.*?))^```$", re.MULTILINE)


def split(instructions: str) -> tuple[str, str]:
    """Return the steps before the one for a module that can't be edited, and that step."""
    before, _, rest = instructions.partition("If you can't edit a module")
    return before, rest.partition("\n### ")[0]


def run_commands(place: Place, instructions: str) -> None:
    """Run each block of commands, with OpenTofu under the name `terraform`."""
    terraform = place.folder / "bin/terraform"
    if not terraform.exists():
        terraform.parent.mkdir()
        terraform.symlink_to(place.tools / "bin/tofu")
    for _, language, code in _CODE.findall(instructions):
        if language == "sh":
            place.run("sh", "-ec", code)


def imports(instructions: str) -> str:
    """Return the `import` blocks."""
    return "".join(code for _, _, code in _CODE.findall(instructions) if code.startswith("import"))


def with_inputs(inputs: dict[str, Any], step: str) -> dict[str, Any]:
    """Return the module's inputs with the table's values. It has inputs only for the HSM."""
    changed = {**inputs, "tags": dict(inputs["tags"])}
    for argument, value in _HSM_ROW.findall(step):
        if argument.startswith("tags["):
            changed["tags"][json.loads(argument[5:-1])] = json.loads(value)
        elif argument in inputs:
            changed[argument] = json.loads(value)
    return changed


def install_overrides(place: Place, step: str) -> None:
    """Save each override file, and run the commands that install them."""
    for name, text in _OVERRIDE.findall(step):
        (place.code / name).write_text(text)
    run_commands(place, step)


def edited(configuration: str, instructions: str, *, keeps_references: bool) -> str:
    """Return the configuration with the arguments and `lifecycle` lines."""
    for headings, _, code in _CODE.findall(instructions):
        for kind, name in dict.fromkeys(re.findall(r"`module\.hsm\.(\w+)\.(\w+)", headings)):
            pattern = rf'^resource "{kind}" "{name}" {{\n(.*?)^}}$'
            if not (block := re.search(pattern, configuration, re.MULTILINE | re.DOTALL)):
                raise Failed(f"the instructions name {kind}.{name}, which main.tf doesn't have")
            body = _pasted(block[1], code, keeps_references=keeps_references)
            configuration = configuration[: block.start(1)] + body + configuration[block.end(1) :]
    return configuration


def _pasted(body: str, code: str, *, keeps_references: bool) -> str:
    arguments, lifecycle, rest = code.partition("lifecycle {")
    for line in arguments.splitlines():
        old = re.search(rf"^  {line.split()[0]} +=.*\n", body, re.MULTILINE)
        if old is None:
            body += f"  {line}\n"
        elif not (keeps_references and re.search(r"azurerm_|var\.", old[0])):
            body = body.replace(old[0], f"  {line}\n", 1)
    return body + lifecycle + rest
