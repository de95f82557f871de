"""Render the facts of a run as reports, charts and files for other programs.

How an event ended is decided in `event/`; these modules only word and draw it.

The record, which `recover/incident/record` collects:

    what_happened       its first sentences
    incident_timeline   when the incident began, was noticed and ended, over all its runs
    scope, done_steps, key_uris, people, risks, deviations    one row each

A run's own report:

    run_paragraph       its opening paragraph, and what the run doesn't prove
    appearance, charts, render, pdf, exports    its colours, drawings and files

`compare`, `readiness` and `key_register` are pages of their own. `stored_check` reads a check
from a kit.
"""
