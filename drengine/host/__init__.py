"""What drengine does, independent of the command line, the pages and the workers.

The entry points take a `home.Home` and report progress to a `reporter.Reporter`. They are
synchronous, return values and raise `DrError`; they don't print, prompt or handle signals.

    plans/       runbook and inputs -> plan
    recover/     which HSM is lost, the ways to recover it, and their inputs
    runs/        start and resume a run: `runs.drive.drive`
    status/      a run as values: steps, waits, next commands
    decisions/   approve, deliver, skip, cancel, note; where an approval is checked
    evidence/    inventory, readiness, report, seal, archive
    runbooks/    list and validate runbooks
    ceremony/    the custodians' and the combiner's side of a ceremony
    check/       the daily check
    recovery_plan/   write and sign the recovery plan
    incident/    carry a recovery through its runs; list, report and seal incidents
    init/, kit/  set up an estate; open and maintain its kit
    schedule/    the scheduled jobs
    whatif/      plan each loss in advance
    notify/, telemetry/   follow a run's records
"""
