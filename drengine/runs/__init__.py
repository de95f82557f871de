"""Plan, start and show runs, and take people's decisions about them.

The command line, the pages and the workers all call this package.

    plans/           runbook and inputs -> plan: `make_plan.make_plan`
    drive/           start or resume a run, in any thread: `drive.drive`
    decisions/       approve, deliver, skip, cancel, add a note
    custodians/      the custodians' and the combiner's side of a run's ceremony
    status/          one run as values: `view.read_run`
    history/         what follows from several runs: protection and open manual tasks
    past_checks/     an HSM's findings, from its daily checks
    reports/         write and seal a run's evidence
    notify/, telemetry/   tell people and monitoring about a run's records

May import `evidence` and the packages below it.
"""
