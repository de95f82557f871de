"""Open a session with Azure. Every request to a service goes through one that is opened here."""

from drengine.azure import auth
from drengine.host.home import Home
from drengine.host.record_answers import current_listener
from drengine.host.sign_in import USUAL_AUTH, SignIn


async def open_azure_session(
    home: Home, sign_in: SignIn, *, is_aside: bool = False
) -> auth.AzureSession:
    """Sign in, and record the session's responses if the command has `--record-answers`.

    Parameters:
        is_aside: the session is for a thread that runs beside the command.

    Raises:
        NotAuthorized: the credential is not signed in.
        AzureError: the sign-in timed out.
        LabMismatch: the session would mix a lab with Azure.
    """
    kind = sign_in.kind or USUAL_AUTH
    is_lab = home.lab is not None
    session = await auth.session_of(kind, is_lab, sign_in.subscription, is_aside=is_aside)
    listener = current_listener()
    if listener is not None:
        session.transport.report_answers(listener)
    return session
