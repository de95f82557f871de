"""Provide what a command needs on this machine: its state directory, sign-in and secrets.

    home, store             the state directory, its clock, and its journals
    connect, estate_tenant  sign in to Azure, in the right tenant
    secrets, signing_keys   secrets that options refer to; people's keys and the trust folder
    reporter                how progress reaches the caller
    runbooks/               find, list and validate runbook files
    commands/               run the programs that a runbook names
    notifications/          deliver one message by webhook, mail or chat

May import `driver` and the packages below it.
"""
