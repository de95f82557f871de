"""Word the question for an input: why it is asked, its numbered choices, and its default."""

from statistics import multimode

from drengine.actions.lookup.origins import read_modified_ms
from drengine.common.azure_ids import region_key
from drengine.evidence.text import minute
from drengine.recover.planner.find_documents import find_named_domain, list_possible_domains
from drengine.recover.planner.find_options import RecoverySituation
from drengine.recover.planner.questions import InputQuestion
from drengine.runs.plans.choose_inventory import choose_inventory


def build_question(
    situation: RecoverySituation, name: str, description: str, why_missing: str = ""
) -> InputQuestion:
    """Return the question for an input. `why_missing` is empty if it already has a value."""
    reasons = [f"{why_missing[0].upper()}{why_missing[1:].rstrip()}"] if why_missing else []
    prompt = f"{name}: {description}"
    if name == "sd_file":
        return _build_domain_question(situation, reasons)
    if name == "backup":
        return _build_backup_question(situation, prompt, reasons)
    if name != "location" or not why_missing:
        return InputQuestion(name, prompt, reasons)
    if default := _suggest_region(situation):
        reasons[0] += f". Most instances are in {default}."
    elif replacement := situation.proposal.lost.replacement:
        default = region_key(replacement.location)
        reasons[0] += f". The HSM that now has its name is in {default}."
    return InputQuestion(name, prompt, reasons, default=default)


def _suggest_region(situation: RecoverySituation) -> str:
    """Return the region with most of the HSM's instances; empty if no region stands out."""
    lost = situation.proposal.lost
    if lost.listed:  # its region is lost, and no other one nearby has an instance
        return ""
    regions = multimode(situation.azure.instance_regions.get(lost.name.lower(), ()))
    return regions[0] if len(regions) == 1 else ""


def _build_domain_question(situation: RecoverySituation, reasons: list[str]) -> InputQuestion:
    """Ask for one of the domains that may be the HSM's, or else for a folder to search."""
    documents = situation.documents
    hsm = documents.name
    inventory = choose_inventory(documents.inventories, None, situation.proposal.began_ms)
    domains = list_possible_domains(documents.domains, inventory, hsm)
    if not domains:
        prompt = f"Which folder has the security-domain file of {hsm}, and its inventory if any?"
        return InputQuestion("sd_file", f"{prompt} Type its path", reasons)
    if reasons:  # the reason for scripts has the paths, which are numbered here
        reasons[0] = (
            f"Nothing confirms which of these security domains belongs to {hsm}. If in doubt, ask"
            " its custodians: the upload can't be undone."
        )
    named = find_named_domain(domains, hsm)
    default = str(domains.index(named) + 1) if named else ""
    choices = {}
    for number, domain in enumerate(domains, 1):
        choices[str(number)] = domain.path
        modified_ms = read_modified_ms(domain.path)
        date = f"modified {minute(modified_ms)}" if modified_ms else "date unknown"
        quorum = f"{domain.required} of {len(domain.custodians)} custodians"
        reasons.append(f"  {number}. {domain.path} ({date}, {quorum})")
    prompt = f"Which file is that of {hsm}? Type its number or a path"
    return InputQuestion("sd_file", prompt, reasons, choices, default)


def _build_backup_question(
    situation: RecoverySituation, prompt: str, reasons: list[str]
) -> InputQuestion:
    """Ask for a backup folder, and number those that were found."""
    began_ms = situation.proposal.began_ms
    choices: dict[str, str] = {}
    for restore in situation.restore_options.values():
        for backup in restore.backups:
            number = str(len(choices) + 1)
            choices[number] = backup.folder
            is_late = began_ms is not None and backup.ended_ms > began_ms
            remark = ", not finished before the loss" if is_late else ""
            reasons.append(f"  {number}. {backup.folder} ({minute(backup.began_ms)}{remark})")
    if choices:
        prompt = "backup: type its number or the name of its folder"
    return InputQuestion("backup", prompt, reasons, choices)
