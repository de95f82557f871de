"""Ask the recovered HSM to sign the manifest of a bundle."""

from pathlib import Path

from drengine.azure.blocking_calls import run_in_loop
from drengine.common.addresses import NamedKeyStore
from drengine.common.errors import InputFileError, NotAuthorized
from drengine.common.files import write_whole
from drengine.evidence.bundle.hsm_signature import (
    HsmSignRequest,
    prepare_hsm_signature,
    signature_document,
)
from drengine.evidence.bundle.layout import HSM_SIGNATURE
from drengine.host.connect import check_identity, signed_in
from drengine.host.home import Home
from drengine.host.reporter import SILENT, Reporter
from drengine.host.sign_in import SignIn


def sign_by_hsm(
    home: Home, bundle: Path, key: str, sign_in: SignIn, reporter: Reporter = SILENT
) -> str:
    """Sign a bundle's manifest with a key of the recovered HSM, and return that key's name.

    The signature is written to the bundle's folder.

    Raises:
        NotAuthorized: this principal may not sign; the bundle is unchanged.
        InputError: no such key, or the signature doesn't match the recorded public key.
        InputFileError: the bundle cannot be read or written.
        GuardError: the session's cloud, subscription or account differs from the plan's.
    """
    sign_request = prepare_hsm_signature(bundle, key)
    signature = run_in_loop(_sign(home, sign_request, sign_in, reporter))
    try:
        write_whole(bundle / HSM_SIGNATURE, signature_document(bundle, sign_request, signature))
    except OSError as error:
        raise InputFileError(
            f"writing {bundle / HSM_SIGNATURE}: {error.strerror}; nothing was left there"
        ) from None
    return f"{sign_request.target}/{sign_request.path.removeprefix('keys/')}"


async def _sign(home: Home, question: HsmSignRequest, sign_in: SignIn, reporter: Reporter) -> bytes:
    """Sign in, and return the HSM's signature of the manifest's digest.

    Raises:
        GuardError: the session's cloud, subscription or account differs from the plan's.
        NotAuthorized: this principal may not sign with the key.
    """
    async with signed_in(home, sign_in, reporter) as session:
        check_identity(question.plan.cloud, session.identity, reporter)
        uri = NamedKeyStore(question.target, session.identity.hsm_suffix).uri
        digest = bytes.fromhex(question.sha256)
        try:
            return await session.cloud.hsm(uri).sign(
                f"{uri}{question.path}", question.algorithm, digest
            )
        except NotAuthorized as error:
            error.hint = (
                "Signing needs the role Managed HSM Crypto User on the key; policy may give it to"
                " no one. The bundle is sealed and verifies without this signature."
            )
            raise
