"""Prepare for the loss of an HSM or a vault, and check that it could be recovered.

    scan/            what depends on which key in a tenant, without a kit: `run`
    alarm/           notify people of the outages that a scan finds: `run`
    init/            set up an estate and its kit: `set_up`
    check/           the daily check: `daily`
    probe/           whether the HSM serves its keys, every minute: `run`
    schedule/        the files of the scheduled jobs (`write`), and the standby's refresh
    readiness/       `drengine ready` (`assess`) and `drengine inventory`
    recovery_plan/   the signed recovery plan and the emergency card: `document`
    period/          the report of a period: `read`
    storage_safeguards   the locks and soft delete of the backups and the kit

May import `recover` and the packages below it.
"""
