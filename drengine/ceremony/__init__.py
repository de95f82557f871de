"""Turn a security domain and its custodians' keys into a restore blob.

    session/     a ceremony: `session` with sealed shares, or `combine` with all keys on one machine
    register/    the custodians, and their proofs that they still have their keys
    workers/     the short-lived processes that hold keys
    crypto/      JWE and Shamir's secret sharing
    documents/   the files that people exchange

Nothing is imported here, so that reading a blob does not load cryptography.

May import `estate`, `engine`, `runbook` and `common`.
"""
