"""Describe a period for an auditor: its events, backups, findings and corrective actions. Pure.

    period     a year, a quarter, a month or two dates, in UTC
    events     one row for each event, from its result
    trends     the same rows for `drengine trends`
    checks     the daily checks: days with a backup, and findings
    check_results, signed_checks    what one check has shown, and its signed form in a package
    actions    the corrective actions, as they stood at the period's end
    report     the whole report, which every page, file and screen shows
    answers    the sentences of the first page, which the terminal shows, too
    page       the record as HTML, with the drawings that `chart` lays out
    csv        the table of events for a spreadsheet

Nothing here judges an event: `evidence/event/result` does. `protect/period` reads the records.
"""
