"""The requests about the security domain: download, exchange key, upload, pending.

An HSM has a single security-domain operation: after provisioning, either the first download
or one upload activates it. Both `pending` URLs report the state of that operation.
"""

import base64
import json
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa

from drengine.lab.hsm import network, roles, state
from drengine.lab.hsm.domain import (
    EXCHANGE_BITS,
    UploadError,
    new_domain,
    new_exchange,
    open_exchange,
    open_upload,
    transfer_jwk,
    wrap_domain,
)
from drengine.lab.hsm.jose import JoseError, unb64
from drengine.lab.http_messages import LabFault, Response
from drengine.lab.service import Lab, LabCall, hsm_routes

JOB: Final = "hsm.domain"
MIN_KEY_BITS: Final = 2048
CERTIFICATES: Final = range(3, 11)
QUORUM: Final = range(2, 11)
_ACTIVE_TEXT: Final = "The resource is active."
_CONFIRMING_TEXT: Final = "The Security Domain is being confirmed."
_RESTORING_TEXT: Final = "The Security Domain is being restored."


def _load_hsm(call: LabCall, action: str) -> dict[str, Any]:
    """Return the request's HSM, which need not be activated.

    Raise a `LabFault` if it is missing or a full restore is running, or if the caller may not
    perform `action`.
    """
    hsm = state.load(call)
    state.refuse_while_restoring(call, hsm)
    roles.require(call, hsm["name"], action)
    return hsm


def _polling_headers(call: LabCall, operation: str) -> dict[str, str]:
    url = f"https://{call.request.host}/securitydomain/{operation}/pending?api-version=7.2"
    return {"azure-asyncoperation": url, **call.retry_headers()}


def _download(call: LabCall) -> Response:
    """Respond with the HSM's security domain, encrypted for the request's certificates.

    On an HSM that isn't activated, this creates the domain and starts the activation. Raise a 409
    while an upload is in progress, and a 400 for invalid certificates or an invalid quorum.
    """
    hsm = _load_hsm(call, "/securitydomain/download/action")
    phase = state.phase(hsm, call.tx.now_ms)
    if phase == state.RESTORING_DOMAIN:
        raise LabFault(409, "Conflict", "A security domain is being restored to this HSM.")
    certificates, required = _parse_custodians(call.request.json_object())
    if phase == state.NOT_ACTIVATED:
        state.set_domain(call.tx, hsm, new_domain())
        hsm["phase"] = state.CONFIRMING
        hsm["pending"] = {"status": "InProgress", "status_details": _CONFIRMING_TEXT}
        due = call.tx.now_ms + int(call.lab.settings.sd_download * 1000)
        call.tx.schedule(JOB, {"hsm": hsm["name"], "expect": state.CONFIRMING}, due)
        state.store(call.tx, hsm)
    domain_file = wrap_domain(state.domain_of(call.tx, hsm), certificates, required)
    call.effect, call.target = "hsm.domain.download", hsm["name"]
    headers = _polling_headers(call, "download")
    return state.respond(call, 202, {"value": domain_file}, headers)


def _parse_custodians(body: dict[str, Any]) -> tuple[list[x509.Certificate], int]:
    """Return the certificates and the quorum of a download request, or raise a 400."""
    requested, required = body.get("certificates"), body.get("required")
    if not isinstance(requested, list) or len(requested) not in CERTIFICATES:
        raise LabFault(400, "BadParameter", "Between 3 and 10 certificates are needed.")
    if not isinstance(required, int) or required not in QUORUM or required > len(requested):
        raise LabFault(
            400, "BadParameter", "required must be between 2 and the number of certificates."
        )
    return [_parse_certificate(jwk) for jwk in requested], required


def _parse_certificate(jwk: Any) -> x509.Certificate:
    """Return the certificate in a JWK's `x5c`.

    Raise a 400 unless it has an RSA key of at least 2048 bits that matches the JWK's `n`, if given.
    """
    try:
        certificate = x509.load_der_x509_certificate(base64.b64decode(jwk["x5c"][0]))
        key = certificate.public_key()
    except KeyError, IndexError, TypeError, ValueError:
        raise LabFault(400, "BadParameter", "x5c must hold an X.509 certificate.") from None
    if not isinstance(key, rsa.RSAPublicKey) or key.key_size < MIN_KEY_BITS:
        raise LabFault(400, "BadParameter", "Only RSA certificates of 2048 bits or more wrap.")
    if "n" in jwk and _decode_integer(jwk["n"]) != key.public_numbers().n:
        raise LabFault(400, "BadParameter", "The JWK's n is not the certificate's.")
    return certificate


def _decode_integer(text: Any) -> int:
    """Return the integer in a base64url text, or -1 if the text isn't base64url."""
    try:
        return int.from_bytes(unb64(str(text)), "big")
    except JoseError:
        return -1


def _get_exchange_key(call: LabCall) -> Response:
    """Respond with the public key to which a restore blob for this HSM must be encrypted.

    The key is created on the first request, or on every request if the settings say so. Raise a
    `LabFault` if the HSM is activated or being activated.
    """
    hsm = _load_hsm(call, "/securitydomain/transferkey/read")
    _require_not_active(call, hsm)
    if hsm.get("exchange") is not None:
        call.lab.reached.add("transfer_key_on_reget")
    renews_key = call.lab.settings.transfer_key_on_reget == "new"
    if hsm.get("exchange") is None or renews_key:
        der = call.lab.keys.take(EXCHANGE_BITS)
        hsm["exchange"] = new_exchange(state.host_of(hsm["name"]), der, call.tx.now_ms)
        call.effect, call.target = "hsm.exchange-key", hsm["name"]
        state.store(call.tx, hsm)
    key = json.dumps(transfer_jwk(hsm["exchange"]), separators=(",", ":"))
    # Contrary to its specification, the service sends the JWK as a string inside the JSON.
    return state.respond(call, 200, {"key_format": "jwk", "transfer_key": key})


def _require_not_active(call: LabCall, hsm: dict[str, Any]) -> None:
    """Raise a `LabFault` if the HSM is activated, or a security-domain operation is in progress."""
    phase = state.phase(hsm, call.tx.now_ms)
    if phase == state.NOT_ACTIVATED:
        return
    if phase in {state.RESTORING_DOMAIN, state.CONFIRMING}:
        raise LabFault(409, "Conflict", "A security domain operation is in progress.")
    call.lab.reached.add("upload_on_active")
    status = call.lab.settings.upload_on_active
    code = "Conflict" if status == 409 else "BadParameter"  # noqa: PLR2004 - a setting
    raise LabFault(status, code, "The Managed HSM has been activated already.")


def _upload(call: LabCall) -> Response:
    """Accept a restore blob and start to activate the HSM with its domain; respond with 202.

    Raise a `LabFault` if the HSM is activated or being activated, if its exchange key was never
    read, or if the blob is malformed or for another key. A blob that can't be decrypted is
    accepted, and the operation fails later.
    """
    hsm = _load_hsm(call, "/securitydomain/upload/action")
    _require_not_active(call, hsm)
    restore_blob = call.request.json_object().get("value")
    if not isinstance(restore_blob, str):
        raise LabFault(400, "BadParameter", "value must be the restore blob as a string.")
    if hsm.get("exchange") is None:
        raise LabFault(400, "BadParameter", "The exchange key of this HSM was never read.")
    try:
        domain = open_upload(restore_blob, *open_exchange(hsm["exchange"]))
        state.set_domain(call.tx, hsm, domain)
    except UploadError as error:
        if error.malformed:
            raise LabFault(400, "BadParameter", str(error)) from None
        hsm["pending_failure"] = str(error)
    hsm["phase"] = state.RESTORING_DOMAIN
    hsm["pending"] = {"status": "InProgress", "status_details": _RESTORING_TEXT}
    state.store(call.tx, hsm)
    due = call.tx.now_ms + int(call.lab.settings.sd_upload * 1000)
    call.tx.schedule(JOB, {"hsm": hsm["name"], "expect": state.RESTORING_DOMAIN}, due)
    call.effect, call.target = "hsm.domain.upload", hsm["name"]
    headers = _polling_headers(call, "upload")
    return state.respond(call, 202, hsm["pending"], headers)


def _get_operation_status(call: LabCall) -> Response:
    """Respond with the status of the last download or upload, whichever it was; 404 if none."""
    operation = call.match["operation"].lower()
    hsm = _load_hsm(call, f"/securitydomain/{operation}/read")
    operation_status = hsm.get("pending")
    if operation_status is None:
        raise LabFault(404, "NotFound", "No security domain operation has been started.")
    headers = _polling_headers(call, operation)
    return state.respond(call, 200, operation_status, headers)


def finish(lab: Lab, payload: dict[str, Any]) -> None:
    """Complete an HSM's security-domain operation: activate the HSM, or record the failure.

    Do nothing if the HSM is gone, or is no longer in the phase that the job expects.
    """
    with lab.store.transaction() as tx:
        hsm = tx.get(state.HSM, payload["hsm"])
        if hsm is None or hsm["phase"] != payload["expect"]:
            return
        failure = hsm.pop("pending_failure", None)
        if failure is None:
            hsm["phase"] = state.ACTIVE
            lab.reached.add("activation_lag")
            hsm["shown_active_ms"] = tx.now_ms + int(lab.settings.activation_lag * 1000)
            hsm["exchange"] = None
            hsm["pending"] = {"status": "Success", "status_details": _ACTIVE_TEXT}
            tx.log_effect("hsm.activated", hsm["name"], {"fingerprint": hsm["fingerprint"]})
        else:
            hsm["phase"] = state.NOT_ACTIVATED
            hsm["pending"] = {"status": "Failed", "status_details": failure}
            tx.log_effect("hsm.domain.failed", hsm["name"], {"reason": failure})
        state.store(tx, hsm)
        network.log_if_open(tx, hsm["name"])


ROUTES: Final = hsm_routes(
    ("POST", "/securitydomain/download", _download),
    ("GET", "/securitydomain/upload", _get_exchange_key),
    ("POST", "/securitydomain/upload", _upload),
    ("GET", "/securitydomain/(?P<operation>download|upload)/pending", _get_operation_status),
)
