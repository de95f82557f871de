"""Restore what surrounds a recovered HSM, in the recovery or in its follow-up run.

`compare_estate` finds what is missing, and `KINDS` in `restore_resources` says how each kind of
resource is put back. `closing_backup` and `manual_tasks` end a recovery.
"""
