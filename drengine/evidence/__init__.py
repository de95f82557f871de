"""Turn the journals of a run into evidence: facts, reports and a sealed bundle.

    facts/        journals -> facts: `collect.collect`; `verdict` and `times` judge the run
    controls/     which controls of security standards a run supports
    event/        an event's id, its roster, and its one `result`
    period/       the rows and figures of a period: `report`
    report/       facts -> pages: `render`
    bundle/       write, seal and verify a folder: `seal.seal`, `verify_bundle`
    operations/   what commands do with existing evidence: verify, review, compare, archive
    entries       corrective actions and additions, in a form that machines can exchange
    record_fields the texts that people give for the auditor's record
    spreadsheet   CSV in which text stays text

`report/appearance` chooses colours, headlines and counts; the templates only lay them out. A change
that moves the RTO needs a new `MEASURE` (see `facts/times`).

Evidence is checked with the roles and certificates of its own time. Only a revocation works
backwards.

The person who began a run is identified by account, because different names prove nothing.

The verdict follows the evidence of `proof.users`; skipping that step gives "not recovered". Its
rules read only evidence that earlier versions never wrote, so their bundles still verify.

OSCAL is written without a library, which would bring forty packages.

Time stamps are parsed by `asn1crypto` and verified by `openssl ts`. `rfc3161-client` 1.0.9 refuses
a stamp whose certificates are not in DER order, which is how OpenSSL writes an authority's chain.

May import `kit` and the packages below it.
"""
