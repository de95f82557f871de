"""Guide the combiner: confirm the exchange certificate by voice, and return one result."""

from contextlib import closing

from drengine.ceremony.documents.result import CeremonyResult
from drengine.ceremony.documents.spoken_code import blob_words, exchange_digest
from drengine.ceremony.session.session import SWAP_TEXT, CeremonySession
from drengine.ceremony.workers.keeper import KeyProcess
from drengine.cli import output
from drengine.cli.asking import (
    ask_line,
    ask_yes,
    show_mistake,
)
from drengine.cli.custodians import questions
from drengine.cli.custodians.prompts import interrupt_on_termination
from drengine.cli.custodians.questions import GuidedMailbox
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import CeremonyError, DrError
from drengine.common.shell import command
from drengine.kit.format.config import CONNECTED
from drengine.kit.messages import ReplyKind
from drengine.runs.custodians.combiner import (
    Collector,
    check_witness,
    finished_result,
    open_session,
)
from drengine.runs.custodians.mailbox import Mailbox, NeededCeremony
from drengine.runs.status.command_prefix import for_someone_else

_REQUEST_NAME = "the operator's request"


def guide_combiner(mailbox: GuidedMailbox, name: str, *, again: bool) -> int:
    """Guide the combiner through a ceremony at the terminal, and save and send its result.

    It waits for the operator's request, asks for a witness, has the exchange certificate confirmed
    by voice, and collects shares until the restore blob is created. If the certificate changes
    meanwhile, a new ceremony is opened. If this machine already has a result that wasn't rejected,
    that one is sent again, unless `again` is set.

    Raises:
        CeremonyError: the ceremony ended without a blob, or the run no longer needs it.
    """
    interrupt_on_termination()
    need = questions.wait_for(
        mailbox, mailbox.refresh, "Waiting for the operator's request.", _REQUEST_NAME
    )
    result = None if again else finished_result(mailbox, need)
    witness = ""
    if result:
        output.say_to_stderr(
            "You have already completed this ceremony. To hold a new one, add --again."
        )
        output.say_to_stderr("If the operator has sent you a newer request, add --file FILE.")
    while result is None:
        checked_need = mailbox.need or need
        domain = questions.find_domain(mailbox)
        witness = witness or _ask_witness(mailbox, name, checked_need)
        with closing(KeyProcess()) as key_process:
            swap_accepted = _confirm_swap(key_process, checked_need)
            need = _confirm_certificate(mailbox)
            if (need.domain, need.run_class) != (checked_need.domain, checked_need.run_class):
                output.say_to_stderr(
                    "⚠ The operator's request has changed, so the checks are repeated."
                )
                continue
            session = open_session(
                mailbox,
                need,
                key_process,
                domain,
                name=name,
                witness=witness,
                swap_accepted=swap_accepted,
            )
            if _collect_shares(mailbox, session):
                result = finished_result(mailbox, need)
    _send_result(mailbox, need, result)
    return 0


def _ask_witness(mailbox: Mailbox, name: str, need: NeededCeremony) -> str:
    """Prompt until the witness is neither the combiner, `name`, nor a custodian; return the name.

    Outside an incident, the name may be empty.
    """
    is_required = need.run_class == "incident"
    question = f"Name of the witness who watches you{'' if is_required else ' (optional)'}"
    while True:
        witness = ask_line(question)
        try:
            if witness or is_required:
                check_witness(mailbox, name, witness)
        except DrError as error:
            show_mistake(error)
        else:
            return witness


def _confirm_swap(key_process: KeyProcess, need: NeededCeremony) -> bool:
    """Ask whether the one-time key of an incident may be swapped to disk; "no" aborts.

    Return True if the combiner accepted that. Return False without asking if the key can't be
    swapped, or this is not an incident.
    """
    if key_process.memory_locked or not key_process.swap_active or need.run_class != "incident":
        return False
    output.say_to_stderr(f"⚠ {SWAP_TEXT}.\n  To avoid that, run 'swapoff -a' and start again.")
    return ask_yes("Continue anyway? The evidence will say so.", abort=True)


def _confirm_certificate(mailbox: GuidedMailbox) -> NeededCeremony:
    """Wait for the new HSM's exchange certificate, and have the combiner confirm it by voice.

    The combiner types twelve words that the operator reads aloud, until they match the
    certificate's thumbprint. Return the operator's request that has this certificate.
    """

    def need_with_certificate() -> NeededCeremony | None:
        need = mailbox.refresh()
        return need if need and need.certificate else None

    def needs_by_digest() -> dict[str, NeededCeremony]:
        need = need_with_certificate()
        return {exchange_digest(need.exchange): need} if need else {}

    first_need = questions.wait_for(
        mailbox, need_with_certificate, "Waiting for Azure to create the new HSM.", _REQUEST_NAME
    )
    output.say_to_stderr(
        f"The exchange certificate of {first_need.target} has arrived. Call {first_need.operator}."
    )
    return questions.ask_words(
        mailbox,
        "Type the twelve words that the operator reads aloud",
        needs_by_digest,
        "These are not the certificate's words. Ask the operator to repeat them. If they still\n"
        "  don't match, it is outdated or was replaced: ask for request.json, and paste its path.",
    )


def _collect_shares(mailbox: GuidedMailbox, session: CeremonySession) -> bool:
    """Publish the ceremony's request, and collect shares until the restore blob is created.

    Return True once there is a blob. Return False if the ceremony was cancelled because the run now
    needs another one, as when the exchange certificate has changed.

    Raises:
        CeremonyError: the ceremony has ended without a blob for another reason, or the run no
            longer needs it.
    """
    request = session.request
    collector = Collector(mailbox, session, _confirm_unenrolled)

    def announce() -> None:
        file = mailbox.save("ceremony-request.json", request.to_bytes())
        collector.is_sent = mailbox.send(ReplyKind.CEREMONY_REQUEST, request.to_bytes())
        output.say_to_stderr(f"✓ The words match. The ceremony for {request.target} is open.")
        recipients = "Custodians who can't reach the kit" if collector.is_sent else "The custodians"
        output.say_to_stderr(f"  {recipients} need this file:\n  {file}")
        output.say_to_stderr(
            for_someone_else(command(t"  They run: drengine ceremony --file {file.name}"))
        )
        output.say_to_stderr(
            "  A machine that has never read the kit also needs: --file request.json"
        )
        output.say_to_stderr(f"\nRead these words aloud to the custodians:\n  {request.words}\n")
        names = (
            ", ".join(custodian.name for custodian in request.custodians if custodian.name)
            or "the custodians"
        )
        output.say_to_stderr(
            f"⏸ Waiting for {request.required} shares from {names}. Keep this terminal open."
        )
        questions.explain_offline_transfer(mailbox, "a share")

    def poll() -> None:
        questions.pause(mailbox)
        collector.poll()

    session.serve(announce, poll)
    mailbox.created_blob = collector.blob_sha256
    if collector.is_outdated:
        output.say_to_stderr(
            "⚠ The exchange key has changed. Ask the custodians to repeat their command."
        )
    elif session.outcome != "combined":
        raise CeremonyError(
            f"the ceremony ended without a restore blob: {session.outcome}",
            hint="You and the custodians start again with: drengine ceremony",
        )
    return not collector.is_outdated


def _confirm_unenrolled(name: str) -> bool:
    """Ask the combiner whether a share really came from a custodian who isn't enrolled."""
    output.say_to_stderr(
        f"⚠ {name} isn't enrolled in this machine's copy of the kit, which may be old."
    )
    return ask_yes(f"Did {name} give you this share?")


def _send_result(mailbox: Mailbox, need: NeededCeremony, result: CeremonyResult) -> None:
    """Save the result, send it through the kit if possible, and show the blob's code words.

    The result is sent only in a connected ceremony, and not if an approver rejected an earlier
    blob. Otherwise the combiner is told to pass the file on. The words are the blob's SHA-256, for
    reading aloud to the approver.
    """
    file = mailbox.save("ceremony-result.json", result.to_bytes())
    output.say(
        f"✓ Created the restore blob for {need.target}: the security domain, encrypted for that"
        " HSM."
    )
    if need.rejected:
        deliver = command(t"drengine deliver {need.run} {need.step} FILE")
        output.say(f"Next: send this file to {need.operator}, who runs: {deliver}")
    elif mailbox.channel == CONNECTED and mailbox.send(
        ReplyKind.CEREMONY_RESULT, result.to_bytes()
    ):
        output.say("✓ Sent through the kit. If it doesn't arrive, send this file:")
    else:
        output.say(f"Next: take this file to {need.operator}, who saves it next to request.json:")
    output.say(f"  {file}")
    output.say("\nIf asked, read these words aloud to the approver of the upload:")
    output.say(f"  {blob_words(sha256_hex(result.blob))}")
