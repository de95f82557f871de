"""Turn the journals of a run into evidence: facts, reports and a sealed bundle.

    facts/        journals -> facts: `collect.collect`; `verdict` and `times` judge the run
    controls/     which controls of security standards a run supports
    report/       facts -> pages: `render`; `outcome` has the sentences of a result
    bundle/       write, seal and verify a folder: `seal.seal`, `verify_bundle`
    operations/   what commands do with existing evidence: verify, review, compare, archive

`report/appearance` chooses colours, headlines and counts; the templates only lay them out. A change
that moves the RTO needs a new `MEASURE` (see `facts/times`).

May import `kit` and the packages below it.
"""
